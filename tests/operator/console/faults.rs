//! The console names the cause of each common fault, in the list of problems and on the chat's page.

use serde_json::json;
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options, example};
use support::demo::Demo;
use support::disks::SmallDisk;

use super::{assert_contains, diagnosis, problem, wait_for};

async fn wait_until_healthy(cluster: &Cluster, node: usize) {
    let is_healthy = |page: &serde_json::Value| (page["problems"] == json!([])).then_some(());
    wait_for(cluster, node, "/console/overview", is_healthy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cn1_faults_of_handlers_and_platforms_are_explained_on_another_node() {
    let (api, dir) = (BotApi::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("botmesh.toml");
    let provider = format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
    std::fs::write(&file, provider).unwrap();
    let options = Options::nodes(3).lease("60s").program(example("poisonous"));
    // A witness handles nothing, so it has to get every fact from the first node.
    let cluster = Cluster::start_prepared(&options, Arena::enter().await, |cluster| {
        cluster.nodes[0].env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
        for node in &mut cluster.nodes[1..] {
            node.env.push(("BOTMESH_WITNESS".to_owned(), "true".to_owned()));
        }
    })
    .await;
    wait_until_healthy(&cluster, 1).await;

    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "stuck", "/charge").await;
    demo.post(0, "m2", "failing", "/lookup private words").await;
    demo.post(0, "m3", "failing", "private text").await;
    demo.post(0, "m4", "fine", "private text").await;

    let cause = ["lookup", "has no entry for \"[redacted]\""];
    assert_contains(&problem(&cluster, 1, "handler_failing").await, &cause);
    let (text, page) = diagnosis(&cluster, 1, "demo:failing", "handler_failing").await;
    assert_contains(&text, &cause);
    assert_eq!((&page["queue_length"], &page["events"][0]["node"]), (&json!(2), &json!("n1")));
    diagnosis(&cluster, 1, "demo:fine", "idle").await;

    api.fail_next(429, "Too Many Requests", json!({ "retry_after": 3_600 }));
    api.says(7, "private text");
    let cause = ["telegram is rate limiting"];
    assert_contains(&problem(&cluster, 1, "rate_limited").await, &cause);
    let (text, page) = diagnosis(&cluster, 1, "telegram:7", "rate_limited").await;
    assert_contains(&text, &cause);
    assert_contains(page["unsent_reason"].as_str().unwrap(), &cause);
    assert_eq!(page["unsent"].as_array().unwrap().len(), 1);

    // A revoked token fails the next send, and then the next poll.
    (0..20).for_each(|_| api.fail_next(401, "Unauthorized", json!({})));
    api.says(8, "private text");
    let cause = ["telegram", "token", "revoked"];
    assert_contains(&problem(&cluster, 1, "account_rejected").await, &cause);
    assert_contains(&diagnosis(&cluster, 1, "telegram:8", "account_rejected").await.0, &cause);
    api.refuse_all(Some((401, "Unauthorized", json!({}))));
    assert_contains(&diagnosis(&cluster, 1, "telegram:9", "provider_down").await.0, &["telegram"]);
    let has_cause = |page: &serde_json::Value| {
        let problems = page["problems"].as_array()?;
        let down = problems.iter().find(|one| one["code"] == "provider_down")?;
        down["text"].as_str()?.contains("the token was revoked").then_some(())
    };
    wait_for(&cluster, 1, "/console/overview", has_cause).await;

    let cause = ["\"charge-card\" has been running on n1"];
    assert_contains(&problem(&cluster, 1, "call_stuck").await, &cause);
    let (text, page) = diagnosis(&cluster, 1, "demo:stuck", "call_stuck").await;
    assert_contains(&text, &cause);
    assert_eq!(page["calls"][0]["state"], "running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cn1_a_full_disk_is_explained_although_nothing_can_be_committed() {
    let arena = Arena::enter().await;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = match SmallDisk::mount(root.path(), 256 << 20) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED cn1: cannot mount a file system: {why}"),
    };
    let mut cluster = Cluster::start_prepared(&Options::nodes(1), arena, |cluster| {
        cluster.nodes[0].dir = disk.at.join("n1");
    })
    .await;
    Demo::new(cluster.public()).post(0, "m1", "ann", "private text").await;
    diagnosis(&cluster, 0, "demo:ann", "idle").await;

    let junk = disk.fill();
    let cause = ["disk is nearly full on n1"];
    assert_contains(&problem(&cluster, 0, "disk_full").await, &cause);
    assert_contains(&diagnosis(&cluster, 0, "demo:ann", "disk_full").await.0, &cause);

    std::fs::remove_file(junk).unwrap();
    wait_until_healthy(&cluster, 0).await;
    cluster.kill_all();
}
