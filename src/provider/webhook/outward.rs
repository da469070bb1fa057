//! Replies on their way to the URL that takes them.

#[cfg(feature = "tls")]
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Client, Response, Url, redirect};

use super::signing;
use crate::content::Content;
#[cfg(feature = "tls")]
use crate::provider::api_client::{ApiClient, Payload};
use crate::provider::reply::{FullReply, Reply};
use crate::provider::signature::Secret;
use crate::provider::{Delivery, SendError, SentId};

/// The longest that the other side may take to answer a reply: what it does with it may come first.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// The longest wait that the other side is believed to need.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Redirects followed for one reply.
const HOPS_MAX: usize = 5;

/// Where replies are posted to, and what posts them.
#[derive(Clone, Debug)]
pub(crate) struct ReplyTo {
    url: Url,
    by: By,
}

#[derive(Clone, Debug)]
enum By {
    Plain(Client),
    #[cfg(feature = "tls")]
    Encrypted(Arc<ApiClient>),
}

impl ReplyTo {
    /// To this URL; an error that says why not.
    pub(crate) fn new(url: &str) -> Result<Self, String> {
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        let by = match url.scheme() {
            "http" => By::Plain(client().map_err(|error| error.to_string())?),
            #[cfg(feature = "tls")]
            "https" => By::Encrypted(Arc::new(ApiClient::new())),
            #[cfg(not(feature = "tls"))]
            "https" => return Err("this program was built without the `tls` feature".to_owned()),
            other => return Err(format!("the scheme {other:?} is not supported")),
        };
        Ok(Self { url, by })
    }

    /// Believes certificates of these authorities (DER), too.
    #[cfg(feature = "tls")]
    pub(crate) fn trust(&mut self, roots: &[Vec<u8>]) {
        if let By::Encrypted(client) = &mut self.by {
            *client = Arc::new(ApiClient::trusting(roots));
        }
    }

    pub(crate) async fn probe(&self) -> Result<(), SendError> {
        crate::provider::probe::connect(&self.url).await
    }

    /// Posts one reply.
    pub(crate) async fn post(
        &self,
        delivery: &Delivery,
        content: Content,
        secret: Option<&Secret>,
    ) -> Result<SentId, SendError> {
        let reply = Reply {
            id: delivery.id.clone(),
            chat: delivery.chat.chat.clone(),
            participant: delivery.chat.participant.clone(),
            in_reply_to: delivery.in_reply_to.clone(),
            text: delivery.text.clone(),
            fence: delivery.fence.0,
            turn_seq: delivery.turn_seq,
        };
        // Strings, numbers and the JSON of a native form always serialise.
        let body = serde_json::to_vec(&FullReply::new(reply, content)).unwrap_or_default();
        let now = SystemTime::now();
        let signed = secret.map(|secret| signing::headers(secret, &delivery.id, &body, now));
        let signed = signed.into_iter().flatten();
        match &self.by {
            By::Plain(client) => {
                let post = client.post(self.url.clone()).header(CONTENT_TYPE, "application/json");
                let post = signed.fold(post, |post, (name, value)| post.header(name, value));
                answered(post.body(body).send().await)?;
            }
            #[cfg(feature = "tls")]
            By::Encrypted(client) => encrypted(client, &self.url, signed.collect(), body).await?,
        }
        Ok(SentId(delivery.id.clone()))
    }
}

