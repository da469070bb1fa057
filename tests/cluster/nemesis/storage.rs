//! Faults that threaten stored files: new disks, corruption, a slow join, and a backup with its restore.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, Options};
use support::demo::Demo;
use support::links::Link;
use support::talk::{Said, faults};

use super::gallery::{SentFile, client};
use super::strike::{Nemesis, READY_AGAIN, program};

impl Nemesis {
    fn sent_files(&self) -> Vec<SentFile> {
        self.gallery.as_ref().map(|gallery| gallery.sent()).unwrap_or_default()
    }

    /// Waits until every node has an intact copy of every file sent so far.
    pub(crate) async fn all_files_are_everywhere(&self) {
        let (files, until) = (self.sent_files(), Instant::now() + READY_AGAIN);
        for node in &self.cluster.nodes {
            for file in &files {
                while !file.is_intact_in(&node.dir) {
                    assert!(
                        Instant::now() < until,
                        "{:?} is not repaired",
                        file.path_in(&node.dir)
                    );
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    /// Gives each node an empty disk, as soon as `can-stop` allows it.
    pub(super) async fn replace_disks(&mut self, first: usize) {
        for node in (first..first + 3).map(|node| node % 3) {
            let until = Instant::now() + READY_AGAIN;
            while let Err(refusal) = self.operate(node, &["can-stop"]).await {
                assert!(Instant::now() < until, "n{} may never stop: {refusal}", node + 1);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.cluster.nodes[node].kill();
            fs::remove_dir_all(&self.cluster.nodes[node].dir).unwrap();
            self.join(node, (node + 1) % 3);
        }
        self.all_serve().await;
        self.until_three_voters(first).await;
        self.all_files_are_everywhere().await;
    }

    /// Flips a bit in, truncates or deletes the same files on these nodes, which must repair them.
    pub(super) async fn corrupt_files(&self, nodes: &[usize]) {
        let files = self.sent_files();
        self.all_files_are_everywhere().await;
        for (number, file) in files.iter().step_by(files.len() / 6 + 1).enumerate() {
            for &node in nodes {
                let path = file.path_in(&self.cluster.nodes[node].dir);
                let mut bytes = fs::read(&path).unwrap();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                match number % 3 {
                    0 => fs::write(path, bytes).unwrap(),
                    1 => fs::write(path, &bytes[..middle]).unwrap(),
                    _ => fs::remove_file(path).unwrap(),
                }
            }
        }
        self.all_files_are_everywhere().await;
    }

    /// A node rejoins with an empty disk while its link to the leader is throttled.
    pub(super) async fn throttled_join(&mut self, node: usize, lasts: Duration) {
        self.wipe(node).await;
        let leader = self.cluster.leader().await;
        self.links.set_both(leader, node, Link::Slow(200_000));
        tokio::time::sleep(2 * lasts).await;
        self.links.heal();
    }

    /// Backs up under load and restores to a separate cluster, which must have every reply and file
    /// from before the backup, recognize their messages, and continue with larger fencing tokens.
    pub(super) async fn back_up_and_restore(&self, node: usize) {
        let files = self.sent_files();
        let mut restored = Cluster::prepare(&Options::nodes(1).lease("2s").program(program()));
        let backup = restored.root().join("cluster.backup");
        self.operate(node, &["backup", text(&backup)]).await.unwrap();
        let (dir, address) = (&restored.nodes[0].dir, restored.nodes[0].cluster.to_string());
        // The source cluster still runs, which `restore` rejects by default.
        let restore = ["restore", text(&backup), "--force", "--name", "n1", "--dir", text(dir)];
        run(&[&restore[..], &["--advertise", &address]].concat()).await.unwrap();
        let payments = self.payments.as_ref().map(|payments| (payments, payments.next_restore()));
        if let Some((payments, name)) = &payments {
            restored.nodes[0].env.extend(payments.env(name));
        }
        restored.restart(0).await;

        let (http, bases) = (client(), [restored.nodes[0].public_base()]);
        let mut chats: BTreeMap<&str, Vec<Said>> = BTreeMap::new();
        for file in &files {
            file.download(&http, &bases).await.unwrap();
            let said = Said { id: file.message.clone(), answer: "00".to_owned() };
            chats.entry(&file.chat).or_default().push(said);
        }
        // The newest chat went on while the backup was taken.
        let (demo, newest) = (Demo::new(restored.public()), files.last().map(|file| &*file.chat));
        for (chat, mut said) in chats.into_iter().filter(|(chat, _)| Some(*chat) != newest) {
            assert!(demo.post(0, &said[0].id, chat, "again").await, "{chat} forgot a message id");
            demo.post(0, "restored", chat, "hi").await;
            demo.answer_to(0, "restored", chat, READY_AGAIN).await;
            said.push(Said { id: "restored".to_owned(), answer: "echo: hi".to_owned() });
            assert_eq!(faults(&said, &demo.replies(0, chat).await), [], "{chat}, restored");
        }
        if let Some((payments, name)) = &payments {
            payments.pay_on_restored(&restored, name).await;
        }
    }

    /// Runs a subcommand against a node.
    async fn operate(&self, node: usize, arguments: &[&str]) -> Result<(), String> {
        let address = self.cluster.nodes[node].cluster.to_string();
        let secret = self.cluster.root().join("secret");
        let target = ["--cluster", &address, "--secret-file", text(&secret), "--tls", "off"];
        run(&[arguments, &target].concat()).await
    }
}

/// Runs a subcommand, and returns its output if it fails.
async fn run(arguments: &[&str]) -> Result<(), String> {
    let output = tokio::process::Command::new(program()).args(arguments).output().await.unwrap();
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
