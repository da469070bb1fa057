//! Metrics in the Prometheus text format.
//!
//! There is no global registry. Each scrape collects the current values of the state machine, the
//! node, the bot and the request counters in a [`Text`], which encodes them with `prometheus-client`.

mod text;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use parking_lot::Mutex;

use crate::bot::{Bot, ReplyBacklog};

pub use text::Text;

/// The content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = prometheus_client::encoding::prometheus_text::CONTENT_TYPE;

/// Writes the bot's metrics.
pub fn write_bot(text: &mut Text, bot: &Bot) {
    let mut family = "";
    for figure in bot.figures() {
        let name = format!("botmesh_{}_total", figure.name);
        if figure.name != family {
            family = figure.name;
            text.family(&name, "counter", figure.help);
        }
        let label = figure.label.as_ref().map(|(key, value)| (*key, value.as_str()));
        text.line(&name, label.as_slice(), figure.value as f64);
    }
    if let Some(stats) = bot.takeover_stats() {
        let help = "Times that another replica took over from this one";
        text.counter("botmesh_taken_over_total", help, stats.taken_over);
        let help = "Takeovers from this replica although it was only briefly unresponsive";
        text.counter("botmesh_wrong_suspicions_total", help, stats.wrong_suspicions);
        let help = "Times that this replica paused because its permit had lapsed";
        text.counter("botmesh_takeover_pauses_total", help, stats.pauses);
        let name = "botmesh_takeover_wait_seconds";
        let help =
            "How long this replica may be unresponsive before a takeover; 0 if not in effect";
        text.family(name, "gauge", help);
        text.line(name, &[], stats.wait.unwrap_or_default().as_secs_f64());
    }
    let backlog = bot.reply_backlog();
    let mut gauge = |name, help, value: fn(&ReplyBacklog) -> u64| {
        text.family(name, "gauge", help);
        for one in &backlog {
            text.line(name, &[("provider", one.provider.as_str())], value(one) as f64);
        }
    };
    gauge("botmesh_replies_unsent", "Replies that this replica has yet to send", |one| one.unsent);
    gauge("botmesh_replies_failing", "Replies that failed and are being retried", |one| {
        one.failing
    });
    let help = "How long the oldest unsent reply has been waiting on this replica";
    gauge("botmesh_oldest_unsent_reply_seconds", help, |one| one.oldest.as_secs());
    work::write(text, bot);
}

/// Writes whether a node's handler and providers work.
pub(crate) fn write_health(text: &mut Text, bot: &Bot, health: &crate::bot::ReplicaHealth) {
    let help = "1 if this node's handler works, otherwise 0";
    text.gauge("botmesh_handler_working", help, u64::from(health.handler.is_none()));
    let name = "botmesh_provider_working";
    text.family(
        name,
        "gauge",
        "0 if this node cannot reach or log in to the platform, otherwise 1",
    );
    for id in bot.handle().services.providers.keys() {
        let is_working = !health.providers.contains_key(id);
        text.line(name, &[("provider", id.as_str())], f64::from(is_working));
    }
    let help = "Services that this node's handler has reported as down";
    text.gauge("botmesh_services_down", help, health.services.len() as u64);
}

/// Counts requests by route, method and status. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    // A mutex: the table has a few dozen rows (routes are templates, not paths), and is held for
    // one addition.
    table: Arc<Mutex<BTreeMap<String, BTreeMap<Answered, Tally>>>>,
}

/// Method and status.
type Answered = (&'static str, u16);

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH"];

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    count: u64,
    seconds: f64,
}

impl Requests {
    /// Adds one answer.
    fn add(&self, route: &str, method: &'static str, status: u16, seconds: f64) {
        let mut table = self.table.lock();
        let answers = match table.get_mut(route) {
            Some(answers) => answers,
            None => table.entry(route.to_owned()).or_default(),
        };
        let tally = answers.entry((method, status)).or_default();
        tally.count += 1;
        tally.seconds += seconds;
    }

    /// Has a request answered, and counts that. See [`count`].
    pub(super) async fn counted<F: Future<Output = Response>>(
        &self,
        request: Request,
        answer: impl FnOnce(Request) -> F,
    ) -> Response {
        let route = request.extensions().get::<MatchedPath>().cloned();
        let method = METHODS.into_iter().find(|usual| request.method() == *usual);
        let begin = Instant::now();
        let response = answer(request).await;
        let route = route.as_ref().map_or("none", MatchedPath::as_str);
        let seconds = begin.elapsed().as_secs_f64();
        self.add(route, method.unwrap_or("other"), response.status().as_u16(), seconds);
        response
    }

    /// Writes the request count and duration metrics.
    pub fn write(&self, text: &mut Text) {
        let table = self.table.lock().clone();
        let rows =
            table.iter().flat_map(|(route, answers)| answers.iter().map(move |one| (route, one)));
        text.family("botmesh_http_requests_total", "counter", "HTTP responses by route and status");
        for (route, ((method, status), row)) in rows.clone() {
            let status = status.to_string();
            let labels = [("route", route.as_str()), ("method", *method), ("status", &*status)];
            text.line("botmesh_http_requests_total", &labels, row.count as f64);
        }
        let seconds = "botmesh_http_request_seconds_total";
        text.family(
            seconds,
            "counter",
            "Total time from request headers to response, including long polls",
        );
        for (route, ((method, status), row)) in rows.clone() {
            let status = status.to_string();
            let labels = [("route", route.as_str()), ("method", *method), ("status", &*status)];
            text.line(seconds, &labels, row.seconds);
        }
    }
}

/// Counts a request. Use this function as axum middleware.
///
/// Unusual methods share one label value, as do unmatched paths, so clients cannot create unlimited
/// time series.
pub async fn count(State(requests): State<Requests>, request: Request, next: Next) -> Response {
    requests.counted(request, |request| next.run(request)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k7_the_text_is_what_prometheus_reads() {
        let mut text = Text::default();
        text.gauge("botmesh_term", "The Raft term", 7);
        text.family("x", "counter", "An x");
        text.line("x", &[("a", "q\"uo\\te\n"), ("b", "2")], 1.5);
        let expected = "# HELP botmesh_term The Raft term\n# TYPE botmesh_term gauge\n\
                        botmesh_term 7\n# HELP x An x\n# TYPE x counter\n\
                        x{a=\"q\\\"uo\\\\te\\n\",b=\"2\"} 1.5\n";
        assert_eq!(text.finish(), expected);
    }

    #[test]
    fn k7_answers_are_counted_by_route_and_status() {
        let requests = Requests::default();
        requests.add("/v1/{prefix}/turns", "POST", 200, 0.5);
        requests.add("/v1/{prefix}/turns", "POST", 200, 0.25);
        let mut text = Text::default();
        requests.write(&mut text);
        let text = text.finish();
        let labels = "{route=\"/v1/{prefix}/turns\",method=\"POST\",status=\"200\"}";
        assert!(text.contains(&format!("botmesh_http_requests_total{labels} 2\n")), "{text}");
        assert!(text.contains(&format!("botmesh_http_request_seconds_total{labels} 0.75\n")));
    }
}
