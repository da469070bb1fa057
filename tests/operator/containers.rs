//! The very files of `cluster/`, booted by a Docker engine: a container is killed, all are replaced by a new
//! image under load, also behind the load balancer, and all come back from their volumes.
//!
//! Without an engine, Compose, debootstrap or root a test says so by name and passes: what it proves cannot be
//! had there. There is no registry, so the images that others make are made here.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use support::api::Api;
use support::cluster::{Arena, free_address};
use support::demo::Demo;

/// Replaces the Dockerfile's base image. Under the official tag, other builds on this machine would use it too.
const BASE: &str = "botmesh-test-base";
const BALANCER: &str = "botmesh-test-haproxy";
const PATIENCE: Duration = Duration::from_secs(90);
/// The longest wait for an answer during a deploy.
const GAP_MAX: Duration = Duration::from_secs(1);

fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    output
}

fn works(program: &str, arguments: &[&str]) -> bool {
    Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
}

/// What is missing, if anything is.
fn missing() -> Option<&'static str> {
    match () {
        () if !rustix::process::geteuid().is_root() => Some("needs root"),
        () if !works("docker", &["info"]) => Some("needs a running Docker engine"),
        () if !works("docker-compose", &["version"]) => Some("docker-compose is not installed"),
        () if lacking().is_empty() => None,
        () if !works("debootstrap", &["--version"]) => Some("debootstrap is not installed"),
        () => None,
    }
}

/// Images that the engine does not have.
fn lacking() -> Vec<&'static str> {
    let has = |image: &&str| works("docker", &["image", "inspect", image]);
    [BASE, BALANCER].into_iter().filter(|image| !has(image)).collect()
}

/// The image that the Dockerfile begins with, and that of the load balancer.
fn make_images() {
    let lacking = lacking();
    if lacking.is_empty() {
        return;
    }
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let debian = "http://deb.debian.org/debian";
    run(Command::new("debootstrap")
        .args(["--variant=minbase", "--include=haproxy", "bookworm"])
        .arg(root.path())
        .arg(debian));
    let runs = r#"CMD ["haproxy", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]"#;
    for image in lacking {
        let change = if image == BALANCER { format!("--change '{runs}'") } else { String::new() };
        let root = root.path().display();
        let import = format!("tar -C {root} -c . | docker import {change} - {image}");
        run(Command::new("sh").args(["-c", &import]));
    }
}

/// Containers of one run, gone with it.
struct Composed {
    project: String,
    dir: tempfile::TempDir,
    /// Of the nodes, and of the load balancer.
    ports: [SocketAddr; 4],
    image: String,
}

impl Composed {
    /// Ready to be started, with an image of the program.
    fn prepare(name: &str) -> Self {
        make_images();
        let mut composed = Self {
            project: format!("botmesh-{name}-{}", std::process::id()),
            dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            ports: std::array::from_fn(|_| free_address()),
            image: String::new(),
        };
        std::fs::write(composed.secret(), "0123456789abcdef0123456789abcdef").unwrap();
        rustix::fs::chmod(composed.secret(), rustix::fs::Mode::from_raw_mode(0o600)).unwrap();
        std::os::unix::fs::chown(composed.secret(), Some(10_001), None).unwrap();
        composed.image = composed.build("one");
        composed
    }

    /// A client of these listeners: 0 to 2 are the nodes, 3 is the load balancer.
    fn api(&self, ports: std::ops::Range<usize>) -> Api {
        let bases = self.ports[ports].iter().map(|address| format!("http://{address}")).collect();
        Api::new(bases, "")
    }

    /// Builds an image of the program as it is, under that tag.
    fn build(&self, tag: &str) -> String {
        let context = self.dir.path().join("context");
        let binary = context.join("target/dist/botmesh");
        if !binary.exists() {
            std::fs::create_dir_all(binary.parent().unwrap()).unwrap();
            std::fs::copy(env!("CARGO_BIN_EXE_botmesh"), &binary).unwrap();
            run(Command::new("strip").arg(&binary));
        }
        let image = format!("{}:{tag}", self.project);
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/Dockerfile");
        run(Command::new("docker")
            .env("DOCKER_BUILDKIT", "0")
            .args(["build", "--build-arg", &format!("BASE={BASE}")])
            .args(["--label", &format!("tag={image}"), "--tag", &image, "--file"])
            .arg(file)
            .arg(&context));
        image
    }

