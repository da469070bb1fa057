//! The fake's Web API, file host and response URLs.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{
    APP_TOKEN, BOT, Call, Fault, Posted, StoredFile, TEAM, TOKEN, Workspace, blocks, split,
};

type Outcome<T = Value> = Result<T, &'static str>;

pub(super) fn router(workspace: Arc<Mutex<Workspace>>) -> Router {
    Router::new().fallback(handle).layer(DefaultBodyLimit::disable()).with_state(workspace)
}

async fn handle(
    State(workspace): State<Arc<Mutex<Workspace>>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let token = header("authorization").trim_start_matches("Bearer ");
    let (area, name) = uri.path()[1..].split_once('/').unwrap_or_default();
    let mut workspace = workspace.lock();
    if area != "api" && !token.is_empty() {
        workspace.authorized_paths.push(uri.path().to_owned());
    }
    match area {
        "api" => {
            let is_json = header("content-type").starts_with("application/json");
            let arguments = if is_json {
                serde_json::from_slice(&body).unwrap()
            } else {
                let (query, form) =
                    (uri.query().unwrap_or_default(), String::from_utf8_lossy(&body));
                let url = reqwest::Url::parse(&format!("http://localhost?{query}&{form}")).unwrap();
                url.query_pairs()
                    .map(|(name, value)| (name.to_string(), value.to_string()))
                    .collect()
            };
            workspace.api(token, Call { method: name.to_owned(), arguments, is_json })
        }
        "upload" => {
            workspace.files.get_mut(name).unwrap().bytes = body.clone();
            format!("OK - {}", body.len()).into_response()
        }
        "files-pri" if token != TOKEN || workspace.serves_login_page => {
            axum::response::Html("<!DOCTYPE html><title>Sign in</title>").into_response()
        }
        "files-pri" => workspace.files[name].bytes.clone().into_response(),
        "commands" => workspace.respond(name, serde_json::from_slice(&body).unwrap()),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

fn scope(method: &str) -> &'static str {
    match method {
        "auth.test" => "",
        "apps.connections.open" => "connections:write",
        "files.info" => "files:read",
        "reactions.add" => "reactions:write",
        _ if method.starts_with("files.") => "files:write",
        _ => "chat:write",
    }
}

fn text<'a>(arguments: &'a Value, name: &str) -> Outcome<&'a str> {
    arguments[name].as_str().filter(|text| !text.is_empty()).ok_or("invalid_arguments")
}

/// Returns a structured argument, which a form contains as JSON text.
fn structured(arguments: &Value, name: &str) -> Value {
    let parsed = arguments[name].as_str().map(|json| serde_json::from_str(json).unwrap());
    parsed.unwrap_or_else(|| arguments[name].clone())
}

fn markdown(arguments: &Value) -> Outcome<String> {
    let chunks = arguments["chunks"].as_array().into_iter().flatten().map(|chunk| &chunk["text"]);
    let texts = [&arguments["markdown_text"]].into_iter().chain(chunks);
    let markdown: String = texts.filter_map(Value::as_str).collect();
    if markdown.chars().count() > 12_000 { Err("msg_too_long") } else { Ok(markdown) }
}

impl Workspace {
    fn api(&mut self, token: &str, call: Call) -> Response {
        self.calls.push(call.clone());
        let at = self.faults.iter().position(|(method, _)| *method == call.method);
        let outcome = match at.and_then(|at| self.faults.remove(at)).map(|(_, fault)| fault) {
            Some(Fault::Error(code)) => Err(code),
            Some(Fault::RateLimited(seconds)) => {
                let body = Json(json!({ "ok": false, "error": "ratelimited" }));
                let headers = [("retry-after", seconds.to_string())];
                return (StatusCode::TOO_MANY_REQUESTS, headers, body).into_response();
            }
            Some(Fault::LostResponse) => {
                self.call(token, &call).unwrap();
                return StatusCode::BAD_GATEWAY.into_response();
            }
            None => self.call(token, &call),
        };
        let mut body = outcome.clone().unwrap_or_else(|code| json!({ "error": code }));
        body["ok"] = outcome.is_ok().into();
        if outcome == Err("missing_scope") {
            body["needed"] = scope(&call.method).into();
        }
        Json(body).into_response()
    }

