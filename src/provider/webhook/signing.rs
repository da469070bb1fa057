//! How a request shows who sent it.
//!
//! Most services sign with HMAC-SHA256 and a shared secret, and no two put it the same way. Those that sign the
//! time as well are held to it: what somebody recorded is worth nothing some minutes later.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::provider::WebhookRequest;
use crate::provider::signature::{Secret, unhex};

/// How far the time of a signature may be from this clock: what Slack, Stripe and Standard Webhooks advise.
const SKEW_MAX: Duration = Duration::from_secs(300);

/// The scheme that a sender uses to sign webhook requests.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signing {
    /// The named header contains the body's HMAC-SHA256 in hexadecimal, with or without a `sha256=`
    /// prefix. Used by GitHub (`X-Hub-Signature-256`) and many others.
    Hex(String),
    /// The named header contains the body's HMAC-SHA256 in base64. Used by Shopify
    /// (`X-Shopify-Hmac-Sha256`) and LINE (`X-Line-Signature`).
    Base64(String),
    /// The named header contains the secret itself, as with GitLab (`X-Gitlab-Token`). See
    /// [`Signing::token`].
    Shown(String),
    /// Slack's request signing. The webhook also responds to Slack's URL verification challenge.
    Slack,
    /// Stripe's webhook signing.
    Stripe,
    /// The [Standard Webhooks](https://www.standardwebhooks.com) scheme. Pass a secret that starts
    /// with `whsec_` unchanged.
    StandardWebhooks,
}

impl Signing {
    /// Expects the secret itself, instead of a signature, in the given header. GitLab does this
    /// with `X-Gitlab-Token`.
    pub fn token(header: impl Into<String>) -> Self {
        Self::Shown(header.into())
    }

    /// As it is written in a configuration file: a name, or a kind and its header (`base64 X-Line-Signature`).
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (kind, header) =
            text.trim().split_once(char::is_whitespace).unwrap_or((text.trim(), ""));
        let header = || Some(header.trim().to_owned()).filter(|header| !header.is_empty());
        match kind.to_ascii_lowercase().as_str() {
            "slack" => Some(Self::Slack),
            "stripe" => Some(Self::Stripe),
            "standard-webhooks" => Some(Self::StandardWebhooks),
            "github" => Some(Self::Hex("X-Hub-Signature-256".to_owned())),
            "hex" => header().map(Self::Hex),
            "base64" => header().map(Self::Base64),
            "token" | "shown" => header().map(Self::Shown),
            _ => None,
        }
    }

    /// The secret as it is calculated with.
    pub(crate) fn key(&self, secret: Secret) -> Secret {
        match self {
            Self::StandardWebhooks => standard_key(secret),
            _ => secret,
        }
    }

    /// Whether a request comes from who has the secret. Asked before anything of it is parsed.
    pub(crate) fn admits(
        &self,
        secret: &Secret,
        request: &WebhookRequest,
        now: SystemTime,
    ) -> bool {
        let header = |wanted: &str| {
            let mut found = request.headers.iter();
            found.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
        };
        let body = &*request.body;
        let signed = |parts: &[&[u8]], given: Option<Vec<u8>>| {
            given.is_some_and(|given| secret.made(parts, &given))
        };
        match self {
            Self::Hex(name) => header(name).is_some_and(|given| secret.signed(body, given)),
            Self::Base64(name) => {
                signed(&[body], header(name).and_then(|given| BASE64.decode(given).ok()))
            }
            Self::Shown(name) => header(name).is_some_and(|given| secret.is(given)),
            Self::Slack => {
                let time = header("x-slack-request-timestamp").unwrap_or_default();
                let given = header("x-slack-signature").and_then(|given| given.strip_prefix("v0="));
                is_fresh(time, now)
                    && signed(&[b"v0:", time.as_bytes(), b":", body], given.and_then(unhex))
            }
            Self::Stripe => {
                let given = header("stripe-signature").unwrap_or_default();
                let fields = || given.split(',').filter_map(|field| field.trim().split_once('='));
                let time = fields().find(|field| field.0 == "t").map_or("", |field| field.1);
                is_fresh(time, now)
                    && fields()
                        .filter(|field| field.0 == "v1")
                        .any(|(_, given)| signed(&[time.as_bytes(), b".", body], unhex(given)))
            }
            Self::StandardWebhooks => {
                let either = |name: &str| {
                    header(&format!("webhook-{name}")).or_else(|| header(&format!("svix-{name}")))
                };
                let (id, time) = (either("id").unwrap_or_default(), either("timestamp"));
                let time = time.unwrap_or_default();
                let parts = [id.as_bytes(), b".", time.as_bytes(), b".", body];
                let given = either("signature").unwrap_or_default().split_whitespace();
                // A secret that is being changed signs beside its successor.
                is_fresh(time, now)
                    && given
                        .filter_map(|given| given.strip_prefix("v1,"))
                        .any(|given| signed(&parts, BASE64.decode(given).ok()))
            }
        }
    }
}

