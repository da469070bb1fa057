//! The node's end of a remote bot's connection for [previews](crate::remote::previews).

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::State;
use futures_util::StreamExt;

use super::Served;
use crate::group::previews::Source;
use crate::remote::previews::{frames, receive};

pub(super) async fn exchange(State(served): State<Served>, body: Body) -> Body {
    static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
    let bot = Source::Bot(CONNECTIONS.fetch_add(1, Ordering::Relaxed));
    let previews = served.group.wakeups().previews().clone();
    let outgoing = frames(&previews, bot).map(Ok::<_, Infallible>);
    let incoming = async move { receive(&previews, bot, body.into_data_stream()).await };
    Body::from_stream(outgoing.take_until(served.stop.run_until_cancelled_owned(incoming)))
}
