//! Decides whether a failed SMTP command concerns one email, the account or the connection.
//!
//! A 5xx response is not always final for the email. Servers also use 5xx for a rejected login and
//! for an exhausted daily quota, and the email can be sent once that has changed.

use std::time::Duration;

use lettre::transport::smtp::Error as SmtpError;

use crate::provider::SendError;

/// The delay after a temporary rejection.
const LATER: Duration = Duration::from_secs(30);
/// The delay after the daily quota is exhausted.
pub(super) const DAILY: Duration = Duration::from_secs(3_600);
/// The enhanced status codes of the daily quotas of Gmail (the first) and Exchange Online.
const QUOTA_CODES: [&str; 4] = ["5.4.5", "5.1.90", "5.7.232", "5.7.233"];
/// The words with which a `554 5.2.0` response blames the email and not the account.
const ABOUT_THE_EMAIL: [&str; 6] =
    ["spam", "virus", "invalidrecipient", "toobig", "sizeexceeded", "content"];

/// The progress of a send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The greeting and TLS.
    Hello,
    /// The login.
    Login,
    /// The sender's address.
    Sender,
    /// The recipient's address, and the request to send the text.
    Envelope,
    /// The server has received the text.
    Text,
}

pub(super) fn failed(error: &SmtpError, stage: Stage) -> SendError {
    let mut why = error.to_string();
    if let Some(cause) = std::error::Error::source(error) {
        why = format!("{why}: {cause}");
    }
    let lower = why.to_ascii_lowercase();
    let has = |code: &str| lower.split_whitespace().any(|word| word == code);
    let fix = |fix: &str| SendError::Misconfigured { why: format!("{why}; {fix}") };
    let bad_login = "the server rejected the login, so update the credentials or use OAuth2";
    let bad_sender = "the server does not allow this account to send from the bot's address";
    let is_text = stage == Stage::Text;
    if QUOTA_CODES.into_iter().any(has) || lower.contains("submissionquotaexceeded") {
        return SendError::RateLimited { retry_after: DAILY };
    }
    match error.status().map(u16::from) {
        // A full mailbox or an unknown domain can be temporary, and must not delay other emails.
        Some(450 | 452) => SendError::Transport { why },
        Some(400..500) => SendError::RateLimited { retry_after: LATER },
        Some(530 | 534 | 535 | 538) => fix(bad_login),
        Some(_) if stage == Stage::Login => fix(bad_login),
        Some(_) if stage == Stage::Hello => fix("check the SMTP server's address and access rules"),
        // 555 rejects a parameter, which depends on the recipient.
        Some(status) if stage == Stage::Sender && status != 555 => fix(bad_sender),
        Some(_) if has("5.7.60") || lower.contains("sendasdenied") => fix(bad_sender),
        // A recipient's full mailbox is 552, or is reported before the text.
        Some(554) if is_text && has("5.2.2") => fix("free up space in the bot's mailbox"),
        Some(554)
            if is_text
                && has("5.2.0")
                && !ABOUT_THE_EMAIL.iter().any(|word| lower.contains(word)) =>
        {
            fix("check whether the account has reached its daily sending limit")
        }
        Some(_) => SendError::Refused { why },
        None if is_text => SendError::OutcomeUnknown { why },
        // Gmail responds to an invalid token with a challenge, which the SMTP client cannot answer.
        None if error.is_client() && stage == Stage::Login => fix(bad_login),
        None if error.is_client() => {
            fix("check that the server supports the configured encryption")
        }
        None => SendError::Transport { why },
    }
}
