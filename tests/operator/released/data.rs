//! What the released version stored opens whole. `tests/data/released/make.py` made it, with that version.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use botmesh::bot::{Bot, Coordination};
use botmesh::cli::demo;
use botmesh::clock::{BootInstant, Clock, SystemClock};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::http::coordination;
use botmesh::machine::Limits;
use botmesh::provider;
use botmesh::raft::{Node, NodeLimits, NodeOptions, Secret};
use botmesh::store::{GroupStore, Store};
use botmesh::types::{self, ChatKey, Message};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use support::api::Api;
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;
use support::session::Prefix;

/// How many message ids the stored group remembers; not the default, so that its log has `SetLimits`.
const DEDUPE_IDS: u32 = 900_000;

/// How long anything that is going to happen may take.
pub(super) const SOON: Duration = Duration::from_secs(30);

/// The longest lease there is: what is held under it is held after a restart too.
const HOUR_MS: u64 = 3_600_000;

/// What the released version answered before it was killed. Both groups have all of it.
#[derive(Debug, Deserialize)]
struct Told {
    /// The wall clock when the data was made.
    made_ms: u64,
    secret: String,
    /// Cluster addresses of the nodes.
    addresses: Vec<String>,
    /// Sessions of the API: the one that holds all, and one that waits behind it for its turn.
    holder: u64,
    waiter: u64,
    /// Their tickets, and the fence of the first.
    tickets: (u64, u64),
    fence: u64,
    lead_fence: u64,
    /// Token and fence of a lock.
    lock: (String, u64),
    /// Value and revision of a checkpoint.
    cart: (Value, u64),
    /// The answer to a call that is repeated under the same `Idempotency-Key`.
    once: Value,
    /// The replies of each chat, as the webhook lists them.
    replies: Vec<(String, Value)>,
}

pub(super) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/released")
}

fn told(name: &str) -> Told {
    let text = fs::read(folder().join(name).with_extension("json")).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// Puts stored data directories where they can be opened.
fn unpack(name: &str, to: &Path) {
    let archive = folder().join(name).with_extension("tar.gz");
    let done = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(to).status().unwrap();
    assert!(done.success(), "tar unpacks {name}");
}

/// What the API keeps is there, and goes on.
async fn shop_is_open(shop: &Prefix, node: usize, told: &Told) {
    assert_eq!(shop.read(node, "x:cart").await, Some(told.cart.clone()));
    assert_eq!(shop.read(node, "x:emptied").await, None, "deleted before");
    let (held, waits) = told.tickets;
    let stand = shop.ask(node, held, Duration::ZERO).await;
    assert_eq!(stand.fence, Some(told.fence));
    let stand = shop.ask(node, waits, Duration::ZERO).await;
    assert_eq!((stand.fence, stand.ahead), (None, 1));
    assert_eq!(shop.renew(node, told.holder).await.status, 200, "its session lives");

    // The lead and the lock are still theirs.
    let who = json!({ "session": told.waiter });
    let refused = shop.write(node, shop.request(Method::POST, "leads/jobs").body(who)).await;
    assert_eq!((refused.status, refused.number("fence")), (409, told.lead_fence));
    assert_eq!(refused.number("holder"), told.holder);
    let ttl = json!({ "ttl_ms": 1_000 });
    let refused = shop.write(node, shop.request(Method::POST, "locks/stock").body(ttl)).await;
    assert_eq!((refused.status, refused.number("fence")), (409, told.lock.1));
    let renewal = json!({ "token": told.lock.0, "ttl_ms": HOUR_MS });
    let renewed = shop.request(Method::POST, "locks/stock/renew").body(renewal);
    assert_eq!(shop.write(node, renewed).await.status, 200);

    // The next fence is above all there were.
    shop.release(node, told.holder, held).await;
    let next = shop.granted(node, waits, SOON).await;
    let highest = told.fence.max(told.lead_fence).max(told.lock.1);
    assert!(next.fence.unwrap() > highest, "{next:?}");
    assert_eq!(next.previous, Some(told.holder));
}

/// A clock whose wall shows another day.
#[derive(Debug)]
struct Then {
    began: BootInstant,
    wall_ms: u64,
}

impl Then {
    fn at(wall_ms: u64) -> Arc<dyn Clock> {
        Arc::new(Self { began: SystemClock.now(), wall_ms })
    }
}

impl Clock for Then {
    fn now(&self) -> BootInstant {
        SystemClock.now()
    }

    fn wall_ms(&self) -> u64 {
        let passed = SystemClock.now() - self.began;
        self.wall_ms + u64::try_from(passed.as_millis()).unwrap()
    }

    fn sleep_until(&self, at: BootInstant) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        SystemClock.sleep_until(at)
    }
}

