//! Traces, as a collector receives them from real nodes.

mod outside;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, Node, Options, example};

use crate::logs::{TIMEOUT, json_lines, line_with};
use outside::{Outside, Span};

const CHAT: &str = "private-chat";
const TEXT: &str = "private text";
const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CALLER: &str = "00f067aa0ba902b7";

/// Nodes that send their turns, replies and traces to `outside`.
fn options(nodes: usize, outside: &Outside) -> Options {
    let mut options = Options::nodes(nodes);
    let url = &outside.url;
    options.args = vec![
        format!("--handler-url={url}/handler"),
        format!("--reply-url={url}/replies"),
        "--demo-webhook".to_owned(),
        "--log-format=json".to_owned(),
        "--takeover=off".to_owned(),
    ];
    set(&mut options, "OTEL_EXPORTER_OTLP_ENDPOINT", &format!("{url}/"));
    set(&mut options, "OTEL_BSP_SCHEDULE_DELAY", "50");
    options
}

fn set(options: &mut Options, variable: &str, value: &str) {
    options.env.push((variable.to_owned(), value.to_owned()));
}

/// Delivers a message until the node accepts it.
async fn post(node: &Node, webhook: &str, (id, text): (&str, &str), traceparent: Option<&str>) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let deliver = async {
        loop {
            let mut request = client.post(format!("{}/webhooks/{webhook}", node.public_base()));
            if let Some(header) = traceparent {
                request = request.header("traceparent", header);
            }
            let request = request.json(&json!({"id": id, "chat": CHAT, "text": text}));
            match request.send().await.unwrap().status().as_u16() {
                200 => return,
                status => assert_eq!(status, 503),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, deliver).await.unwrap();
}

/// Checks the spans below a message's `enqueue` span, and returns those of its turn and its send.
async fn handled(outside: &Outside, enqueue: &Span) -> [Span; 2] {
    let is_sent = |span: &Span| span.trace == enqueue.trace && !span.has_failed;
    let send = outside.span("send", is_sent).await;
    assert_eq!(send.parent, enqueue.id);
    let is_made = |span: &Span| span.trace == enqueue.trace && span.get("botmesh.call") == "charge";
    let call = outside.span("call", is_made).await;
    let handler = outside.span("handler", |span| span.id == call.parent).await;
    let turn = outside.span("turn", |span| span.id == handler.parent).await;
    assert_eq!((&turn.trace, &turn.parent), (&enqueue.trace, &enqueue.id));
    let id = enqueue.get("messaging.message.id");
    let header = (id.to_owned(), format!("00-{}-{}-01", enqueue.trace, handler.id));
    assert!(outside.seen.lock().turns.contains(&header));
    [turn, send]
}

#[tokio::test(flavor = "multi_thread")]
async fn lg3_lg4_a_message_is_one_trace_although_its_node_dies() {
    let outside = Outside::start().await;
    let mut options = options(3, &outside);
    options.args.extend(["--lease=4s", "--heartbeat-interval=250ms"].map(str::to_owned));
    let mut cluster = Cluster::start(options).await;
    outside.seen.lock().handler_hangs = true;
    let traceparent = format!("00-{TRACE}-{CALLER}-01");
    post(&cluster.nodes[0], "demo", ("own", TEXT), None).await;
    post(&cluster.nodes[0], "demo", ("continued", TEXT), Some(&traceparent)).await;
    let admitted = [outside.enqueue("own").await, outside.enqueue("continued").await];
    let own = outside.span("webhook", |span| span.id == admitted[0].parent).await;
    assert_eq!((&*own.trace, &*own.parent), (&*admitted[0].trace, ""));
    let continued = outside.span("webhook", |span| span.id == admitted[1].parent).await;
    assert_eq!((&*continued.trace, &*continued.parent), (TRACE, CALLER));

    // Any node may have the hanging turn, so all of them are killed.
    outside.traceparent("own").await;
    cluster.kill_all();
    outside.seen.lock().handler_hangs = false;
    cluster.nodes[1].start(&[]);
    cluster.nodes[2].start(&[]);
    for enqueue in &admitted {
        assert_eq!(enqueue.get("service.instance.id"), "n1");
        for span in handled(&outside, enqueue).await {
            assert!(["n2", "n3"].contains(&span.get("service.instance.id")), "{span:?}");
            assert_eq!(span.get("botmesh.chat"), enqueue.get("botmesh.chat"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lg4_lg5_headers_and_failures_show_in_a_trace_but_no_private_data() {
    let outside = Outside::start().await;
    let mut options = options(1, &outside);
    options.args.push("--log=warn".to_owned());
    set(&mut options, "OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20collector-token");
    set(&mut options, "OTEL_SERVICE_NAME", "shop");
    set(&mut options, "OTEL_RESOURCE_ATTRIBUTES", "service.name=ignored,region=north");
    let cluster = Cluster::start(options).await;
    let node = &cluster.nodes[0];

    // A redelivery with another header is the same message, and stays in the first trace.
    outside.seen.lock().platform_limits = true;
    post(node, "demo", ("first", TEXT), Some(&format!("00-{TRACE}-{CALLER}-01"))).await;
    post(node, "demo", ("first", TEXT), Some(&format!("00-{:032x}-{CALLER}-01", 7))).await;
    let duplicate = outside.span("enqueue", |span| span.get("botmesh.duplicate") == "true").await;
    let limited = outside.span("send", |span| span.has_failed).await;
    assert_eq!((&*duplicate.trace, &*limited.trace), (TRACE, TRACE));
    assert_eq!(limited.get("error.type"), "rate_limited");
    outside.seen.lock().platform_limits = false;
    let [turn, _] = handled(&outside, &outside.enqueue("first").await).await;
    outside.span("webhook", |span| span.get("http.response.status_code") == "200").await;
    assert_eq!((turn.get("service.name"), turn.get("region")), ("shop", "north"));

    let unsampled = format!("{:032x}", 8);
    post(node, "demo", ("unsampled", TEXT), Some(&format!("00-{unsampled}-{CALLER}-00"))).await;
    let header = outside.traceparent("unsampled").await;
    assert!(header.contains(&unsampled) && header.ends_with("-00"), "{header}");

    let other = format!("{:032x}", 0xab);
    let headers = [
        (format!("01-{other}-{CALLER}-03-later"), true),
        (format!("00-{other}-{CALLER}-01-later"), false),
        (format!("ff-{other}-{CALLER}-01"), false),
        (format!("00-{}-{CALLER}-01", other.to_uppercase()), false),
        (format!("00-{other}-{:016x}-01", 0), false),
        (format!("00-{other}-+{}-01", &CALLER[1..]), false),
        (format!("00-{:032x}-{CALLER}-01", 0), false),
        (String::new(), false),
    ];
    for (number, (header, is_valid)) in headers.iter().enumerate() {
        let id = format!("header-{number}");
        post(node, "demo", (&id, TEXT), Some(header)).await;
        let trace = outside.enqueue(&id).await.trace;
        assert_eq!(trace == other, *is_valid, "{header}");
        assert!(outside.traceparent(&id).await.contains(&trace));
    }

    post(node, "demo", (&format!("{CHAT}/1"), TEXT), None).await;
    post(node, "demo", ("fails", TEXT), None).await;
    let enqueue = outside.enqueue("fails").await;
    for name in ["turn", "handler"] {
        outside.span(name, |span| span.trace == enqueue.trace && span.has_failed).await;
    }
    assert_eq!(line_with(|| node.printed(), "no stock").await["trace_id"], enqueue.trace);

    let (seen, log) = (outside.seen.lock(), node.printed());
    assert_eq!(seen.export_headers["authorization"], "Bearer collector-token");
    assert_eq!(seen.export_headers["content-type"], "application/x-protobuf");
    assert!(seen.spans.iter().all(|span| span.trace != unsampled));
    let ids: BTreeSet<_> = seen.spans.iter().map(|span| &span.id).collect();
    assert_eq!(ids.len(), seen.spans.len());
    assert!(!log.contains("different body"), "{log}");
    for output in [&String::from_utf8_lossy(&seen.exported).into_owned(), &log] {
        for private in [TEXT, CHAT, "collector-token", &cluster.secret] {
            assert!(!output.contains(private), "{private} is in {output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lg3_steps_posts_and_the_spans_of_a_rust_bot_are_traced() {
    let outside = Outside::start().await;
    let mut options = Options::nodes(1).program(example("configured"));
    options.args.push(format!("--otlp-endpoint={}/v1/traces", outside.url));
    set(&mut options, "OTEL_BSP_SCHEDULE_DELAY", "50");
    let cluster = Cluster::start(options).await;
    let node = &cluster.nodes[0];

    post(node, "webchat", ("span", "span"), None).await;
    let turn = outside.child(&outside.enqueue("span").await, "turn").await;
    let handler = outside.child(&turn, "handler").await;
    assert_eq!(outside.child(&handler, "bake").await.get("service.name"), "pizzeria");

    for id in ["ask", "answer"] {
        post(node, "webchat", (id, id), None).await;
        let turn = outside.child(&outside.enqueue(id).await, "turn").await;
        let step = outside.child(&turn, "step").await;
        assert_eq!(step.get("botmesh.flow"), "question");
        assert!(!step.has_failed);
    }
    post(node, "webchat", ("failing", "failing step"), None).await;
    let failed = outside.span("step", |span| span.has_failed).await;
    assert_eq!(failed.get("botmesh.flow"), "failing");

    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    client.post(format!("{}/alert", node.public_base())).body("hot").send().await.unwrap();
    outside.span("turn", |span| span.parent.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lg3_no_span_is_lost_at_the_debug_level() {
    let outside = Outside::start().await;
    let mut options = options(1, &outside);
    options.args.push("--log=debug".to_owned());
    let cluster = Cluster::start(options).await;
    for number in 0..20 {
        let id = format!("m{number}");
        post(&cluster.nodes[0], "demo", (&id, TEXT), None).await;
        let enqueue = outside.enqueue(&id).await;
        outside.span("webhook", |span| span.id == enqueue.parent).await;
        handled(&outside, &enqueue).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lg6_a_collector_that_hangs_stalls_neither_the_bot_nor_its_shutdown() {
    let outside = Outside::start().await;
    let mut options = options(1, &outside);
    set(&mut options, "OTEL_BSP_MAX_QUEUE_SIZE", "8");
    set(&mut options, "OTEL_EXPORTER_OTLP_TIMEOUT", "3600000");
    outside.seen.lock().collector_hangs = true;
    let mut cluster = Cluster::start(options).await;
    for number in 0..10 {
        post(&cluster.nodes[0], "demo", (&format!("m{number}"), TEXT), None).await;
    }
    outside.replies(10).await;
    let node = &mut cluster.nodes[0];
    node.signal(Signal::TERM);
    assert!(node.wait_ended(TIMEOUT).await.success());
    line_with(|| node.printed(), "did not accept the last spans").await;
    line_with(|| node.printed(), "the queue is full").await;

    // After an export has timed out, the node warns, and later exports succeed.
    node.env.push(("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT".to_owned(), "1000".to_owned()));
    node.env.push(("OTEL_BSP_MAX_QUEUE_SIZE".to_owned(), "100".to_owned()));
    cluster.restart(0).await;
    let node = &cluster.nodes[0];
    post(node, "demo", ("lost", TEXT), None).await;
    assert_eq!(line_with(|| node.printed(), "timed out after 1s").await["level"], "WARN");
    outside.seen.lock().collector_hangs = false;
    let until = Instant::now() + TIMEOUT;
    while outside.seen.lock().spans.is_empty() {
        assert!(Instant::now() < until, "no export succeeded");
        post(node, "demo", ("lost", TEXT), None).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lg7_a_node_runs_without_traces_if_a_variable_disables_them_or_is_invalid() {
    let outside = Outside::start().await;
    let cases = [
        ("OTEL_SDK_DISABLED", "TRUE", false),
        ("OTEL_TRACES_EXPORTER", "none", false),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "", false),
        ("OTEL_TRACES_EXPORTER", "console", true),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", true),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip", true),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "localhost:4318", true),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/dev/null", true),
    ];
    for (variable, value, is_error) in cases {
        let mut options = options(1, &outside);
        set(&mut options, variable, value);
        let cluster = Cluster::start(options).await;
        let (node, id) = (&cluster.nodes[0], format!("{variable}={value}"));
        post(node, "demo", (&id, TEXT), Some(&format!("00-{TRACE}-{CALLER}-01"))).await;
        assert_eq!(outside.traceparent(&id).await, "");
        let names_it = |line: &Value| line["message"].as_str().unwrap().contains(variable);
        assert_eq!(json_lines(&node.printed()).iter().any(names_it), is_error, "{id}");
    }
    assert!(outside.seen.lock().spans.is_empty());
}
