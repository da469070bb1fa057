//! SIGTERM to the process that polls Telegram, while that process streams a long answer.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use botmesh::bot::{Bot, Route};
use botmesh::provider::telegram::Telegram;
use rustix::process::{Pid, Signal, kill_process};
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, free_address};
use support::member::Member;

const ROLE: &str = "BOTMESH_TEST_SIGTERM_ROLE";

/// The node, the URL of the mock Bot API, and the file whose creation ends the long answer.
type Role = (Member, String, PathBuf);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs as the child of the other tests here"]
async fn node() {
    let (member, url, finish): Role = serde_json::from_str(&std::env::var(ROLE).unwrap()).unwrap();
    let name = member.name.clone();
    let telegram = Telegram::new("tg", TOKEN).base_url(&url).poll_seconds(20);
    let bot = Bot::builder().provider(telegram).on(Route::Any, async move |ctx| {
        let mut part = 0;
        while ctx.text() == "stream" && !finish.exists() {
            ctx.reply(format!("part {part} on {name}")).await?;
            part += 1;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(ctx.reply(format!("done on {name}")).await?)
    });
    member.run(bot).await.unwrap();
}

struct Process(Child);

impl Process {
    fn start(role: &Role, log: &Path) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "durable::sigterm::node", "--nocapture"]);
        command.env(ROLE, serde_json::to_string(role).unwrap()).stdout(Stdio::null());
        Self(command.stderr(std::fs::File::create(log).unwrap()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dl5_other_chats_are_answered_while_the_stopping_node_finishes_a_long_step() {
    let _arena = Arena::enter().await;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (api, finish) = (BotApi::start().await, root.path().join("finish"));
    let addresses = [(); 3].map(|()| free_address().to_string());
    let log = |n: usize| root.path().join(format!("{n}.log"));
    let mut nodes = [0, 1, 2].map(|n| {
        let (name, dir) = (n.to_string(), root.path().join(n.to_string()));
        let (address, join) = (addresses[n].clone(), (n > 0).then(|| addresses[0].clone()));
        let member = Member { name, dir, address, join };
        Process::start(&(member, api.url.clone(), finish.clone()), &log(n))
    });
    for n in 0..3 {
        let is_ready = |log: &String| log.contains("complete") && log.contains("stands by");
        until("the node is ready", || std::fs::read_to_string(log(n)).ok().filter(is_ready)).await;
    }

    api.says(1, "stream");
    let first = until("the answer starts", || api.sent_to(1).into_iter().next()).await;
    let stopping: usize = first.strip_prefix("part 0 on ").unwrap().parse().unwrap();
    let node = &mut nodes[stopping].0;
    kill_process(Pid::from_child(node), Signal::TERM).unwrap();
    let (since, done) = (Instant::now(), format!("done on {stopping}"));
    // The first messages can still reach the node before the signal does.
    for chat in 2.. {
        api.says(chat, "hello");
        if until("another chat is answered", || api.sent_to(chat).pop()).await != done {
            break;
        }
    }
    println!("another node answered {:?} after SIGTERM", since.elapsed());

    // The step still runs on the stopping node, and the new leader sends its replies.
    let sent = api.sent_to(1).len();
    until("the answer continues", || (api.sent_to(1).len() > sent).then_some(())).await;
    std::fs::write(&finish, "").unwrap();
    let is_done = |last: &String| last.starts_with("done");
    until("the answer ends", || api.sent_to(1).pop().filter(is_done)).await;
    assert!(until("the node exits", || node.try_wait().unwrap()).await.success());
    let replies = api.sent_to(1);
    let parts = (0..replies.len() - 1).map(|part| format!("part {part} on {stopping}"));
    assert_eq!(replies, parts.chain([done]).collect::<Vec<_>>());
}
