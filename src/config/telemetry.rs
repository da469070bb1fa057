//! The settings for logs and traces. They are not fields of `Settings`, which programs construct by listing its fields.

use super::{Error, Layers};

/// The path at which an OTLP/HTTP collector receives traces.
const TRACES_PATH: &str = "/v1/traces";

/// Returns whether `log_format` is `json`.
pub(crate) fn logs_json(layers: &Layers) -> Result<bool, Error> {
    let is_json = layers.read("log_format", |text| match text {
        "text" => Ok(false),
        "json" => Ok(true),
        _ => Err("use text or json".to_owned()),
    })?;
    Ok(is_json.unwrap_or(false))
}

/// Returns the URL to which `otlp_endpoint` sends traces.
pub(crate) fn otlp_endpoint(layers: &Layers) -> Result<Option<String>, Error> {
    layers.read("otlp_endpoint", |text| collector_url(text, true))
}

/// Parses a collector's URL. A base URL gets the path for traces, unless it already ends with that path.
pub(crate) fn collector_url(text: &str, is_base: bool) -> Result<String, String> {
    if !cfg!(feature = "otlp") {
        return Err(
            "this program cannot export traces; build it with Botmesh's `otlp` feature".into()
        );
    }
    let url = reqwest::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.ok_or("use an OTLP/HTTP URL such as http://127.0.0.1:4318")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("move the credentials from the URL to OTEL_EXPORTER_OTLP_HEADERS".into());
    }
    if is_base {
        let base = url.path().trim_end_matches('/');
        let path = format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base));
        url.set_path(&path);
    }
    Ok(url.into())
}
