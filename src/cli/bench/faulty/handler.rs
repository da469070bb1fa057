//! An echo handler that fails on demand. A control file names its fault, so the fault outlasts a restart.

use std::fs;
use std::path::Path;

use axum::body::Bytes;
use axum::routing::post;
use axum::{Json, Router};
use rustix::process::Pid;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::cli::failure::Failure;
use crate::cli::handler::process::LISTEN_VARIABLE;
use crate::http::listen;
use crate::permissions;

pub(super) const HEALTHY: &str = "";
pub(super) const EXITS_AT_STARTUP: &str = "startup";
pub(super) const EXITS_ON_EACH_TURN: &str = "turn";

/// Sets the fault of the handler that reads `control`.
pub(super) fn set(control: &Path, fault: &str) -> Result<(), Failure> {
    permissions::write(control, fault)
        .map_err(|error| Failure::Other(format!("cannot write {}: {error}", control.display())))
}

/// Returns the pid of the latest handler that has started with `control`.
pub(super) fn pid(control: &Path) -> Result<Pid, Failure> {
    let file = control.with_extension("pid");
    let pid = fs::read_to_string(&file).ok().and_then(|text| Pid::from_raw(text.parse().ok()?));
    pid.ok_or_else(|| Failure::Other(format!("{} does not contain a pid", file.display())))
}

fn exit_if(control: &Path, fault: &str) {
    if fs::read_to_string(control).is_ok_and(|text| text == fault) {
        std::process::exit(1);
    }
}

/// Serves the handler. Like the SDKs, it has a manifest.
pub(crate) async fn serve(control: &Path) -> Result<String, Failure> {
    exit_if(control, EXITS_AT_STARTUP);
    let fault = |error| Failure::Other(format!("cannot serve the benchmark's handler: {error}"));
    let pid = std::process::id().to_string();
    permissions::write(&control.with_extension("pid"), pid.as_str()).map_err(fault)?;
    let address = std::env::var(LISTEN_VARIABLE).unwrap_or_default();
    let listener = tokio::net::TcpListener::bind(address).await.map_err(fault)?;
    let control = control.to_owned();
    let echo = move |body: Bytes| async move {
        exit_if(&control, EXITS_ON_EACH_TURN);
        let turn: Value = serde_json::from_slice(&body).unwrap_or_default();
        Json(json!({ "say": turn["messages"][0]["text"] }))
    };
    let manifest = async || Json(json!({ "botmesh": 1 }));
    let (app, never) =
        (Router::new().route("/", post(echo).get(manifest)), CancellationToken::new());
    listen::serve(listener, app, listen::Limits::default(), never).await.map_err(fault)?;
    Ok(String::new())
}
