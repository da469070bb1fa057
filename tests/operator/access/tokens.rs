//! A node reloads the files that contain its providers' credentials.

use std::fs;

use support::bot_api::{BotApi, TOKEN};
use support::cluster::Cluster;
use tempfile::NamedTempFile;

use super::{call, eventually, http, message, with_args};

/// Starts a node. `FILE` in `config` stands for the returned file, which contains `first`.
async fn start(config: &str, first: &str) -> (Cluster, NamedTempFile) {
    let (file, token) = (NamedTempFile::new().unwrap(), NamedTempFile::new().unwrap());
    fs::write(&token, first).unwrap();
    fs::write(&file, config.replace("FILE", &format!("'{}'", token.path().display()))).unwrap();
    (Cluster::start(with_args(1, &["--config", file.path().to_str().unwrap()])).await, token)
}

async fn logs(cluster: &Cluster, text: &str) {
    eventually(text, async || cluster.nodes[0].printed().contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl8_a_new_token_replaces_a_revoked_one() {
    let api = BotApi::start().await;
    let config = format!("[providers.telegram]\ntoken_file = FILE\nbase_url = '{}'", api.url);
    let (cluster, token) = start(&config, TOKEN).await;
    api.says(1, "before");
    api.sent_after(0).await;
    fs::write(&token, "4242:revoked-secret").unwrap();
    logs(&cluster, "the token was revoked").await;
    api.says(1, "after");
    fs::write(&token, format!("{TOKEN}\n")).unwrap();
    api.sent_after(1).await;
    assert_eq!(api.sent_to(1), ["echo: before", "echo: after"]);
    assert!(!cluster.nodes[0].printed().contains("revoked-secret"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl8_a_webhook_uses_its_new_secret_and_ignores_an_empty_file() {
    let config = "webhook_replies = 'off'\n[providers.shop]\nkind = 'webhook'\n\
                  signing = 'token x-key'\nsecret_file = FILE";
    let (cluster, secret) = start(config, "old").await;
    let url = format!("{}/webhooks/shop", cluster.nodes[0].public_base());
    let post = async |key: &str| {
        call(http().post(&url).header("x-key", key).json(&message(key, "ann", "hi"))).await.0
    };
    fs::write(&secret, "").unwrap();
    logs(&cluster, "still using the previous values").await;
    assert_eq!([post("old").await, post("new").await], [200, 401]);
    fs::write(&secret, "new").unwrap();
    logs(&cluster, "reloaded the provider's files").await;
    assert_eq!([post("old").await, post("new").await], [401, 200]);
    assert_eq!(call(http().get(format!("{url}/replies?chat=ann"))).await.0, 404);
}
