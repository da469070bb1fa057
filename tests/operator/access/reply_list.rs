//! Access to the reply list of a signed webhook.

use botmesh::Bot;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::{ChatAccess, Secret};
use support::cluster::Cluster;

use crate::access::{call, eventually, http, message, mount, with_args};

const HEADER: &str = "x-signature";

/// The status of `GET replies?chat=ann` at `hook`, with a signature of `signed`.
async fn list(hook: &str, signed: &str) -> u16 {
    let request = http().get(format!("{hook}/replies?chat=ann"));
    call(request.header(HEADER, Secret::new("key").sign(signed.as_bytes()))).await.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u5_a_signed_list_needs_the_token_or_a_signature_of_its_query() {
    let hook = |id| WebhookProvider::new(id).signed(Secret::new("key"), HEADER);
    let builder = Bot::builder()
        .provider(hook("open"))
        .provider(hook("off").reply_list(ChatAccess::Off))
        .provider(hook("signed").reply_list(ChatAccess::Signed).token(Secret::new("token")));
    let (_bot, base) = mount(builder).await;
    let url = |id| format!("{base}/webhooks/{id}");
    assert_eq!(list(&url("open"), "").await, 200);
    assert_eq!(list(&url("off"), "replies?chat=ann").await, 404);
    assert_eq!(list(&url("signed"), "replies?chat=ann").await, 200);
    for other in ["", "chat=ann", "replies?chat=bob"] {
        assert_eq!(list(&url("signed"), other).await, 401, "{other:?}");
    }

    // The token opens the list, and only a signature posts a message.
    let body = message("1", "ann", "hi").to_string();
    let post = || http().post(url("signed")).body(body.clone());
    assert_eq!(call(post().bearer_auth("token")).await.0, 401);
    assert_eq!(call(post().header(HEADER, Secret::new("key").sign(body.as_bytes()))).await.0, 200);
    let list = || http().get(format!("{}/replies?chat=ann", url("signed"))).bearer_auth("token");
    let reply = eventually("the reply", async || call(list()).await.1.get(0).cloned()).await;
    assert_eq!(reply["text"], "echo: hi");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u5_the_setting_closes_the_lists_of_signed_webhooks() {
    let config = tempfile::NamedTempFile::new().unwrap();
    let text = format!(
        "webhook_replies = \"signed\"\n[providers.shop]\nkind = \"webhook\"\nsecret = \"key\"\n\
         signature_header = \"{HEADER}\"\n"
    );
    std::fs::write(&config, text).unwrap();
    let cluster =
        Cluster::start(with_args(1, &["--config", config.path().to_str().unwrap()])).await;
    let url = |id| format!("{}/webhooks/{id}", cluster.nodes[0].public_base());
    assert_eq!(list(&url("shop"), "").await, 401);
    assert_eq!(list(&url("shop"), "replies?chat=ann").await, 200);
    assert_eq!(list(&url("demo"), "").await, 200, "an unsigned webhook is not affected");
}
