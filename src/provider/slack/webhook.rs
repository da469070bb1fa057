//! Receives events, interactions and slash commands over HTTP (guarantee SL1).

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::account::Slack;
use crate::provider::webhook::Signing;
use crate::provider::webhook::post::{self, ErrorBody, decode, unavailable};
use crate::provider::{
    BadItem, DeliverError, Link, Notice, Secret, Webhook, WebhookRequest, WebhookResponse,
};
use crate::store::Store;

pub(super) struct EventsApi {
    pub(super) slack: Slack,
    pub(super) secret: Secret,
}

#[async_trait]
impl Webhook for EventsApi {
    async fn handle(&self, request: WebhookRequest, link: &Link, _: &dyn Store) -> WebhookResponse {
        if request.method != "POST" || !request.path.trim_matches('/').is_empty() {
            let why = "route not found; Slack posts all requests to the webhook's root";
            return ErrorBody::new("not_found", why).at(404);
        }
        // Any body would be shown to the user as the response to a command.
        let accepted = WebhookResponse { status: 200, headers: Vec::new(), body: "".into() };
        // Slack does not sign the request with which it checks the certificate.
        if is_certificate_check(&request) {
            return accepted;
        }
        if !Signing::Slack.admits(&self.secret, &request, SystemTime::now()) {
            return self.reject_signature(&request, link);
        }
        let payload = match payload(&request) {
            Ok(payload) => payload,
            Err(response) => return response,
        };
        if payload["type"] == "url_verification" {
            return post::json(200, &json!({ "challenge": payload["challenge"] }));
        }
        match self.slack.commit(&payload, link).await {
            Ok(()) => accepted,
            Err(DeliverError::Unavailable { why, retry_after }) => unavailable(why, retry_after),
            Err(error) => unavailable(error.to_string(), Duration::from_secs(1)),
        }
    }
}

impl EventsApi {
    /// Reports only the first invalid signature, because anyone can send one.
    fn reject_signature(&self, request: &WebhookRequest, link: &Link) -> WebhookResponse {
        let why = "invalid signature; set `signing_secret` to the Signing Secret from the app's \
                   Basic Information page, and check this machine's clock";
        if request.headers.iter().any(|(name, _)| name == "x-slack-signature")
            && !self.slack.shared.has_reported_signature.swap(true, Ordering::Relaxed)
        {
            let item = BadItem { at: "request".to_owned(), why: why.to_owned() };
            link.notice(&self.slack.id, Notice::Bad(item));
        }
        ErrorBody::new("bad_signature", why).at(401)
    }
}

fn is_certificate_check(request: &WebhookRequest) -> bool {
    let mut first_fields = request.body.split(|byte| *byte == b'&').take(2);
    is_form(request) && first_fields.any(|field| field == b"ssl_check=1")
}

fn is_form(request: &WebhookRequest) -> bool {
    request.headers.iter().any(|(name, value)| {
        name == "content-type" && value.starts_with("application/x-www-form-urlencoded")
    })
}

/// An event is JSON, a command is a form, and an interaction is a form with JSON in `payload`.
fn payload(request: &WebhookRequest) -> Result<Value, WebhookResponse> {
    if !is_form(request) {
        return decode(&request.body);
    }
    let decoded =
        |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let body = String::from_utf8_lossy(&request.body);
    let fields = body.split('&').filter_map(|field| field.split_once('='));
    let form: Value = fields.map(|(name, value)| (decoded(name), decoded(value))).collect();
    match form["payload"].as_str() {
        Some(json) => decode(json.as_bytes()),
        None => Ok(form),
    }
}