/// What an answer to a plain post says.
fn answered(response: reqwest::Result<Response>) -> Result<(), SendError> {
    let response = response.map_err(|error| {
        let never_left = error.is_connect() || error.is_builder();
        let error = error.without_url();
        // The outermost error only says that the request failed.
        let first: &(dyn std::error::Error + 'static) = &error;
        let cause = std::iter::successors(first.source(), |cause| cause.source()).last();
        let why = cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
        match never_left {
            true => SendError::Transport { why },
            // Whoever listens there may have read it before it fell silent.
            false => SendError::OutcomeUnknown { why },
        }
    })?;
    if response.status().is_redirection() {
        return Err(redirected(&response));
    }
    let header = response.headers().get("retry-after").and_then(|value| value.to_str().ok());
    let wait = header.and_then(|value| value.trim().parse().ok()).map(Duration::from_secs);
    taken(response.status().as_u16(), wait)
}

/// What a status says: anything but 2xx is tried again, whatever it is (guarantee N5).
fn taken(status: u16, wait: Option<Duration>) -> Result<(), SendError> {
    match (status, wait) {
        (200..300, _) => Ok(()),
        (_, Some(wait)) => Err(SendError::RateLimited { retry_after: wait.min(RETRY_MAX) }),
        _ => Err(SendError::Transport { why: format!("the reply URL responded with {status}") }),
    }
}

/// Posts by TLS. Redirects are not followed: a certificate says who answers, and a hop may lead out of that.
#[cfg(feature = "tls")]
async fn encrypted(
    client: &ApiClient,
    url: &Url,
    mut headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
) -> Result<(), SendError> {
    use base64::Engine;
    let mut url = url.clone();
    if !url.username().is_empty() {
        let decoded = |text: &str| {
            percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
        };
        let user =
            format!("{}:{}", decoded(url.username()), decoded(url.password().unwrap_or_default()));
        let user = base64::engine::general_purpose::STANDARD.encode(user);
        headers.push(("authorization", format!("Basic {user}")));
        // They fail only where there is nothing to take away.
        let _ = url.set_username("");
        let _ = url.set_password(None);
    }
    let headers: Vec<(&str, &str)> = headers.iter().map(|(n, v)| (*n, v.as_str())).collect();
    let body = Payload::Raw { content_type: "application/json", bytes: body.into() };
    let call = client.call(hyper::Method::POST, url.as_str(), &headers, body, ANSWER_MAX);
    let answer = call.await?;
    match answer.status {
        300..400 => Err(SendError::Misconfigured {
            why: format!(
                "the reply URL {} responded with {} and redirects to {}; set the reply URL to the \
                 final address",
                shown(&url),
                answer.status,
                answer.points_to()
            ),
        }),
        status => taken(status, answer.retry_after()),
    }
}

/// What posts replies.
fn client() -> reqwest::Result<Client> {
    Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::custom(follow))
        .referer(false)
        .connect_timeout(Duration::from_secs(2))
        .timeout(ANSWER_MAX)
        .pool_idle_timeout(Duration::from_secs(10))
        .build()
}

/// Follows 307 and 308, which keep method and body: who answers there answers the reply. After any
/// other the client would ask by `GET` and without the reply, and a 200 to that is no receipt.
fn follow(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let keeps = matches!(attempt.status().as_u16(), 307 | 308) && attempt.url().scheme() == "http";
    match keeps && attempt.previous().len() <= HOPS_MAX {
        true => attempt.follow(),
        false => attempt.stop(),
    }
}

/// The error of a reply URL that sends elsewhere, and says where.
fn redirected(response: &Response) -> SendError {
    let (from, status) = (shown(response.url()), response.status().as_u16());
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let why = match location.and_then(|to| response.url().join(to).ok()) {
        Some(to) if to.scheme() == "http" => format!(
            "the reply URL {from} responded with {status} and redirects to {to}, which would drop \
             the reply; set the reply URL to {to}, or accept replies at {from}",
            to = shown(&to)
        ),
        Some(to) => format!(
            "the reply URL {from} responded with {status} and redirects to {}, but only redirects \
             to http:// are followed; set the reply URL to the final address",
            shown(&to)
        ),
        None => format!(
            "the reply URL {from} responded with {status} but no valid Location; set the reply \
             URL to the final address"
        ),
    };
    SendError::Misconfigured { why }
}

/// A URL without what may be secret in it.
fn shown(url: &Url) -> String {
    let mut url = url.clone();
    // They fail only where there is nothing to take away.
    let _ = url.set_username("");
    let _ = url.set_password(None);
    url.set_query(None);
    url.set_fragment(None);
    url.into()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::clock::BootInstant;
    use crate::types::{ChatKey, Fence};

    fn delivery() -> Delivery {
        Delivery {
            id: "m1.1".to_owned(),
            chat: ChatKey::new("demo", "c"),
            in_reply_to: "m1".to_owned(),
            text: "hello".to_owned(),
            fence: Fence(1),
            turn_seq: 0,
            deadline: BootInstant::from_boot(Duration::from_secs(1)),
        }
    }

    #[tokio::test]
    async fn g3_a_reply_url_that_falls_silent_may_have_read_the_reply() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/replies", listener.local_addr().unwrap());
        let to = ReplyTo::new(&url).unwrap();
        let silent = tokio::spawn(async move {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut read = [0; 16];
            connection.read_exact(&mut read).await.unwrap();
        });
        let told = to.post(&delivery(), "hello".into(), None).await.unwrap_err();
        assert!(matches!(told, SendError::OutcomeUnknown { .. }), "{told:?}");
        // The listener is gone with its task: nobody can have read the next one.
        silent.await.unwrap();
        let told = to.post(&delivery(), "hello".into(), None).await.unwrap_err();
        assert!(matches!(told, SendError::Transport { .. }), "{told:?}");
    }
}
