//! The chat page in signed mode.

use support::cluster::{Cluster, Options};

use super::{Driver, connected, reply, say};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u4_a_signed_page_keeps_its_chat_across_a_reload_and_a_failover() {
    let test = "u4_a_signed_page_keeps_its_chat_across_a_reload_and_a_failover";
    let Some(driver) = Driver::start(test).await else { return };
    let mut options = Options::nodes(3).lease("2s");
    options.args.extend(["--webchat".to_owned(), "signed".to_owned()]);
    let arena = support::cluster::Arena::enter().await;
    let mut cluster = Cluster::start_prepared(&options, arena, |cluster| {
        let peers: Vec<String> = cluster.nodes.iter().map(|node| node.public.to_string()).collect();
        for node in &mut cluster.nodes {
            node.env.push(("BOTMESH_PUBLIC_PEERS".to_owned(), peers.join(",")));
        }
    })
    .await;
    let page = driver.browser().await;
    let base = cluster.nodes[0].public_base();
    page.goto(&base).await.unwrap();
    connected(&page).await;
    say(&page, "order").await;
    assert_eq!(reply(&page, 1).await, "What would you like?");

    // A link cannot choose the chat.
    page.goto(&format!("{base}/?chat=staff")).await.unwrap();
    assert_eq!(reply(&page, 1).await, "What would you like?");
    cluster.nodes[0].kill();
    say(&page, "tea").await;
    assert_eq!(reply(&page, 2).await, "How many?");

    // A stored identity that the server does not know is replaced.
    page.goto(&cluster.nodes[1].public_base()).await.unwrap();
    connected(&page).await;
    let forge =
        r#"localStorage.setItem("botmesh.identity./", '{"chat":"staff","token":"forged"}')"#;
    page.execute(forge, vec![]).await.unwrap();
    page.refresh().await.unwrap();
    connected(&page).await;
    say(&page, "hello").await;
    assert_eq!(reply(&page, 1).await, "echo: hello");
    page.close().await.unwrap();
}