/// The headers that sign a reply by Standard Webhooks.
pub(crate) fn headers(
    secret: &Secret,
    id: &str,
    body: &[u8],
    now: SystemTime,
) -> [(&'static str, String); 3] {
    let time = seconds(now).to_string();
    let mac = secret.make(&[id.as_bytes(), b".", time.as_bytes(), b".", body]);
    let signature = format!("v1,{}", BASE64.encode(mac));
    [("webhook-id", id.to_owned()), ("webhook-timestamp", time), ("webhook-signature", signature)]
}

/// The key behind a secret of Standard Webhooks.
pub(crate) fn standard_key(secret: Secret) -> Secret {
    let coded = secret.text().strip_prefix("whsec_").and_then(|coded| BASE64.decode(coded).ok());
    coded.map_or(secret, Secret::new)
}

/// Whether a time, in seconds since the Unix epoch, is about now.
fn is_fresh(time: &str, now: SystemTime) -> bool {
    time.parse::<u64>().is_ok_and(|time| time.abs_diff(seconds(now)) <= SKEW_MAX.as_secs())
}

fn seconds(now: SystemTime) -> u64 {
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&str, &str)], body: &str) -> WebhookRequest {
        let headers = headers.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let (method, path, query) = ("POST".to_owned(), String::new(), String::new());
        WebhookRequest { method, path, query, headers, body: body.as_bytes().to_vec().into() }
    }

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn p5_the_known_answers_of_those_who_sign() {
        // Slack's and Standard Webhooks' own examples.
        let slack = "token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=\
            G8PSS9T3V&channel_name=foobar&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&\
            text=&response_url=https%3A%2F%2Fhooks.slack.com%2Fcommands%2FT1DC2JH3J%2F397700885554%2F\
            96rGlfmibIGlgcZRskXaIFfN&trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c";
        let slack_headers = [
            ("x-slack-request-timestamp", "1531420618"),
            (
                "x-slack-signature",
                "v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503",
            ),
        ];
        let standard_headers = [
            ("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek"),
            ("webhook-timestamp", "1614265330"),
            ("webhook-signature", "v1,AAAA v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="),
        ];
        let cases = [
            (Signing::Slack, "8f742231b10e8888abcd99yyyzzz85a5", &slack_headers[..], slack),
            (
                Signing::StandardWebhooks,
                "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
                &standard_headers[..],
                r#"{"test": 2432232314}"#,
            ),
        ];
        for (signing, secret, headers, body) in cases {
            let secret = signing.key(Secret::new(secret));
            let time = headers.iter().find(|(name, _)| name.ends_with("timestamp")).unwrap().1;
            let now = at(time.parse().unwrap());
            assert!(signing.admits(&secret, &request(headers, body), now), "{signing:?}");
            let other = format!("{body} ");
            assert!(!signing.admits(&secret, &request(headers, &other), now), "{signing:?}");
            let late = now + SKEW_MAX + Duration::from_secs(1);
            assert!(
                !signing.admits(&secret, &request(headers, body), late),
                "{signing:?} replayed"
            );
            assert!(!signing.admits(&secret, &request(&[], body), now), "{signing:?} unsigned");
        }
    }

    #[test]
    fn p5_stripe_base64_and_shown_secrets() {
        let (secret, body) = (Secret::new("s3cret"), "{}");
        let hex = |parts: &[&[u8]]| {
            secret.make(parts).iter().map(|byte| format!("{byte:02x}")).collect::<String>()
        };
        let stripe = format!("t=1000,v1=00,v1={},v0=11", hex(&[b"1000.", b"{}"]));
        let request_of = |name: &str, value: &str| request(&[(name, value)], body);
        assert!(Signing::Stripe.admits(
            &secret,
            &request_of("stripe-signature", &stripe),
            at(1_200)
        ));
        assert!(!Signing::Stripe.admits(
            &secret,
            &request_of("stripe-signature", &stripe),
            at(1_400)
        ));
        let line = Signing::parse("base64 X-Line-Signature").unwrap();
        let coded = BASE64.encode(secret.make(&[b"{}"]));
        assert!(line.admits(&secret, &request_of("x-line-signature", &coded), at(0)));
        assert!(!line.admits(&secret, &request_of("x-line-signature", "AAAA"), at(0)));
        let gitlab = Signing::parse("shown X-Gitlab-Token").unwrap();
        assert!(gitlab.admits(&secret, &request_of("x-gitlab-token", "s3cret"), at(0)));
        assert!(!gitlab.admits(&secret, &request_of("x-gitlab-token", "s3cre"), at(0)));
        assert_eq!(Signing::parse("base64"), None);
        assert_eq!(Signing::parse("md5 X"), None);
    }

    #[test]
    fn p5_what_signs_replies_is_what_checks_requests() {
        let secret = standard_key(Secret::new("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"));
        let signed = headers(&secret, "m1.1", b"{}", at(5_000));
        let given: Vec<(&str, &str)> = signed.iter().map(|(n, v)| (*n, v.as_str())).collect();
        assert!(Signing::StandardWebhooks.admits(&secret, &request(&given, "{}"), at(5_010)));
    }
}
