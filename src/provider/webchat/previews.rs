//! Passes the previews of streamed answers to the chat pages.

use std::time::Duration;

use crate::provider::Preview;
use crate::store::previews::{Source, State, Update};

/// The shortest time between two previews of one answer.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);

/// Makes the preview available on every node, without waiting for any of them.
pub(crate) fn publish(preview: &Preview<'_>) {
    let Some(store) = preview.store.group_store() else { return };
    let (state, text) = match preview {
        Preview { is_withdrawn: true, .. } => (State::Withdrawn, ""),
        Preview { is_finished: true, .. } => (State::Finished, ""),
        Preview { text, .. } => (State::Running, *text),
    };
    let update = Update {
        prefix: preview.store.prefix().clone(),
        room: preview.chat.room(),
        id: preview.id.to_owned(),
        in_reply_to: preview.in_reply_to.to_owned(),
        fence: preview.fence.0,
        seq: preview.seq,
        state,
        is_markdown: preview.is_markdown,
        base: None,
        text: text.to_owned(),
    };
    store.previews().accept(vec![update], Source::Local);
}