    fn compose(&self, arguments: &[&str]) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/compose.yaml");
        let mut command = Command::new("docker-compose");
        command.args(["--project-name", &self.project, "--file"]).arg(file).args(arguments);
        command.env("BOTMESH_IMAGE", &self.image).env("BOTMESH_LEASE", "3s");
        command.env("BOTMESH_DEMO_WEBHOOK", "true");
        command.env("BOTMESH_SECRET", self.secret()).env("BOTMESH_BALANCER_IMAGE", BALANCER);
        let ports = ["BOTMESH_PORT_1", "BOTMESH_PORT_2", "BOTMESH_PORT_3", "BOTMESH_PORT"];
        command.envs(ports.into_iter().zip(self.ports.iter().map(ToString::to_string)));
        run(&mut command);
    }

    /// Has a verb of the program do something about a node, as `docs/operate/upgrades.md` advises.
    fn ask(&self, verb: &str, node: &str) {
        // Another one is asked: it may be this one that comes back.
        let asked = if node == "n2" { "n3" } else { "n2" };
        let asked = format!("{}_{asked}_1", self.project);
        run(Command::new("docker").args(["exec", &asked, "bot", verb, node, "--wait", "60s"]));
    }

    fn secret(&self) -> PathBuf {
        self.dir.path().join("secret")
    }
}

impl Drop for Composed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in 1..=3 {
                let name = format!("{}_n{node}_1", self.project);
                if let Ok(output) =
                    Command::new("docker").args(["logs", "--tail", "60", &name]).output()
                {
                    eprintln!("--- {name}\n{}", String::from_utf8_lossy(&output.stderr));
                }
            }
        }
        let containers = format!(
            "docker ps -aq --filter label=com.docker.compose.project={0} | xargs -r docker rm -fv; \
             docker volume ls -q --filter label=com.docker.compose.project={0} | xargs -r docker volume rm; \
             docker network ls -q --filter label=com.docker.compose.project={0} | xargs -r docker network rm; \
             docker images -q {0} | xargs -r docker rmi -f",
            self.project
        );
        let _ = Command::new("sh").args(["-c", &containers]).output();
    }
}

