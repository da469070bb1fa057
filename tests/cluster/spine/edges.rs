//! What only a whole process shows: a webhook that is closed, a very long reply, the memory of many large files,
//! what is read from the disk at a start.

use std::fs;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;

use support::cluster::{Cluster, Options, example};
use support::demo::Demo;

const PATIENCE: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread")]
async fn report_u4_the_webhook_of_the_demo_can_be_closed() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let url = format!("{}/webhooks/demo", cluster.nodes[0].public_base());
    let message = serde_json::json!({ "id": "m", "chat": "ann", "text": "hi" });
    let post = async || reqwest::Client::new().post(&url).json(&message).send().await.unwrap();
    assert_eq!(post().await.status(), 200);
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&["--no-demo-webhook"]);
    cluster.wait_ready(0).await;
    assert_eq!(post().await.status(), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn report_p25_the_echo_of_900_kilobytes_arrives() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (demo, text) = (Demo::new(cluster.public()), "x".repeat(900_000));
    demo.post(0, "long", "ann", &text).await;
    demo.post(0, "next", "ann", "hi").await;
    demo.answer_to(0, "next", "ann", PATIENCE).await;
    let replies = demo.replies(0, "ann").await;
    let echoed: usize = replies.iter().map(|reply| reply.text.matches('x').count()).sum();
    assert_eq!(echoed, text.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn o1_a_hundred_pictures_of_ten_megabytes_at_once_take_bounded_memory() {
    let mut options = Options::nodes(1).program(example("poisonous"));
    // A gigabyte is hashed and synced within one step's time, by a debug build.
    options.args.extend(["--settle".to_owned(), "4m".to_owned()]);
    let cluster = Cluster::start(options).await;
    let demo = Demo::new(cluster.public());
    let shown = (0..100).map(async |n| {
        let (chat, path) = (format!("c{n}"), cluster.root().join(format!("{n}.png")));
        // No two are alike, so each is kept.
        fs::File::create(&path).unwrap().set_len(10_000_000 + n).unwrap();
        demo.post(0, "m", &chat, &format!("/show {}", path.display())).await;
        chat
    });
    for chat in join_all(shown).await {
        demo.answer_to(0, "m", &chat, PATIENCE).await;
    }
    assert_eq!(fs::read_dir(cluster.nodes[0].dir.join("blobs/p-demo")).unwrap().count(), 100);
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.nodes[0].pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let mib = peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024;
    println!("{mib} MiB at most");
    assert!(mib < 700, "{mib} MiB, for 954 MiB of files");
}

#[tokio::test(flavor = "multi_thread")]
async fn k4_the_log_is_read_from_the_disk_and_not_from_the_page_cache() {
    if !Command::new("strace").arg("true").output().is_ok_and(|ran| ran.status.success()) {
        return eprintln!("SKIPPED: strace is missing, or may not trace");
    }
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    cluster.kill_all();
    // `recover` opens the log as a start does, and ends by itself.
    let trace = cluster.root().join("trace");
    let mut traced = Command::new("strace");
    traced.args(["-f", "-y", "-e", "trace=fadvise64,read,pread64", "-o"]).arg(&trace);
    traced.args([env!("CARGO_BIN_EXE_botmesh"), "recover", "--yes", "--dir"]);
    traced.arg(&cluster.nodes[0].dir).arg("--secret-file").arg(cluster.root().join("secret"));
    let output = traced.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let calls = fs::read_to_string(trace).unwrap();
    for file in ["n1/log.tail>", "n1/log/db>"] {
        let first = calls.lines().find(|call| call.contains(file)).unwrap();
        assert!(first.contains("POSIX_FADV_DONTNEED"), "{first}");
    }
}

#[test]
fn l3_shells_are_told_the_verbs() {
    for shell in ["bash", "zsh", "fish"] {
        let mut asked = Command::new(env!("CARGO_BIN_EXE_botmesh"));
        let script = asked.args(["completions", shell]).output().unwrap().stdout;
        assert!(String::from_utf8(script).unwrap().contains("can-stop"), "{shell}");
    }
}
