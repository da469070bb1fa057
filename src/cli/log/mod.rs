//! Sets up the process's log, which goes to stderr, and its export of traces.

mod format;
mod limit;
#[cfg(feature = "otlp")]
mod otlp;
#[cfg(feature = "otlp")]
mod otlp_client;

/// Without the feature, [`config::collector_url`] rejects every collector.
#[cfg(not(feature = "otlp"))]
mod otlp {
    use tracing_subscriber::layer::Identity;

    pub(crate) struct Export;

    impl Export {
        pub(super) fn new(
            _url: &str,
            _program: &super::Program,
            _node: &str,
        ) -> Result<Self, String> {
            Ok(Self)
        }
        pub(super) fn layer(&self) -> Identity {
            Identity::new()
        }
        pub(super) fn enable(&self) {}
    }
}

use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use super::failure::Failure;
use super::frame::Program;
use crate::config::{self, Layers, Settings};
use crate::json_log;
use crate::redact::redact;
use otlp::Export;

/// The environment variable of the `log_format` setting.
pub(crate) const FORMAT_VARIABLE: &str = "BOTMESH_LOG_FORMAT";

/// Selects the log's format before the settings are read, so that an error in them is logged in that format too.
pub(crate) fn guess_format(flag: Option<&str>) {
    json_log::set_on(flag.or(variable(FORMAT_VARIABLE).as_deref()) == Some("json"));
}

/// Returns whether a command that starts a bot has the flag `--log-format json`.
pub(crate) fn has_json_flag(command: &[String]) -> bool {
    let own = command.split(|word| word == "--").next().unwrap_or_default();
    own.iter().any(|word| word == "--log-format=json")
        || own.windows(2).any(|pair| pair == ["--log-format", "json"])
}

/// Installs the subscriber, unless the program has installed its own. `node` is the program if this process is a node.
///
/// Dropping the result exports the remaining spans.
pub(crate) fn start(
    settings: &Settings,
    layers: &Layers,
    node: Option<&Program>,
) -> Result<Option<Export>, Failure> {
    if json_log::is_on() {
        std::panic::set_hook(Box::new(format::log_panic));
    }
    let endpoint = config::otlp_endpoint(layers)?;
    let Some(program) = node else {
        install(&settings.log, None);
        return Ok(None);
    };
    let name = settings.name.clone().unwrap_or_else(|| crate::platform::current().host_name());
    json_log::set_node(&name);
    let has_setting = endpoint.is_some();
    let export = collector(endpoint).and_then(|url| {
        url.map(|url| Export::new(&url, program, &name).map(|export| (export, url))).transpose()
    });
    let ready = export.as_ref().ok().and_then(Option::as_ref);
    if !install(&settings.log, ready.map(|(export, _)| export)) {
        if has_setting {
            tracing::warn!("ignoring `otlp_endpoint`, because this program has its own subscriber");
        }
        return Ok(None);
    }
    match export {
        Ok(None) => Ok(None),
        Ok(Some((export, url))) => {
            export.enable();
            tracing::info!(collector = %redact(&url), "exporting traces");
            Ok(Some(export))
        }
        // Platforms set the variables for all of their processes, so these must not stop a node.
        Err(why) => {
            tracing::error!("traces are not exported: {why}");
            Ok(None)
        }
    }
}

/// Returns `false` if there already is a subscriber.
fn install(log: &str, export: Option<&Export>) -> bool {
    let mut filter = EnvFilter::try_new(log).unwrap_or_default();
    // At trace they log whole frames, and a bot's token is in one of those.
    for capped in ["tungstenite=info", "tokio_tungstenite=info"] {
        filter = filter.add_directive(capped.parse().expect("a target and a level"));
    }
    let is_default = config::find("log").is_some_and(|key| key.default == log);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| limit::Truncating(std::io::stderr()))
        .with_ansi(false)
        .event_format(format::Lines::new(is_default || !log.contains("openraft")));
    let registry = tracing_subscriber::registry();
    match export {
        // The log level must not affect the traces.
        Some(export) => registry.with(lines.with_filter(filter)).with(export.layer()).try_init(),
        None => registry.with(lines).with(filter).try_init(),
    }
    .is_ok()
}

/// Returns the URL for traces, from the setting or from the standard variables.
fn collector(setting: Option<String>) -> Result<Option<String>, String> {
    let is = |name, value| variable(name).is_some_and(|found| found.eq_ignore_ascii_case(value));
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return Ok(None);
    }
    if setting.is_some() {
        return Ok(setting);
    }
    let Some((name, text)) = exporter_variable("ENDPOINT") else { return Ok(None) };
    let url = config::collector_url(&text, !name.contains("TRACES"))
        .map_err(|why| format!("{name} is {:?}: {why}", redact(&text)))?;
    let exporters = variable("OTEL_TRACES_EXPORTER");
    if let Some(list) = exporters.filter(|list| !list.split(',').any(|one| one.trim() == "otlp")) {
        return Err(format!("OTEL_TRACES_EXPORTER is {list:?}: use otlp or none"));
    }
    match exporter_variable("PROTOCOL") {
        Some((name, protocol)) if protocol != "http/protobuf" => Err(format!(
            "{name} is {protocol:?}: use http/protobuf and the collector's HTTP port, usually 4318"
        )),
        _ => Ok(Some(url)),
    }
}

/// Returns the name and value of an option of the OTLP exporter. The variable for traces overrides the general one.
fn exporter_variable(option: &str) -> Option<(String, String)> {
    let names = ["TRACES_", ""].map(|signal| format!("OTEL_EXPORTER_OTLP_{signal}{option}"));
    names.into_iter().find_map(|name| variable(&name).map(|value| (name, value)))
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}