    fn call(&mut self, token: &str, call: &Call) -> Outcome {
        let (method, arguments) = (call.method.as_str(), &call.arguments);
        match (token, method == "apps.connections.open") {
            ("", _) => return Err("not_authed"),
            (TOKEN, true) | (APP_TOKEN, false) => return Err("not_allowed_token_type"),
            (TOKEN, _) if self.is_uninstalled => return Err("account_inactive"),
            (TOKEN | APP_TOKEN, _) => {}
            _ => return Err("invalid_auth"),
        }
        if self.missing_scopes.contains(scope(method)) {
            return Err("missing_scope");
        }
        if call.is_json && matches!(method, "files.info" | "files.getUploadURLExternal") {
            return Err("invalid_arguments");
        }
        blocks::check(&structured(arguments, "blocks"))?;
        self.notified.extend(blocks::mentions(arguments));
        match method {
            "auth.test" => Ok(json!({ "user_id": BOT, "bot_id": "B1", "team_id": TEAM })),
            "apps.connections.open" => Ok(json!({ "url": self.socket_url })),
            "agents.sessions.setStatus" => {
                let place =
                    format!("{}/{}", text(arguments, "channel_id")?, text(arguments, "thread_ts")?);
                self.statuses.insert(place, text(arguments, "status")?.to_owned());
                Ok(json!({}))
            }
            "reactions.add" => {
                let (ts, name) = (text(arguments, "timestamp")?, text(arguments, "name")?);
                let reaction = (ts.to_owned(), name.to_owned());
                if !name.is_ascii() || name.starts_with(':') {
                    return Err("invalid_name");
                } else if self.reactions.contains(&reaction) {
                    return Err("already_reacted");
                }
                self.reactions.push(reaction);
                Ok(json!({}))
            }
            _ if method.starts_with("files.") => self.files(method, arguments),
            "chat.postMessage" | "chat.startStream" => self.create(method, arguments),
            _ => self.change(method, arguments),
        }
    }

    fn draft(&mut self, channel: &str, arguments: &Value) -> Outcome<Posted> {
        if self.foreign_channels.contains(channel) {
            return Err("not_in_channel");
        }
        // A message to a user goes to their direct message channel.
        let channel = channel.strip_prefix('U').map_or(channel.to_owned(), |n| format!("D{n}"));
        let place =
            text(arguments, "thread_ts").map_or(channel.clone(), |ts| format!("{channel}/{ts}"));
        Ok(Posted { place, ts: self.next_ts(), body: arguments.clone(), ..Posted::default() })
    }

    /// Shows a message. The app receives an event for its own message too.
    fn show(&mut self, posted: Posted) {
        let (channel, thread) = split(&posted.place);
        let mut event = json!({
            "type": "message", "channel": channel, "thread_ts": thread, "user": BOT, "ts": posted.ts,
            "text": posted.text(),
        });
        // The message of an uploaded file can lack the bot's id.
        if posted.file.is_none() {
            event["bot_id"] = "B1".into();
        }
        self.emit(event);
        self.messages.push(posted);
    }

    fn create(&mut self, method: &str, arguments: &Value) -> Outcome {
        let mut posted = self.draft(text(arguments, "channel")?, arguments)?;
        if method == "chat.startStream" {
            text(arguments, "thread_ts")?;
            if !posted.place.starts_with('D') {
                text(arguments, "recipient_user_id").map_err(|_| "missing_recipient_user_id")?;
                text(arguments, "recipient_team_id").map_err(|_| "missing_recipient_team_id")?;
            }
            (posted.streamed, posted.is_streaming) = (Some(markdown(arguments)?), true);
        } else if text(arguments, "text").is_err() && arguments["blocks"].get(0).is_none() {
            return Err("no_text");
        }
        let created = json!({ "channel": split(&posted.place).0, "ts": posted.ts });
        self.show(posted);
        Ok(created)
    }

