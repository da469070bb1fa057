//! Exactly-once delivery from end to end: three node processes, a real Synapse and a real client.
//!
//! Each fault hits a node at the worst moment, when Synapse has stored a reply and the node has not
//! received the response. A proxy between each node and Synapse withholds that response.

use std::collections::{HashMap, HashSet};

use axum::body::Bytes;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::json;
use support::cluster::{Arena, Cluster, Options};
use support::links::{Link, Links};

use super::homeserver::Synapse;
use super::*;

const ROOMS: usize = 5;
const MESSAGES_PER_ROOM: usize = 200;
const FAULTS: usize = 6;
/// The messages per room that are sent during each fault. The rest are sent while all nodes are down.
const PER_FAULT: usize = 24;

#[derive(Default)]
struct Traffic {
    /// The nodes for which Synapse has accepted each transaction, by its path.
    sends: HashMap<String, HashSet<usize>>,
    /// Whether to withhold the response to the next send.
    is_armed: bool,
    /// The node and the path of the send whose response was withheld.
    withheld: Option<(usize, String)>,
    /// The number of requests for a page of a gap.
    pages: usize,
}

async fn proxy(node: usize, synapse: &str, traffic: Arc<Mutex<Traffic>>) -> String {
    let (synapse, http) =
        (synapse.to_owned(), reqwest::Client::builder().no_proxy().build().unwrap());
    let forward = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let request = http.request(method, format!("{synapse}{uri}")).headers(headers).body(body);
        let Ok(response) = request.send().await else {
            return (StatusCode::BAD_GATEWAY, Bytes::new());
        };
        let (status, path) = (response.status(), uri.path().to_owned());
        let withholds = {
            let mut traffic = traffic.lock();
            traffic.pages += usize::from(uri.to_string().contains("/messages?dir=f"));
            let is_send = status.is_success() && path.contains("/send/");
            if is_send {
                traffic.sends.entry(path.clone()).or_default().insert(node);
            }
            let withholds = is_send && std::mem::take(&mut traffic.is_armed);
            if withholds {
                traffic.withheld = Some((node, path));
            }
            withholds
        };
        if withholds {
            std::future::pending::<()>().await;
        }
        (status, response.bytes().await.unwrap_or_default())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let app = axum::Router::new().fallback(move |a, b, c, d| {
        let forward = forward.clone();
        async move { forward(a, b, c, d).await }
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mx1_mx2_a_thousand_messages_are_answered_once_and_in_order_while_nodes_fail() {
    let arena = Arena::enter().await;
    let Some(synapse) = Synapse::start() else { return };
    let token = synapse.string(json!(["register", "bot"])).await;
    synapse.call(json!(["register", "ann"])).await;
    let (traffic, links) = (Arc::<Mutex<Traffic>>::default(), Links::start(3).await);
    let mut urls = Vec::new();
    for node in 0..3 {
        urls.push(proxy(node, &synapse.url, traffic.clone()).await);
    }
    let prepare = |cluster: &mut Cluster| {
        let file = cluster.root().join("botmesh.toml");
        let table = "homeserver_env = \"HOMESERVER\"\ninvitations_from = [\"localhost\"]";
        std::fs::write(&file, format!("[providers.matrix]\ntoken = \"{token}\"\n{table}")).unwrap();
        for (node, url) in cluster.nodes.iter_mut().zip(&urls) {
            node.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
            node.env.push(("HOMESERVER".to_owned(), url.clone()));
        }
        links.lead_to(cluster);
    };
    let mut cluster = Cluster::start_prepared(&Options::nodes(3).lease("3s"), arena, prepare).await;
    let mut rooms = Vec::new();
    for _ in 0..ROOMS {
        let room = synapse.string(json!(["create_room", "ann", false])).await;
        synapse.call(json!(["invite", "ann", room, "bot"])).await;
        rooms.push(room);
    }
    let send = async |first, end| synapse.call(json!(["count", "ann", rooms, first, end])).await;

    for fault in 0..FAULTS {
        let inject = async {
            let midway = (fault * PER_FAULT + PER_FAULT / 4) * ROOMS;
            until("replies flow", async || traffic.lock().sends.len() >= midway).await;
            traffic.lock().is_armed = true;
            // Whatever the timing, these messages cause a reply after the proxy is armed.
            let last = send((fault + 1) * PER_FAULT - 1, (fault + 1) * PER_FAULT);
            let strike = async {
                until("a response is withheld", async || traffic.lock().withheld.is_some()).await;
                let (node, path) = traffic.lock().withheld.take().unwrap();
                if fault % 2 == 0 {
                    cluster.nodes[node].kill();
                } else {
                    // The node can still reach Synapse.
                    (1..3).for_each(|step| links.set_both(node, (node + step) % 3, Link::Cut));
                }
                until("another node resends", async || traffic.lock().sends[&path].len() > 1).await;
                links.heal();
                cluster.restart_all().await;
            };
            tokio::join!(last, strike);
        };
        tokio::join!(send(fault * PER_FAULT, (fault + 1) * PER_FAULT - 1), inject);
    }

    // Each room gets more messages than one response to /sync holds.
    cluster.kill_all();
    send(FAULTS * PER_FAULT, MESSAGES_PER_ROOM).await;
    let pages = traffic.lock().pages;
    cluster.restart_all().await;
    for answered in (100..=ROOMS * MESSAGES_PER_ROOM).step_by(100) {
        until("more are answered", async || traffic.lock().sends.len() >= answered).await;
    }
    assert!(traffic.lock().pages >= pages + ROOMS, "the gaps were not read from the history");
    let expected: Vec<String> = (0..MESSAGES_PER_ROOM).map(|n| format!("echo: {n}")).collect();
    for room in &rooms {
        assert_eq!(synapse.texts(room).await, expected);
    }
}
