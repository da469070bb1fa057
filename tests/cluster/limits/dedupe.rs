//! The deduplication window, when more messages arrive than ids are kept.

use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::limits::{metric, until};

#[tokio::test(flavor = "multi_thread")]
async fn t5_a_shrunken_deduplication_window_is_logged_and_measured() {
    const WARNING: &str = "the deduplication window has shrunk from 7days";
    let mut options = Options::nodes(1);
    options.args.extend(["--dedupe-ids", "10"].map(str::to_owned));
    let cluster = Cluster::start(options).await;
    let (node, demo) = (&cluster.nodes[0], Demo::new(cluster.public()));
    for number in 0..9 {
        demo.post(0, &format!("m{number}"), "ann", "hello").await;
    }
    assert_eq!(metric(node, "botmesh_dedupe_window_shrunk").await, 0.0);
    assert!(!node.printed().contains(WARNING));

    for number in 9..12 {
        demo.post(0, &format!("m{number}"), "ann", "hello").await;
    }
    until("the warning", async || node.printed().contains(WARNING)).await;
    assert_eq!(metric(node, "botmesh_dedupe_window_shrunk").await, 1.0);
    assert!(metric(node, "botmesh_dedupe_window_ms").await < 3_600_000.0);
}
