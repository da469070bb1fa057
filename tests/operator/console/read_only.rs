//! A read-only link or token changes nothing, reads no texts and yields no other credential.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use super::{PATIENCE, assert_contains, client, diagnosis, printed, run};

const ALLOWED: [&str; 9] = [
    "/cluster/status",
    "/cluster/program",
    "/bot/dead",
    "/bot/chat?key=demo:ann",
    "/console/overview",
    "/console/search?q=ann",
    "/console/chat?key=demo:ann",
    "/console/reminders?key=demo:ann",
    "/console/state",
];
const FORBIDDEN: [(Method, &str); 23] = [
    (Method::GET, "/bot/chat?key=demo:ann&all=1"),
    (Method::GET, "/bot/chat?%61ll&key=demo:ann"),
    (Method::GET, "/cluster/backup"),
    (Method::HEAD, "/cluster/backup"),
    (Method::GET, "/cluster/files"),
    (Method::GET, "/remote"),
    (Method::GET, "/v1/demo/checkpoints/demo:ann"),
    (Method::POST, "/v1/demo/sessions"),
    (Method::POST, "/bot/dead"),
    (Method::GET, "/bot/conversations"),
    (Method::POST, "/bot/conversations"),
    (Method::GET, "/bot/conversations/rows"),
    (Method::GET, "/bot/leftovers"),
    (Method::POST, "/bot/leftovers"),
    (Method::POST, "/console/kill"),
    (Method::POST, "/console/cancel"),
    (Method::POST, "/console/node/cancel"),
    (Method::POST, "/cluster/yield-leader"),
    (Method::POST, "/cluster/drain"),
    (Method::POST, "/cluster/leave"),
    (Method::POST, "/cluster/join"),
    (Method::POST, "/cluster/snapshot"),
    (Method::POST, "/raft/read-index"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cn5_read_only_credentials_open_only_the_read_only_routes() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "ann", "order").await;
    demo.post(0, "m2", "ann", "private text").await;
    diagnosis(&cluster, 0, "demo:ann", "waiting").await;
    let (client, base) = (client(), cluster.nodes[0].base());
    let send = async |method: Method, path: &str, (header, value): (&str, &str)| {
        let request = client.request(method, format!("{base}{path}")).header(header, value);
        request.header("x-botmesh-console", "1").json(&json!({})).send().await.unwrap()
    };

    let short_lived = printed(&cluster, 0, &["console", "--read-only-token", "1s"]);
    let token = printed(&cluster, 0, &["console", "--read-only-token", "30d"]);
    let link = printed(&cluster, 0, &["console", "--read-only"]);
    let opened = client.get(&link).send().await.unwrap();
    let cookie = opened.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    let bearer = format!("Bearer {token}");
    for credential in [("authorization", bearer.as_str()), ("cookie", cookie)] {
        for path in ALLOWED {
            let response = send(Method::GET, path, credential).await;
            assert_eq!(response.status(), 200, "{path}");
            let whole = format!("{:?}", response.headers()) + &response.text().await.unwrap();
            assert!(!whole.contains("private") && !whole.contains(&cluster.secret), "{whole}");
        }
        for (method, path) in FORBIDDEN {
            assert_eq!(send(method, path, credential).await.status(), 403, "{path}");
        }
        let overview = send(Method::GET, "/console/overview", credential).await;
        assert_contains(&overview.text().await.unwrap(), &["\"read_only\":true"]);
    }

    // No credential passes for another kind, and a token's lifetime is signed.
    let session = cookie.split_once('=').unwrap().1;
    let signed = token.split_once('.').unwrap().1;
    for value in [session, signed, &token, link.split_once('=').unwrap().1] {
        let page = client.get(format!("{base}/console?code={value}")).send().await.unwrap();
        assert!(!page.headers().contains_key("set-cookie"), "{value}");
    }
    for (header, value) in [
        ("cookie", format!("botmesh_console={signed}")),
        ("authorization", format!("Bearer botmesh-read.{session}")),
        ("authorization", format!("Bearer botmesh-read.9{signed}")),
        ("authorization", "Bearer botmesh-read.".to_owned()),
    ] {
        let response = send(Method::GET, "/cluster/status", (header, &value)).await;
        assert_eq!(response.status(), 401, "{value}");
    }
    let (expiring, deadline) = (format!("Bearer {short_lived}"), Instant::now() + PATIENCE);
    while send(Method::GET, "/bot/dead", ("authorization", &expiring)).await.status() != 401 {
        assert!(Instant::now() < deadline, "the token does not expire");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let warning = run(&cluster, 0, &["console", "--read-only"]).stderr;
    assert_contains(&String::from_utf8_lossy(&warning), &["reveals chat ids"]);
    assert!(run(&cluster, 0, &["console"]).stderr.is_empty());
    for lifetime in ["0s", "soon", "9999999999y"] {
        let output = run(&cluster, 0, &["console", "--read-only-token", lifetime]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}
