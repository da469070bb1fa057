//! Acknowledgements, and the life of a Socket Mode connection.

use async_trait::async_trait;
use botmesh::provider::{
    Closed, DeliverError, Delivered, Inbox, Link, Notice, Provider, conformance,
};
use botmesh::store::{RekeyError, Taken};
use support::slack_api::signed;
use tokio::sync::watch;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Cluster {
    Commits,
    Hangs,
    Fails,
}

/// An inbox whose cluster the test controls.
struct Gate {
    cluster: watch::Sender<Cluster>,
    offered: Mutex<Vec<String>>,
    committed: Mutex<Vec<String>>,
}

impl Gate {
    fn link() -> (Arc<Self>, Link, watch::Sender<bool>) {
        let (cluster, closing) = (watch::channel(Cluster::Commits).0, watch::channel(false).0);
        let gate =
            Arc::new(Self { cluster, offered: Mutex::default(), committed: Mutex::default() });
        (gate.clone(), Link::new(gate, closing.subscribe()), closing)
    }

    async fn pass(&self) -> Result<(), DeliverError> {
        let mut cluster = self.cluster.subscribe();
        if *cluster.wait_for(|now| *now != Cluster::Hangs).await.unwrap() == Cluster::Fails {
            let (why, retry_after) = ("no quorum".to_owned(), Duration::from_secs(1));
            return Err(DeliverError::Unavailable { why, retry_after });
        }
        Ok(())
    }
}

type Outcome<T> = Result<T, DeliverError>;

#[async_trait]
impl Inbox for Gate {
    async fn deliver(&self, messages: Vec<Message>) -> Outcome<Vec<Delivered>> {
        let texts = || messages.iter().map(|message| message.text.clone());
        self.offered.lock().extend(texts());
        self.pass().await?;
        self.committed.lock().extend(texts());
        Ok(vec![Delivered { duplicate: false }; messages.len()])
    }

    async fn deliver_past(&self, _: &str, _: Vec<Message>, _: Vec<u8>) -> Outcome<Vec<Delivered>> {
        unreachable!("Slack has no cursor")
    }

    async fn cursor(&self, _: &str) -> Outcome<Option<Vec<u8>>> {
        unreachable!("Slack has no cursor")
    }

    async fn keep(&self, _: &str, _: Vec<(String, Vec<u8>)>, _: Duration) -> Outcome<()> {
        self.pass().await
    }

    async fn kept(&self, _: &str, _: &str) -> Outcome<Option<Vec<u8>>> {
        self.pass().await.map(|()| None)
    }

    async fn rekey(&self, _: &ChatKey, _: &ChatKey, _: Taken) -> Result<(), RekeyError> {
        unreachable!("Slack's chats keep their keys")
    }

    fn notice(&self, _: &str, _: Notice) {}

    fn connected(&self, _: &str, _: bool) {}
}

#[tokio::test]
async fn sl1_an_envelope_is_acknowledged_only_after_its_commit() {
    let (world, (gate, link, closing)) = (World::new().await, Gate::link());
    let (api, slack) = (&world.api, world.socket_mode());
    let running = tokio::spawn(async move { slack.run(link).await });
    world.until("it connects", || api.connections() == 1).await;
    gate.cluster.send_replace(Cluster::Hangs);
    let held = api.emit(api.message("D1", "U1", "held"));
    // An envelope that needs no commit shows that the earlier one would have been acknowledged by now.
    let later = api.emit(json!({ "type": "team_join" }));
    world.until("the later one is acknowledged", || api.is_acknowledged(&later)).await;
    assert!(gate.offered.lock().contains(&"held".to_owned()) && !api.is_acknowledged(&held));
    gate.cluster.send_replace(Cluster::Commits);
    world.until("the held one is acknowledged", || api.is_acknowledged(&held)).await;
    assert!(gate.committed.lock().contains(&"held".to_owned()));
    closing.send_replace(true);
    assert_eq!(running.await.unwrap().unwrap(), Closed::Asked);
    world.until("it disconnects", || api.connections() == 0).await;
}

#[tokio::test]
async fn sl1_a_request_gets_503_if_its_commit_fails_or_is_late() {
    let (world, (gate, link, _closing)) = (World::new().await, Gate::link());
    let (webhook, store) =
        (world.events_api().webhook().unwrap(), world.hub.store(MemoryHub::default_prefix()));
    let event = world.api.event(world.api.message("D1", "U1", "hi"));
    tokio::time::pause();
    for payload in [event, world.api.command("C1", "U1", "/order", "")] {
        for (cluster, status) in
            [(Cluster::Fails, 503), (Cluster::Hangs, 503), (Cluster::Commits, 200)]
        {
            gate.cluster.send_replace(cluster);
            let started = tokio::time::Instant::now();
            let response = webhook.handle(request(&payload), &link, &store).await;
            assert_eq!((response.status, response.body.is_empty()), (status, status == 200));
            assert!(started.elapsed() < Duration::from_secs(3), "measured on the paused clock");
        }
    }
    assert_eq!(*gate.committed.lock(), ["hi", "/order"]);
}