    fn change(&mut self, method: &str, arguments: &Value) -> Outcome {
        let (channel, ts) = (text(arguments, "channel")?, text(arguments, "ts")?);
        let is_meant = |posted: &Posted| posted.ts == ts && split(&posted.place).0 == channel;
        let at = self.messages.iter().position(is_meant).ok_or("message_not_found")?;
        let posted = &mut self.messages[at];
        match method {
            "chat.appendStream" | "chat.stopStream" if !posted.is_streaming => {
                return Err("message_not_in_streaming_state");
            }
            "chat.appendStream" | "chat.stopStream" => {
                let whole = posted.text() + &markdown(arguments)?;
                posted.streamed = Some(markdown(&json!({ "markdown_text": whole }))?);
                if method == "chat.stopStream" {
                    posted.is_streaming = false;
                    let status = text(arguments, "session_status").unwrap_or("active");
                    self.statuses.insert(posted.place.clone(), status.to_owned());
                }
            }
            "chat.update" | "chat.delete" if posted.is_streaming => {
                return Err("streaming_state_conflict");
            }
            "chat.update" if text(arguments, "text").is_ok_and(|text| text.len() > 4_000) => {
                return Err("msg_too_long");
            }
            "chat.update" => (posted.body, posted.streamed) = (arguments.clone(), None),
            "chat.delete" => drop(self.messages.remove(at)),
            _ => return Err("unknown_method"),
        }
        let subtype = if method == "chat.delete" { "message_deleted" } else { "message_changed" };
        let (event_ts, message) =
            (self.next_ts(), json!({ "user": BOT, "bot_id": "B1", "ts": ts }));
        self.emit(json!({
            "type": "message", "subtype": subtype, "hidden": true, "channel": channel, "ts": event_ts,
            "message": message,
        }));
        Ok(json!({ "channel": channel, "ts": ts }))
    }

    fn files(&mut self, method: &str, arguments: &Value) -> Outcome {
        if method == "files.getUploadURLExternal" {
            text(arguments, "length")?;
            let (id, name) =
                (format!("F{}", self.next_ts().replace('.', "")), text(arguments, "filename")?);
            self.files.insert(id.clone(), StoredFile { name: name.into(), ..Default::default() });
            return Ok(
                json!({ "file_id": id, "upload_url": format!("{}/upload/{id}", self.origin) }),
            );
        }
        if method == "files.completeUploadExternal" {
            let id = text(&structured(arguments, "files")[0], "id")?.to_owned();
            let channel = text(arguments, "channel_id").ok().filter(|id| !id.starts_with('U'));
            let channel = channel.map_or_else(|| text(arguments, "channels"), Ok)?;
            let mut posted = self.draft(channel, arguments)?;
            posted.body = json!({ "text": arguments["initial_comment"], "blocks": structured(arguments, "blocks") });
            posted.file = Some(id.clone());
            let file = self.files.get_mut(&id).filter(|file| !file.bytes.is_empty());
            // The message appears only after Slack has scanned the file.
            file.ok_or("file_not_found")?.sharing = Some((posted, 1));
            return Ok(json!({ "files": [{ "id": id }] }));
        }
        let id = text(arguments, "file")?;
        let file = self.files.get_mut(id).ok_or("file_not_found")?;
        if method == "files.delete" {
            self.files.remove(id);
            return Ok(json!({}));
        }
        match file.sharing.take() {
            Some((posted, 0)) => self.show(posted),
            pending => file.sharing = pending.map(|(posted, calls)| (posted, calls - 1)),
        }
        Ok(json!({ "file": self.describe_file(id) }))
    }

    pub(super) fn describe_file(&self, id: &str) -> Value {
        let file = &self.files[id];
        let url = file.external_url.clone().unwrap_or(format!("{}/files-pri/{id}", self.origin));
        let mut described = json!({
            "id": id, "name": file.name, "mimetype": file.mime, "size": file.bytes.len(),
            "url_private": url, "is_external": file.external_url.is_some(), "shares": {},
        });
        for posted in self.messages.iter().filter(|posted| posted.file.as_deref() == Some(id)) {
            described["shares"]["private"][split(&posted.place).0] = json!([{ "ts": posted.ts }]);
        }
        described
    }

    fn respond(&mut self, id: &str, body: Value) -> Response {
        let Some((channel, uses @ 1..)) = self.responses.get_mut(id) else {
            return (StatusCode::NOT_FOUND, "used_url").into_response();
        };
        *uses -= 1;
        let (place, ts) = (channel.clone(), self.next_ts());
        self.notified.extend(blocks::mentions(&body));
        self.messages.push(Posted { place, ts, body, ..Posted::default() });
        "ok".into_response()
    }
}