/// A node of a group of one, with its bot.
struct Member {
    node: Node,
    bot: Bot,
    store: GroupStore,
}

impl Member {
    /// Opens the data directory of a member. Nobody listens at `address`, which nobody needs.
    async fn open((dir, address, secret): (&Path, &str, &str), clock: Arc<dyn Clock>) -> Self {
        let options = NodeOptions {
            clock,
            limits: NodeLimits { disk_low_water: 0, ..NodeLimits::snapshots_every(50) },
            machine: Limits { dedupe_ids_max: DEDUPE_IDS, ..Limits::default() },
            ..NodeOptions::new("n1", dir, address, Secret::new(secret).unwrap())
        };
        let node = Node::open(options).await.unwrap();
        node.joined(Duration::from_secs(30)).await.unwrap();
        let store = GroupStore::new(node.as_group(), types::Prefix::new("demo").unwrap());
        let lease = CoordinatorOptions { lease: Duration::from_secs(1), ..Default::default() };
        let coordination = Coordination::new(store.coordinator(lease));
        let bot = demo::bot(store.clone(), coordination, None, demo::flows).await.unwrap();
        bot.start().await.unwrap();
        bot.ready().await;
        Self { node, bot, store }
    }

    async fn stop(self) {
        self.bot.stop().await.unwrap();
        self.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m5_the_data_of_the_release_opens_whole() {
    let _arena = Arena::enter().await;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    unpack("one", root.path());
    let told = told("one");
    let at = (&*root.path().join("n1"), told.addresses[0].as_str(), told.secret.as_str());
    let member = Member::open(at, Then::at(told.made_ms)).await;
    let (bot, store) = (&member.bot, &member.store);

    // Replies, in order.
    for (chat, replies) in &told.replies {
        let found = provider::replies(store, "demo", chat, None, 1_000).await.unwrap();
        assert_eq!(&serde_json::to_value(found).unwrap(), replies, "{chat}");
    }

    // Message ids are known, and the order goes on at its question.
    let says = async |id: &str, chat: &str, text: &str| {
        let message = Message::text(id, ChatKey::new("demo", chat), text);
        bot.link().deliver(vec![message]).await.unwrap()[0].duplicate
    };
    let answer = async |id: &str, chat: &str| {
        let until = Instant::now() + SOON;
        loop {
            let replies = provider::replies(store, "demo", chat, None, 1_000).await.unwrap();
            if let Some(reply) = replies.iter().find(|reply| reply.in_reply_to == id) {
                return reply.text.clone();
            }
            assert!(Instant::now() < until, "{id} has no answer: {replies:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    for (id, chat, text) in [("a1", "ann", "order"), ("a3", "ann", "2"), ("e0", "eve", "0")] {
        assert!(says(id, chat, text).await, "{id} was handled before");
    }
    assert!(!says("a4", "ann", "12 High Street").await);
    assert_eq!(answer("a4", "ann").await, "Confirm? (yes/no)");
    assert!(!says("a5", "ann", "yes").await);
    assert_eq!(answer("a5", "ann").await, "Ordered: 2 × tea, to 12 High Street.");

    // The message that was given up.
    let dead = store.dead_letters().await.unwrap();
    assert_eq!((dead.len(), dead[0].record.id.as_str()), (1, "p1"));

    // What programs keep by the API.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let routes = coordination::router(member.node.as_group());
    let served = tokio::spawn(async move { axum::serve(listener, routes).await });
    assert_eq!(once(&base).await, told.once, "it was done before, and is not done again");
    let shop = Prefix::new(Api::new(vec![base], ""), "shop");
    shop_is_open(&shop, 0, &told).await;
    served.abort();

    // Once more: what is written now is read by the same program.
    member.stop().await;
    let member = Member::open(at, Then::at(told.made_ms + 60_000)).await;
    let replies = provider::replies(&member.store, "demo", "ann", None, 1_000).await.unwrap();
    assert_eq!(replies.last().unwrap().text, "Ordered: 2 × tea, to 12 High Street.");
    member.stop().await;
}

/// The call that `make.py` made under this key, byte for byte: with another body it would be another call.
async fn once(base: &str) -> Value {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let call = http.post(format!("{base}/v1/shop/sessions")).header("idempotency-key", "once");
    let call = call.header("content-type", "application/json").body(r#"{"lease_ms": 3600000}"#);
    let answer = call.send().await.unwrap().text().await.unwrap();
    serde_json::from_str(&answer).unwrap()
}

/// The addresses of the stored group, which its members know each other by. No other program of this machine
/// has a reason to use them; another run of this test has, and is waited for.
struct Addresses {
    _guard: TcpListener,
}

impl Addresses {
    const NODES: [&str; 3] = ["127.83.17.5:21001", "127.83.17.5:21002", "127.83.17.5:21003"];

    async fn reserve() -> Self {
        let until = Instant::now() + 4 * SOON;
        loop {
            match TcpListener::bind("127.83.17.5:21000") {
                Ok(guard) => return Self { _guard: guard },
                Err(error) => assert!(Instant::now() < until, "127.83.17.5:21000: {error}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn give(cluster: &mut Cluster) {
        for (node, address) in cluster.nodes.iter_mut().zip(Self::NODES) {
            node.cluster = address.parse().unwrap();
        }
    }
}

/// How the nodes of stored groups are started.
fn options(nodes: usize) -> Options {
    let mut options = Options::nodes(nodes).lease("1s");
    let ids = DEDUPE_IDS.to_string();
    for argument in ["--disk-low-water", "off", "--snapshot-every", "50", "--dedupe-ids", &ids] {
        options.args.push(argument.to_owned());
    }
    options
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m5_the_group_of_the_release_starts_again_as_this_version() {
    let _arena = Arena::enter().await;
    let _addresses = Addresses::reserve().await;
    let told = told("three");
    let mut cluster = Cluster::prepare(&options(3));
    Addresses::give(&mut cluster);
    assert_eq!(told.addresses, Addresses::NODES);
    unpack("three", cluster.root());
    fs::write(cluster.root().join("secret"), &told.secret).unwrap();
    cluster.secret = told.secret.clone();
    cluster.restart_all().await;

    let demo = Demo::new(cluster.public());
    for (node, (chat, replies)) in (0..3).cycle().zip(&told.replies) {
        assert_eq!(&raw_replies(&demo, node, chat).await, replies, "{chat}");
    }
    assert!(!demo.post(1, "a4", "ann", "12 High Street").await);
    assert_eq!(demo.answer_to(2, "a4", "ann", SOON).await.text, "Confirm? (yes/no)");
    assert!(!demo.post(0, "a5", "ann", "yes").await);
    let end = demo.answer_to(1, "a5", "ann", SOON).await.text;
    assert_eq!(end, "Ordered: 2 × tea, to 12 High Street.");
    shop_is_open(&Prefix::new(cluster.api(), "shop"), 2, &told).await;
}

/// The replies of a chat, as they are listed.
async fn raw_replies(demo: &Demo, node: usize, chat: &str) -> Value {
    let path = format!("/webhooks/demo/replies?chat={chat}");
    let request = support::api::Request::new(Method::GET, path);
    demo.api.call(node, &request).await.answer().body
}
