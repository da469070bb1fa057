//! Exchanges previews between a remote bot and its node.
//!
//! Previews have their own connection, so that they never delay a command or a grant. Like the main connection, it is one
//! HTTP request whose two bodies carry frames. Each frame is a batch of updates. After any error, the bot connects again,
//! and both sides start with whole texts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use reqwest::Body;
use reqwest::header::AUTHORIZATION;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::state::{ConnectionState, RemoteState};
use super::wire::{FrameReader, write_frame};
use crate::codec;
use crate::group::previews::{Failures, MESSAGE_BYTES_MAX, Previews, Source, Update};
use crate::tls::client::requests;

pub(crate) const PATH: &str = "/remote/previews";
/// An idle side sends an empty batch at this interval.
const HEARTBEAT: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(250);

/// Returns the frames for `receiver`.
pub(crate) fn frames(previews: &Previews, receiver: Source) -> impl Stream<Item = Bytes> + use<> {
    unfold(previews.feed(receiver), |mut feed| async move {
        let batch = timeout(HEARTBEAT, feed.next()).await.unwrap_or_default();
        let (mut body, mut frame) = (Vec::new(), Vec::new());
        codec::encode_onto(&batch, &mut body);
        write_frame(0, 0, &body, &mut frame);
        Some((frame.into(), feed))
    })
}

/// Stores the previews that `sender` sends, and returns why the connection must end.
pub(crate) async fn receive<E: ToString>(
    previews: &Previews,
    sender: Source,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> Result<Infallible, String> {
    let (mut body, mut frames) = (std::pin::pin!(body), FrameReader::new(MESSAGE_BYTES_MAX));
    loop {
        let bytes = timeout(SILENCE_MAX, body.next()).await.map_err(|_| "timed out")?;
        frames.push(&bytes.ok_or("the connection was closed")?.map_err(|e| e.to_string())?);
        while let Some(frame) = frames.next().map_err(|error| error.to_string())? {
            let batch: Vec<Update> = codec::decode(&frame.body).map_err(|e| e.to_string())?;
            if !previews.accept(batch, sender).is_empty() {
                return Err("an update continues an unknown text".to_owned());
            }
        }
    }
}

/// Keeps a connection to the bot's current node, starting with the first preview or chat page.
pub(super) async fn keep(state: Arc<RemoteState>) -> Infallible {
    state.wakeups.previews().used().await;
    let (mut connection, mut failures) = (state.connection.subscribe(), Failures::default());
    loop {
        let current = connection.borrow_and_update().clone();
        let exchanged = async {
            let ConnectionState::Connected(address) = &current else {
                return tokio::time::sleep(RETRY).await;
            };
            let Err(why) = exchange(&state, address).await;
            // If the main connection has ended too, this future is dropped during the pause.
            tokio::time::sleep(RETRY).await;
            if let Some(times) = failures.count() {
                tracing::warn!(
                    address,
                    why,
                    times,
                    "failed to exchange previews with the node; chat pages may show only complete \
                     answers until a retry succeeds"
                );
            }
        };
        tokio::select! {
            biased;
            _ = connection.changed() => {}
            () = exchanged => {}
        }
    }
}

async fn exchange(state: &RemoteState, address: &str) -> Result<Infallible, String> {
    let (previews, ended) = (state.wakeups.previews(), CancellationToken::new());
    // The HTTP client's task owns the body, and would continue to send it.
    let _end = ended.clone().drop_guard();
    let body = frames(previews, Source::Node).take_until(ended.cancelled_owned());
    let request = requests().post(format!("http://{address}{PATH}"));
    let request = request.header(AUTHORIZATION, state.secret.bearer());
    let request = request.body(Body::wrap_stream(body.map(Ok::<_, Infallible>)));
    let response = timeout(SILENCE_MAX, state.http.send(request)).await.map_err(|_| "timed out")?;
    let response = response.map_err(|error| error.cause())?;
    if !response.status().is_success() {
        // The node probably runs an older version.
        tokio::time::sleep(SILENCE_MAX).await;
        return Err(format!("status {}", response.status()));
    }
    receive(previews, Source::Node, response.bytes_stream()).await
}