#[tokio::test]
async fn sl1_only_signed_and_recent_requests_are_accepted() {
    let world = World::new().await;
    let replica = world.start(world.events_api(), world.echo()).await;
    let challenge = json!({ "type": "url_verification", "challenge": "3eZ" });
    assert_eq!(replica.http(request(&challenge)).await.body, r#"{"challenge":"3eZ"}"#);
    let forged = world.api.event(world.api.message("D1", "U1", "forged"));
    for wrong in [signed(&forged, "another secret", 0), signed(&forged, SIGNING_SECRET, 600)] {
        assert_eq!(replica.http(wrong).await.status, 401);
    }
    let mut certificate_check = request(&world.api.command("C1", "U1", "/order", ""));
    certificate_check.body = "ssl_check=1&token=abc".into();
    assert_eq!(replica.http(certificate_check).await.status, 200);
    let mut event = world.api.event(world.api.message("C1", "U1", "<@UBOT> a+b %20 grün"));
    event.as_object_mut().unwrap().remove("authorizations");
    assert_eq!(replica.http(request(&event)).await.status, 200);
    let command = world.api.command("D1", "U1", "/order", "a+b %20 &amp; grün");
    assert_eq!(replica.http(request(&command)).await.status, 200);
    world.shows("D1", &["echo: /order a+b %20 & grün"]).await;
    world.until("both are handled", || world.seen.lock().len() == 2).await;
    assert!(world.seen.lock().iter().all(Message::mentions_bot));
    assert!(world.error().await.contains("set `signing_secret` to the Signing Secret"));
}

#[tokio::test]
async fn sl1_both_transports_pass_the_conformance_tests() {
    let world = World::new().await;
    conformance::provider(&world.socket_mode(), &[]).await;
    let message = world.api.message("C1", "U1", "hi");
    let id = format!("C1-{}", message["ts"].as_str().unwrap());
    let edit = json!({ "type": "message", "subtype": "message_changed", "message": message });
    let (message, edit) = (request(&world.api.event(message)), request(&world.api.event(edit)));
    conformance::provider(&world.events_api(), &[(message, &[id.as_str()]), (edit, &[])]).await;
}

#[tokio::test]
async fn sl2_replicas_share_the_events_and_answer_each_message_once() {
    let world = World::new().await;
    let (api, _replicas) = (&world.api, [world.start_echo().await, world.start_echo().await]);
    world.until("both connect", || api.connections() == 2).await;
    // The two events of each mention go to different replicas, and Slack repeats them all.
    for n in 0..10 {
        api.says("C1", &format!("U{n}"), &format!("<@{BOT}> {n}"));
    }
    api.retry_events();
    world.until("all are acknowledged", || api.workspace().acknowledged.len() >= 30).await;
    (0..10).for_each(|n| drop(api.says("C1", &format!("U{n}"), "end")));
    let ends = || api.sent_to("C1").iter().filter(|text| *text == "echo: end").count();
    world.until("all are answered", || ends() == 10).await;
    assert_eq!((api.sent_to("C1").len(), world.seen.lock().len()), (20, 20));
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl2_one_connection_keeps_the_order_of_a_burst() {
    let world = World::new().await;
    (0..40).for_each(|n| drop(world.api.says("D1", "U1", &n.to_string())));
    let _replica = world.start_echo().await;
    let wanted: Vec<String> = (0..40).map(|n| format!("echo: {n}")).collect();
    world.until("all are answered in order", || world.api.sent_to("D1") == wanted).await;
}

#[tokio::test]
async fn sl3_a_replica_that_cannot_commit_disconnects_until_it_can() {
    let (world, (gate, link, _closing)) = (World::new().await, Gate::link());
    let (api, slack) = (&world.api, world.socket_mode());
    tokio::spawn(async move { slack.run(link).await });
    world.until("it connects", || api.connections() == 1).await;
    gate.cluster.send_replace(Cluster::Fails);
    let envelope = api.emit(api.message("D1", "U1", "hi"));
    world.until("it disconnects", || api.connections() == 0).await;
    assert!(!api.is_acknowledged(&envelope));
    api.retry_events();
    gate.cluster.send_replace(Cluster::Commits);
    world.until("the retry is acknowledged", || api.is_acknowledged(&envelope)).await;
    assert_eq!((&gate.committed.lock()[..], api.workspace().opened), (&["hi".to_owned()][..], 2));
}

#[tokio::test]
async fn sl3_a_drained_replica_leaves_the_events_to_the_others() {
    let world = World::new().await;
    let (api, drained) = (&world.api, world.start_echo().await);
    world.until("it connects", || api.connections() == 1).await;
    drained.bot.drain(Duration::ZERO);
    api.says("D1", "U1", "hi");
    world.until("it disconnects", || api.connections() == 0).await;
    api.retry_events();
    let _other = world.start_echo().await;
    world.shows("D1", &["echo: hi"]).await;
    assert_eq!(api.connections(), 1);
}

#[tokio::test]
async fn sl3_a_dead_or_dropped_connection_is_replaced() {
    let world = World::new().await;
    let slack = world.socket_mode().ping_interval(Duration::from_millis(100));
    let (api, _replica) = (&world.api, world.start(slack, world.echo()).await);
    world.until("it connects", || api.connections() == 1).await;
    api.freeze_connections();
    api.says("D1", "U1", "1");
    world.shows("D1", &["echo: 1"]).await;
    api.fail_next("apps.connections.open", Fault::Error("internal_error"));
    api.drop_connections();
    api.says("D1", "U1", "2");
    world.shows("D1", &["echo: 1", "echo: 2"]).await;
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl3_an_expiring_connection_is_served_until_its_successor_is_open() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    world.until("it connects", || api.connections() == 1).await;
    api.disconnect("warning");
    api.disconnect("refresh_requested");
    // Slack does not retry a command.
    api.send(api.command("D1", "U1", "/during", ""));
    world.shows("D1", &["echo: /during"]).await;
    world.until("the successor is open", || api.workspace().opened == 2).await;
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl3_a_refused_connection_is_retried_with_backoff() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    world.until("it connects", || api.connections() == 1).await;
    api.fail_next("apps.connections.open", Fault::RateLimited(1));
    let started = std::time::Instant::now();
    api.disconnect("too_many_websockets");
    world.until("it reconnects", || api.workspace().opened == 2).await;
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(api.calls("apps.connections.open").len(), 3);
}
