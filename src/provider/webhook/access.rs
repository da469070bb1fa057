//! Decides who may post to a generic webhook and who may read its reply list.
//!
//! A `GET` has no body to sign, so a signature alone leaves the list open. [`ChatAccess::Signed`] closes it: the
//! request then signs its own path and query. That text is never valid JSON, so the signature of a message cannot
//! open the list, nor the reverse.

use std::time::SystemTime;

use super::WebhookProvider;
use super::post::ErrorBody;
use crate::provider::{WebhookRequest, WebhookResponse, require_secret};
use crate::types::ChatAccess;

impl WebhookProvider {
    /// Sets who may read the reply list, `GET replies?chat=C`.
    ///
    /// - [`ChatAccess::Open`] (the default) requires the [token](Self::token) if there is one. Without a token, anyone
    ///   can read any chat's replies, even if messages must be signed.
    /// - [`ChatAccess::Signed`] requires the token, or the headers that [sign](Self::signed_as) the text
    ///   `replies?QUERY` as if it were the body.
    /// - [`ChatAccess::Off`] responds with 404.
    #[must_use]
    pub fn reply_list(mut self, access: ChatAccess) -> Self {
        self.reply_list = access;
        self
    }

    /// Checks a request's credentials, before any of it is parsed. The error is the response to send.
    pub(super) fn authorize(&self, request: &WebhookRequest) -> Result<(), WebhookResponse> {
        let is_list = request.method == "GET" && request.path.trim_matches('/') == "replies";
        let (is_allowed, message) = match self.reply_list {
            ChatAccess::Off if is_list => {
                return Err(ErrorBody::new("not_found", "the reply list is turned off").at(404));
            }
            ChatAccess::Signed if is_list => {
                let body = format!("replies?{}", request.query).into();
                let signed = WebhookRequest { body, ..request.clone() };
                let message = "missing or invalid credentials: send the webhook's token, or sign the text \
                               `replies?QUERY` like a message body";
                (self.has_token(request) || self.has_signature(&signed), message)
            }
            _ if self.signed.is_some() && request.method != "GET" => {
                (self.has_signature(request), "missing or invalid signature")
            }
            _ => (self.token.is_none() || self.has_token(request), "missing or invalid token"),
        };
        if is_allowed { Ok(()) } else { Err(ErrorBody::new("bad_signature", message).at(401)) }
    }

    fn has_token(&self, request: &WebhookRequest) -> bool {
        self.token.as_ref().zip(request.bearer()).is_some_and(|(token, sent)| token.is(sent))
    }

    fn has_signature(&self, request: &WebhookRequest) -> bool {
        let signed = self.signed.as_ref();
        signed.is_some_and(|(signing, secret)| signing.admits(secret, request, SystemTime::now()))
    }

    /// Describes what anyone can do without credentials, and how to prevent it.
    pub(super) fn open_access(&self) -> Option<String> {
        let id = &self.id;
        match (&self.token, &self.signed) {
            (None, None) => Some(format!(
                "/webhooks/{id} is open: anyone can post to it as any chat; give it a `token` or a `secret`"
            )),
            (None, Some(_)) if self.reply_list == ChatAccess::Open => Some(format!(
                "/webhooks/{id}/replies is open: messages are signed, but anyone can read any chat's replies; \
                 set webhook_replies = \"signed\" or \"off\" (in code: reply_list), or give it a `token`"
            )),
            _ => None,
        }
    }

    /// Rejects empty secrets, and a signed reply list that no request could open.
    pub(super) fn validate_access(&self) -> Result<(), String> {
        let signing = self.signed.as_ref().map(|(_, secret)| secret);
        let secrets = [
            ("secret", signing),
            ("token", self.token.as_ref()),
            ("reply_secret", self.reply_secret.as_ref()),
        ];
        for (name, secret) in secrets {
            secret.map_or(Ok(()), |secret| require_secret(name, &secret.text()))?;
        }
        if self.reply_list == ChatAccess::Signed && signing.is_none() && self.token.is_none() {
            return Err("a signed reply list requires a `secret` or a `token`".to_owned());
        }
        Ok(())
    }
}
