//! A real Prometheus scrapes three real nodes, while the test causes one fault after another.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use axum::Json;
use axum::http::StatusCode;
use regex::Regex;
use serde_json::{Value, json};
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;
use support::disks::SmallDisk;
use support::ports::free_address;

use super::{RULES, has_prometheus, lint};

const DASHBOARD: &str = include_str!("../../../cluster/grafana-dashboard.json");
/// Longer than the window of any alert that a slow machine can trigger.
const PATIENCE: Duration = Duration::from_secs(180);

fn client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().timeout(PATIENCE).build().unwrap()
}

/// Returns the rules with shorter waits. Some alerts with a long window can fire on an overloaded test machine, so
/// those windows shrink too.
fn fast_rules() -> String {
    let rules = Regex::new(r"(?m)^( +(for|interval)): \w+$").unwrap().replace_all(RULES, "$1: 1s");
    rules
        .replace(" > 15\n", " > 1\n")
        .replace(" > 30\n", " > 1\n")
        .replace("[15m]", "[10s]")
        .replace("[1h]", "[10s]")
}

struct Prometheus {
    process: Child,
    url: String,
    dir: tempfile::TempDir,
    client: reqwest::Client,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Self {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
        let targets: Vec<_> = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
        let config = json!({
            "global": { "scrape_interval": "1s" },
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{ "job_name": "botmesh", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
        fs::write(dir.path().join("alerts.yml"), fast_rules()).unwrap();
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(dir.path())
            .stderr(fs::File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        Self { process, url: format!("http://{address}/api/v1"), dir, client: client() }
    }

    /// Returns the response of the API, or `null` while Prometheus starts.
    async fn get(&self, path: &str, query: &str) -> Value {
        let url = format!("{}/{path}", self.url);
        let url = reqwest::Url::parse_with_params(&url, [("query", query)]).unwrap();
        let Ok(response) = self.client.get(url).send().await else { return Value::Null };
        response.json().await.unwrap_or_default()
    }

    /// Waits until a query has a result.
    async fn until(&self, query: &str) {
        let deadline = Instant::now() + PATIENCE;
        while self.get("query", query).await["data"]["result"][0].is_null() {
            if Instant::now() > deadline {
                let log = fs::read_to_string(self.dir.path().join("log")).unwrap();
                panic!("{query} has no result\n{}\n{log}", self.get("alerts", "").await);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks that an alert with these labels fires after `fault`, and not before.
    async fn detects(&self, alert: &str, labels: &str, fault: impl AsyncFnOnce()) {
        let query = format!(r#"ALERTS{{alertname="{alert}",alertstate="firing",{labels}}}"#);
        self.until(&format!("absent({query})")).await;
        fault().await;
        self.until(&query).await;
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// An HTTP handler that makes a recorded call for each message, and misbehaves if the text says so.
async fn handle(Json(turn): Json<Value>) -> Result<Json<Value>, StatusCode> {
    let operation = async |operation: Value| {
        let post = client().post(turn["turn"]["url"].as_str().unwrap());
        let post = post.bearer_auth(turn["turn"]["token"].as_str().unwrap()).json(&operation);
        let response = post.send().await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        response.json::<Value>().await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
    };
    let text = turn["messages"][0]["text"].as_str().unwrap();
    if text == "fail" {
        return Err(StatusCode::INTERNAL_SERVER_ERROR);
    }
    let begun = operation(json!({ "op": "once_begin", "name": "charge" })).await?;
    if text == "hang" {
        std::future::pending::<()>().await;
    }
    if begun["result"]["status"] == "run" {
        operation(json!({ "op": "once_end", "value": 1 })).await?;
    }
    Ok(Json(json!({ "say": "done" })))
}

async fn start_cluster(root: &Path, apis: [&BotApi; 2], disk: Option<&SmallDisk>) -> Cluster {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = format!(
        "handler_url = \"http://{}/\"\ndemo_webhook = true\ndisk_low_water = \"16MiB\"\n",
        listener.local_addr().unwrap()
    );
    let handler = axum::Router::new().route("/", axum::routing::post(handle));
    tokio::spawn(async move { axum::serve(listener, handler).await });
    for (id, api) in ["revoked", "limited"].into_iter().zip(apis) {
        let url = &api.url;
        config += &format!(
            "[providers.{id}]\nkind = \"telegram\"\ntoken = \"{TOKEN}\"\nbase_url = \"{url}\"\n"
        );
    }
    let file = root.join("botmesh.toml");
    fs::write(&file, config).unwrap();
    let env = vec![("BOTMESH_CONFIG".to_owned(), file.display().to_string())];
    let options = Options { env, ..Options::nodes(3) };
    let prepare = |cluster: &mut Cluster| {
        let backups = cluster.root().join("backups");
        fs::create_dir(&backups).unwrap();
        cluster.nodes[0].env.push(("BOTMESH_BACKUP_DIR".to_owned(), backups.display().to_string()));
        if let Some(disk) = disk {
            cluster.nodes[2].dir = disk.at.join("n3");
            let _ = fs::remove_dir_all(&cluster.nodes[2].dir);
        }
    };
    Cluster::start_prepared(&options, Arena::enter().await, prepare).await
}

/// Checks that the rules and the dashboard are valid PromQL and use only metrics that the nodes have.
async fn check_queries(prometheus: &Prometheus) {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    for target in panels.filter_map(|panel| panel["targets"].as_array()).flatten() {
        let query = target["expr"].as_str().unwrap();
        let query = query.replace("$job", "botmesh").replace("$__rate_interval", "1m");
        let response = prometheus.get("query", &query).await;
        assert_eq!(response["status"], "success", "{query}: {response}");
    }
    let known = prometheus.get("label/__name__/values", "").await;
    let known = known["data"].as_array().unwrap();
    let name = Regex::new(r"botmesh_\w+").unwrap();
    let used = name.find_iter(RULES).chain(name.find_iter(DASHBOARD)).map(|name| name.as_str());
    let unknown: BTreeSet<_> = used.filter(|name| !known.contains(&json!(name))).collect();
    assert!(unknown.is_empty(), "no node has {unknown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mt7_prometheus_is_quiet_on_a_healthy_cluster_and_detects_real_faults() {
    if !has_prometheus() {
        return;
    }
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = SmallDisk::mount(root.path(), 256 << 20).ok();
    let (revoked, limited) = (BotApi::start().await, BotApi::start().await);
    let mut cluster = start_cluster(root.path(), [&revoked, &limited], disk.as_ref()).await;
    let (prometheus, demo) = (Prometheus::start(&cluster), Demo::new(cluster.public()));
    prometheus.until("count(botmesh_ready == 1) == 3").await;

    for node in 0..3 {
        demo.post(node, &format!("m{node}"), &format!("chat{node}"), "hi").await;
    }
    revoked.says(1, "hi");
    limited.says(1, "hi");
    prometheus.until("sum(botmesh_replies_sent_total) >= 5").await;
    prometheus.until(r#"sum(botmesh_public_http_responses_total{status="200"}) >= 3"#).await;
    prometheus.until("sum(botmesh_messages_pending) == 0").await;
    prometheus.until("botmesh_backup_last_success_timestamp_seconds > 0").await;
    prometheus.until("absent(ALERTS)").await;
    check_queries(&prometheus).await;

    let fail = async || _ = demo.post(0, "f", "ann", "fail").await;
    prometheus.detects("BotmeshHandlerFailing", r#"provider="demo""#, fail).await;
    let hang = async || _ = demo.post(1, "h", "bob", "hang").await;
    prometheus.detects("BotmeshRecordedCallStuck", "", hang).await;
    let limit = async || {
        // More than one, in case the provider moves to another node.
        (0..20).for_each(|_| limited.fail_next(429, "Slow down", json!({ "retry_after": 600 })));
        limited.says(1, "hi");
    };
    prometheus.detects("BotmeshRateLimited", r#"provider="limited""#, limit).await;
    let revoke = async || revoked.refuse_all(Some((401, "Unauthorized", json!({}))));
    prometheus.detects("BotmeshPlatformUnauthorized", r#"provider="revoked""#, revoke).await;

    let scrape = client().get(cluster.nodes[0].base() + "/metrics").send().await.unwrap();
    // The one name that breaks a convention was released, and therefore stays.
    let released = "botmesh_dedupe_window_ms metric names should not contain abbreviated units";
    assert_eq!(lint(&scrape.text().await.unwrap()), [released]);

    let node = &mut cluster.nodes[2];
    let instance = format!(r#"instance="{}""#, node.cluster);
    let fill = async || match &disk {
        Some(disk) => drop(disk.fill()),
        // Without the privilege to mount a disk, a high mark makes any disk full.
        None => {
            let free = rustix::fs::statvfs(&node.dir).unwrap();
            let mark = format!("{}MiB", ((free.f_bavail * free.f_frsize) >> 20) * 10);
            node.kill();
            node.start(&["--disk-low-water", &mark]);
        }
    };
    prometheus.detects("BotmeshDiskFull", &instance, fill).await;
    prometheus.detects("BotmeshNodeDown", &instance, async || node.kill()).await;

    let rules = prometheus.get("rules", "").await.to_string();
    assert!(!rules.contains(r#""health":"err""#) && !rules.contains("error expanding"), "{rules}");
}