/// Says something, at another node where one does not answer, and waits for what is answered.
async fn says(demo: &Demo, id: &str, chat: &str, text: &str) -> String {
    let until = Instant::now() + PATIENCE;
    for node in (0..3).cycle() {
        if demo.post_once(node, id, chat, text).await.is_some() {
            return demo.answer_to(node, id, chat, PATIENCE).await.text;
        }
        assert!(Instant::now() < until, "no node takes {id}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    unreachable!("nodes are asked in turn")
}

/// Talks in twenty chats until it is told to end; fails if an answer is missing, doubled or late.
fn talk(demo: &Demo, ends: &Arc<AtomicBool>) -> tokio::task::JoinHandle<()> {
    // The engine syncs the whole disk when it removes a container, and an image was just written.
    rustix::fs::sync();
    let (demo, ends, watched) = (demo.clone(), ends.clone(), ends.clone());
    // Not the runtime's, which a failing test would wait for.
    let stall = std::thread::spawn(move || longest_stall(&watched));
    tokio::spawn(async move {
        let mut waits = Vec::new();
        while !ends.load(Ordering::Relaxed) || waits.len() < 100 {
            let (began, count) = (Instant::now(), waits.len());
            let said = says(&demo, &format!("t{count}"), &format!("c{}", count % 20), "hi").await;
            assert_eq!(said, "echo: hi");
            waits.push(began.elapsed());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        waits.sort();
        let (count, longest) = (waits.len(), waits[waits.len() - 1]);
        let p99 = waits[count * 99 / 100];
        println!("{count} messages: p50 {:?}, p99 {p99:?}, longest {longest:?}", waits[count / 2]);
        // A message and its answer are two commits, and each may meet such a stall.
        let stall = stall.join().unwrap();
        println!("the machine's longest stall: {stall:?}");
        assert!(longest < GAP_MAX + 2 * stall, "{longest:?}");
        for chat in 0..20 {
            let replies = demo.replies(0, &format!("c{chat}")).await;
            let answered: Vec<_> = replies.into_iter().map(|reply| reply.in_reply_to).collect();
            let said: Vec<_> = (chat..count).step_by(20).map(|nth| format!("t{nth}")).collect();
            // Only the newest replies stay listed.
            assert!(!answered.is_empty() && said.ends_with(&answered), "{answered:?}");
        }
    })
}

/// The longest that the machine itself keeps a synced write waiting, which no program on it can make up for.
fn longest_stall(ends: &AtomicBool) -> Duration {
    let file = tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (pause, mut longest) = (Duration::from_millis(20), Duration::ZERO);
    while !ends.load(Ordering::Relaxed) {
        let began = Instant::now();
        (&file).write_all(b".").and_then(|()| file.sync_data()).unwrap();
        std::thread::sleep(pause);
        longest = longest.max(began.elapsed() - pause);
    }
    longest
}

#[test]
fn the_test_images_have_private_tags() {
    assert!([BASE, BALANCER].iter().all(|image| image.starts_with("botmesh-test-")));
    assert!(include_str!("../../cluster/Dockerfile").contains("\nFROM ${BASE}\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn l5_behind_the_load_balancer_nobody_notices_a_killed_node_or_a_deploy() {
    if let Some(missing) = missing() {
        let test = "l5_behind_the_load_balancer_nobody_notices_a_killed_node_or_a_deploy";
        eprintln!("SKIPPED {test}: {missing}");
        return;
    }
    let _arena = Arena::enter().await;
    let mut composed = Composed::prepare("balanced");
    composed.compose(&["--profile", "balancer", "up", "--detach"]);
    let demo = Demo::new(composed.api(3..4));
    assert_eq!(says(&demo, "m1", "ann", "order").await, "What would you like?");
    composed.ask("can-stop", "n1");
    run(Command::new("docker").args(["kill", &format!("{}_n1_1", composed.project)]));
    assert_eq!(says(&demo, "m2", "ann", "tea").await, "How many?");
    composed.compose(&["up", "--detach"]);

    composed.ask("can-stop", "n2");
    composed.image = composed.build("two");
    let ends = Arc::new(AtomicBool::new(false));
    let talking = talk(&demo, &ends);
    for node in ["n1", "n2", "n3"] {
        composed.ask("drain", node);
        composed.compose(&["up", "--detach", "--no-deps", node]);
    }
    composed.ask("can-stop", "n1");
    ends.store(true, Ordering::Relaxed);
    talking.await.unwrap();
    assert_eq!(says(&demo, "m3", "ann", "2").await, "Where to?");
}

#[tokio::test(flavor = "multi_thread")]
async fn l5_containers_survive_a_kill_a_rolling_deploy_and_a_restart_of_all() {
    if let Some(missing) = missing() {
        let test = "l5_containers_survive_a_kill_a_rolling_deploy_and_a_restart_of_all";
        eprintln!("SKIPPED {test}: {missing}");
        return;
    }
    let _arena = Arena::enter().await;
    let mut composed = Composed::prepare("plain");
    composed.compose(&["up", "--detach"]);
    let demo = Demo::new(composed.api(0..3));
    assert_eq!(says(&demo, "m1", "ann", "order").await, "What would you like?");

    composed.ask("can-stop", "n1");

    // The container that has the conversation dies with all that is in it.
    run(Command::new("docker").args(["kill", &format!("{}_n1_1", composed.project)]));
    assert_eq!(says(&demo, "m2", "ann", "tea").await, "How many?");
    composed.compose(&["up", "--detach"]);

    // A new image, node by node, while people talk: each message is answered once, and none waits long.
    composed.image = composed.build("two");
    let ends = Arc::new(AtomicBool::new(false));
    // The port of a container that is being replaced drops packets. Without a balancer, the client has to move on.
    let impatient = Demo::new(composed.api(0..3).impatient(Duration::from_millis(300)));
    composed.ask("can-stop", "n2");
    let talking = talk(&impatient, &ends);
    for node in ["n1", "n2", "n3"] {
        composed.ask("can-stop", node);
        composed.compose(&["up", "--detach", "--no-deps", node]);
    }
    composed.ask("can-stop", "n1");
    ends.store(true, Ordering::Relaxed);
    talking.await.unwrap();

    // All of them go, their volumes stay.
    composed.compose(&["down"]);
    composed.compose(&["up", "--detach"]);
    assert_eq!(says(&demo, "m3", "ann", "2").await, "Where to?");
}
