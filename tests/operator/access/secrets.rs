//! Empty secrets are rejected, and a console link works once.

use std::sync::Arc;

use botmesh::Bot;
use botmesh::provider::discord::Discord;
use botmesh::provider::email::{Email, Server};
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::{Signing, WebhookProvider};
use botmesh::provider::{Provider, Secret};
use support::cluster::{Cluster, Options};

/// Every place that takes a secret, given `empty`, with the name that the error uses.
fn providers(empty: &str) -> Vec<(&'static str, Arc<dyn Provider>)> {
    let (bad, good) = (|| Secret::new(empty), || Secret::new("good"));
    let hook = || WebhookProvider::new("p");
    let email = || Email::new("p", "shop@example.org").unwrap();
    let server = || Server::plain("127.0.0.1", 1).login("shop", empty);
    let prefixed = Secret::new("whsec_");
    vec![
        ("secret", Arc::new(hook().signed(bad(), "X-Signature"))),
        ("secret", Arc::new(hook().signed_as(Signing::Shown("X-Token".into()), bad()))),
        ("secret", Arc::new(hook().signed_as(Signing::StandardWebhooks, prefixed))),
        ("token", Arc::new(hook().token(bad()))),
        ("reply_secret", Arc::new(hook().sign_replies(bad()))),
        ("token", Arc::new(Telegram::new("p", empty))),
        ("secret", Arc::new(Telegram::new("p", "1:a").webhook("http://127.0.0.1:1", bad()))),
        ("token", Arc::new(Discord::new("p", empty))),
        ("app_secret", Arc::new(Meta::whatsapp("p", bad(), good()))),
        ("verify_token", Arc::new(Meta::messenger("p", good(), bad()))),
        ("access_token", Arc::new(Meta::instagram("p", good(), good()).account("1", empty))),
        ("password", Arc::new(email().imap(server(), "INBOX"))),
        ("password", Arc::new(email().smtp(server()))),
    ]
}

#[tokio::test]
async fn u3_a_bot_with_an_empty_secret_is_not_built() {
    for (name, provider) in ["", " \n"].into_iter().flat_map(providers) {
        let error = Bot::builder().provider(provider).build().await.unwrap_err().to_string();
        assert!(error.contains(&format!("provider \"p\": `{name}` is empty")), "{error}");
    }
}

#[test]
fn u3_an_empty_secret_verifies_nothing_in_a_custom_provider() {
    let empty = Secret::new("");
    assert!(!empty.is("") && !empty.signed(b"body", &empty.sign(b"body")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l2_a_used_console_link_stays_used_after_a_restart() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let link = || {
        let mut console = std::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
        console.args(["console", "--cluster", &cluster.nodes[0].cluster.to_string()]);
        let output = console.arg("--dir").arg(cluster.root()).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let (used, unused) = (link(), link());
    let signs_in = async |link: &str| {
        let client = reqwest::Client::builder().no_proxy();
        let client = client.redirect(reqwest::redirect::Policy::none()).build().unwrap();
        client.get(link).send().await.unwrap().headers().contains_key("set-cookie")
    };
    assert!(signs_in(&used).await);
    let (unsigned, signature) = used.rsplit_once('.').unwrap();
    assert!(!signs_in(&format!("{unsigned}.{}", signature.to_uppercase())).await);
    cluster.kill_all();
    cluster.restart(0).await;
    assert!(!signs_in(&used).await);
    assert!(signs_in(&unused).await);
}
