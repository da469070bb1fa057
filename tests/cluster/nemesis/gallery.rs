//! A user to whom the bot sends a new file with every reply, and the record of those files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use sha2::{Digest as _, Sha256};
use support::demo::Demo;
use support::talk::Chat;

use super::load::{PATIENCE, Seen};

/// The user moves to a new chat after this many files.
const FILES_PER_CHAT: usize = 20;

/// A file whose reply was committed.
#[derive(Clone, Debug)]
pub(crate) struct SentFile {
    pub(crate) chat: String,
    /// The id of the message that requested it.
    pub(crate) message: String,
    sha256: String,
    bytes: Arc<[u8]>,
}

impl SentFile {
    /// Returns where a node stores it.
    pub(crate) fn path_in(&self, data_dir: &Path) -> PathBuf {
        data_dir.join("blobs/p-demo").join(&self.sha256)
    }

    pub(crate) fn is_intact_in(&self, data_dir: &Path) -> bool {
        std::fs::read(self.path_in(data_dir)).is_ok_and(|stored| stored == *self.bytes)
    }

    /// Downloads it from the first of these public listeners that can respond, and compares it.
    pub(crate) async fn download(
        &self,
        http: &reqwest::Client,
        bases: &[String],
    ) -> Result<(), String> {
        let until = Instant::now() + PATIENCE;
        for base in bases.iter().cycle().take_while(|_| Instant::now() < until) {
            let url = format!("{base}/webhooks/demo/files/{}", self.sha256);
            if let Ok(response) = http.get(&url).send().await
                && let status = response.status()
                && !status.is_server_error()
                && status != 429
                && let Ok(body) = response.bytes().await
            {
                if status == 200 && body == *self.bytes {
                    return Ok(());
                }
                return Err(format!("{url}: {status} with {} other bytes", body.len()));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(format!("no node served {} within {PATIENCE:?}", self.sha256))
    }
}

/// The files sent so far. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gallery {
    /// Where the bot reads each new file from.
    source: PathBuf,
    /// The public listeners of the nodes.
    bases: Vec<String>,
    sent: Arc<Mutex<Vec<SentFile>>>,
}

impl Gallery {
    pub(crate) fn new(source: &Path, bases: Vec<String>) -> Self {
        Self { source: source.to_owned(), bases, sent: Arc::default() }
    }

    pub(crate) fn sent(&self) -> Vec<SentFile> {
        self.sent.lock().unwrap().clone()
    }

    /// Requests new files until told to stop, and downloads each new one and a random older one.
    pub(crate) async fn browse(
        self,
        demo: Demo,
        answers: Arc<AtomicU64>,
        mut random: StdRng,
        seen: Arc<Mutex<Seen>>,
        stop: Arc<AtomicBool>,
    ) {
        let http = client();
        for number in (0..).take_while(|_| !stop.load(Relaxed)) {
            let mut chat = Chat::new(&demo, format!("gallery-{number}"), PATIENCE);
            chat.answers = answers.clone();
            while chat.said() < FILES_PER_CHAT && !stop.load(Relaxed) {
                let newest = self.request_file(&mut chat, &mut random).await;
                let older = {
                    let mut sent = self.sent.lock().unwrap();
                    sent.push(newest.clone());
                    sent[random.random_range(0..sent.len())].clone()
                };
                for file in [newest, older] {
                    let mut bases = self.bases.clone();
                    bases.rotate_left(random.random_range(0..self.bases.len()));
                    let fault = file.download(&http, &bases).await.err();
                    seen.lock().unwrap().violations.extend(fault);
                }
                tokio::time::sleep(Duration::from_millis(random.random_range(0..1_500))).await;
            }
            let faults = chat.faults().await;
            let mut seen = seen.lock().unwrap();
            seen.files += chat.said();
            seen.violations.extend(faults);
        }
    }

    async fn request_file(&self, chat: &mut Chat, random: &mut StdRng) -> SentFile {
        let mut bytes = vec![0; random.random_range(100..32_000)];
        random.fill(&mut bytes[..]);
        let message = format!("{}-{}", chat.name(), chat.said());
        let path = self.source.join(format!("{message}.png"));
        std::fs::write(&path, &bytes).unwrap();
        chat.say(random.random_range(0..3), &format!("/show {}", path.display()), "00").await;
        chat.is_answered().await;
        // From here on, only the cluster has the file.
        std::fs::remove_file(path).unwrap();
        let sha256 = format!("{:x}", Sha256::digest(&bytes));
        SentFile { chat: chat.name().to_owned(), message, sha256, bytes: bytes.into() }
    }
}

/// Returns a client that does not wait long for a frozen node.
pub(crate) fn client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(3)).build().unwrap()
}
