//! The addresses and ready-to-paste commands that `up` prints once its cluster is ready.

use super::frame::{Entry, Frame, Program};
use super::output::{program, quoted};
use super::secret;
use crate::config::{HostPort, Settings};
use crate::http::console;
use crate::http::console::pass::Access;
use crate::types::ChatAccess;

/// Returns the banner. `flags` are the flags of `up` that it forwards to its nodes.
pub(crate) fn banner(settings: &Settings, own: &Program, flags: &[String]) -> String {
    let Settings { nodes, dir, .. } = settings;
    let plural = if *nodes == 1 { "" } else { "s" };
    let mut lines = vec![format!(
        "{}: {nodes} node{plural} on this machine, data in {}",
        own.name,
        dir.display()
    )];
    let addresses = |i| Some((settings.public.nth(i)?.dialled_here(), settings.cluster.nth(i)?));
    let addresses: Vec<_> = (0..*nodes).filter_map(addresses).collect();
    let label = if settings.webchat == ChatAccess::Off { "public" } else { "chat" };
    for (number, (public, cluster)) in (1..).zip(&addresses) {
        lines.push(format!("  n{number}  {label} http://{public}/  cluster {cluster}"));
    }
    if let Some(handler) = &own.handler {
        let state =
            if handler.is_listening() { "" } else { " is not listening; messages wait for it" };
        lines.push(format!("  handler  {}{state}", handler.describe()));
    }
    if let Some((public, _)) = addresses.last() {
        lines.extend(curl_lines(settings, own, public));
    }
    let cluster = settings.cluster.dialled_here().to_string();
    let mut status = format!(
        "  status   {} status --cluster {} --dir {}",
        program(),
        quoted(&cluster),
        quoted(&dir.to_string_lossy())
    );
    for flag in
        flags.iter().filter(|flag| flag.starts_with("--config") || flag.starts_with("--tls"))
    {
        status += &format!(" {}", quoted(flag));
    }
    lines.push(status);
    if let Ok(secret) = secret::read(&secret::path(settings)) {
        lines.push(format!("  console  {}", console::link(&cluster, &secret, Access::Full)));
    }
    lines.push("  Ctrl-C stops all nodes and keeps their data".to_owned());
    lines.join("\n")
}

/// Returns the commands that send a message and read the replies, if that needs no credentials.
fn curl_lines(settings: &Settings, own: &Program, public: &HostPort) -> Vec<String> {
    let text = if own.entry == Entry::Binary && own.handler.is_none() { "order" } else { "hello" };
    let (send, replies) = match own.frame(settings.demo_webhook) {
        Frame::Demo => ("webhooks/demo", "webhooks/demo/replies"),
        Frame::Own if settings.webchat == ChatAccess::Open => {
            ("webhooks/webchat", "webchat/events")
        }
        Frame::Own => return Vec::new(),
    };
    let body = format!(r#"{{"id":"1","chat":"ann","text":"{text}"}}"#);
    let send = quoted(&format!("http://{public}/{send}"));
    vec![
        format!("  webhook  curl -H 'content-type: application/json' -d '{body}' {send}"),
        format!("  replies  curl -N 'http://{public}/{replies}?chat=ann'"),
    ]
}
