//! The built-in providers' probes, against the platforms' fakes.

use botmesh::provider::discord::Discord;
use botmesh::provider::email::{Email, Server};
use botmesh::provider::matrix::Matrix;
use botmesh::provider::meta::Meta;
use botmesh::provider::slack::Slack;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::{Provider, Secret, SendError};
use support::mail::Dovecot;
use support::programs::have;
use support::smtp::{Fault, Smtp};
use support::{bot_api, discord_api, graph_api, matrix_api, slack_api};
use tokio::io::AsyncReadExt;
use tokio::net::TcpSocket;

/// Returns a socket that does not listen yet, and its URL.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

async fn probed(provider: &impl Provider) -> String {
    match provider.probe().await.unwrap() {
        Ok(()) => "works".to_owned(),
        Err(SendError::Misconfigured { .. }) => "rejected".to_owned(),
        Err(SendError::Transport { .. }) => "unreachable".to_owned(),
        Err(other) => other.to_string(),
    }
}

async fn check<P: Provider>(url: &str, token: &str, make: impl Fn(&str, &str) -> P) {
    let (_socket, closed) = closed_port();
    for (url, token, expected) in
        [(url, token, "works"), (url, "expired", "rejected"), (&closed, token, "unreachable")]
    {
        let provider = make(url, token);
        assert_eq!(probed(&provider).await, expected, "{}", provider.id());
    }
}

#[tokio::test]
async fn ot3_probes_detect_a_wrong_token_and_an_unreachable_platform() {
    let api = bot_api::BotApi::start().await;
    check(&api.url, bot_api::TOKEN, |url, token| Telegram::new("tg", token).base_url(url)).await;
    let api = discord_api::DiscordApi::start().await;
    check(&api.url, discord_api::TOKEN, |url, token| Discord::new("dc", token).base_url(url)).await;
    let api = matrix_api::MatrixApi::start().await;
    check(&api.url, matrix_api::TOKEN, |url, token| Matrix::new("mx", url, token)).await;
    let api = slack_api::SlackApi::start().await;
    let slack = |token: &str| Slack::socket_mode("slack", token, slack_api::APP_TOKEN);
    check(&api.url, slack_api::TOKEN, |url, token| slack(token).base_url(url)).await;
    let api = graph_api::GraphApi::start().await;
    let meta = || Meta::messenger("m", Secret::new("s"), Secret::new("v")).account("1", "t");
    check(&api.url, "send-only", |url, token| meta().account("2", token).base_url(url)).await;
}

#[tokio::test]
async fn ot3_the_probe_of_a_reply_url_sends_nothing() {
    assert!(WebhookProvider::new("hook").probe().await.is_none());
    let (socket, url) = closed_port();
    let hook = WebhookProvider::new("hook").reply_url(&url).unwrap();
    assert_eq!(probed(&hook).await, "unreachable");
    let listener = socket.listen(1).unwrap();
    assert_eq!(probed(&hook).await, "works");
    assert_eq!(listener.accept().await.unwrap().0.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn ot3_the_email_probe_does_not_repeat_a_rejected_login() {
    let (smtp, email) = (Smtp::start().await, || Email::new("mail", "bot@shop.example").unwrap());
    let sender = email().smtp(smtp.server());
    assert_eq!(probed(&sender).await, "works");
    smtp.fail_next(Fault::Auth("535 5.7.8 no"));
    assert_eq!([probed(&sender).await, probed(&sender).await], ["rejected"; 2]);
    assert!(smtp.taken().is_empty());
    if have(&["dovecot"]) {
        let dovecot = Dovecot::start(false).await;
        let reader = |server: Server| email().imap(server, "INBOX");
        assert_eq!(probed(&reader(dovecot.server())).await, "works");
        assert_ne!(probed(&reader(dovecot.server().login("shop", "wrong"))).await, "works");
    }
}
