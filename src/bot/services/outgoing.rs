//! The hooks that see each outgoing message before it is stored (guarantees OH1 to OH4).
//!
//! The outbox holds the hooks' result. A resend, an edit in place and a takeover by another replica therefore never run
//! them again.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::bot::error::{ReplyError, panic_text};
use crate::content::{Change, Content, Run};
use crate::types::ChatKey;

/// A message that the bot is about to send, as passed to
/// [`BotBuilder::before_send`](crate::BotBuilder::before_send).
#[derive(Debug)]
pub struct OutgoingMessage<'a> {
    chat: &'a ChatKey,
    id: &'a str,
    is_preview: bool,
    content: Content,
}

impl OutgoingMessage<'_> {
    /// Returns the chat that the message is for.
    pub fn chat(&self) -> &ChatKey {
        self.chat
    }

    /// Returns the reply's id, which is the same if a retry sends the same reply. The previews of a
    /// streamed answer have the id of its final reply.
    pub fn id(&self) -> &str {
        self.id
    }

    /// Returns `true` for the unfinished text of a [streamed answer](crate::Ctx::stream).
    pub fn is_preview(&self) -> bool {
        self.is_preview
    }

    /// Returns `true` if a conversation waits for the answer to this message.
    pub fn is_question(&self) -> bool {
        self.content.is_question
    }

    /// Returns the text or caption. For [Markdown](Content::markdown), this is the source.
    pub fn text(&self) -> &str {
        self.content.markdown_source().unwrap_or(&self.content.text)
    }

    /// Replaces the [text](Self::text).
    ///
    /// Markdown is rendered again. Other formatting is retained before the first difference and
    /// after the last one.
    pub fn set_text(&mut self, text: impl Into<String>) {
        let text = text.into();
        if text == self.text() {
            return;
        }
        let new = if self.content.markdown_source().is_some() {
            Content::markdown(text)
        } else {
            Content::runs(edited_runs(&self.content.runs, &text))
        };
        self.content = std::mem::take(&mut self.content).caption(new);
    }

    /// Returns the whole content, including attachments, buttons and the URLs of links.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the content for changing or replacing it.
    ///
    /// The message retains its [tag](Content::tagged), and an edit remains an edit. The choices of
    /// a question must keep their ids and their order, or the call that asks it fails.
    pub fn content_mut(&mut self) -> &mut Content {
        &mut self.content
    }

    /// Restores what identifies the message, and makes the three forms of its text agree.
    fn reconcile(&mut self, old: &Content) {
        let new = &mut self.content;
        (new.tag, new.change) = (old.tag.clone(), old.change);
        (new.question, new.is_question) = (old.question.clone(), old.is_question);
        new.numbers_many = old.numbers_many;
        // A hook that assigns one form must not leave the old text in another.
        let shown: String = new.runs.iter().map(|run| run.text.as_str()).collect();
        let is_source_stale = new.markdown == old.markdown && new.runs != old.runs;
        if !new.runs.is_empty() && new.text != shown {
            if new.runs == old.runs || new.text != old.text {
                new.runs = edited_runs(&new.runs, &new.text);
            } else {
                new.text = shown;
            }
        } else if !is_source_stale {
            return;
        }
        new.markdown = new.markdown.take().map(|_| String::new());
    }
}

/// Returns `text` with the formatting of those parts of `runs` that it starts and ends with.
fn edited_runs(runs: &[Run], text: &str) -> Vec<Run> {
    if runs.is_empty() {
        return vec![Run::by_hand(text)];
    }
    let (mut rest, mut head, mut tail) = (text, runs, Vec::new());
    let mut edited = Vec::new();
    while let Some((run, others)) = head.split_first()
        && let Some(after) = rest.strip_prefix(&run.text)
    {
        edited.push(run.clone());
        (rest, head) = (after, others);
    }
    while let Some((run, others)) = head.split_last()
        && let Some(before) = rest.strip_suffix(&run.text)
    {
        tail.push(run.clone());
        (rest, head) = (before, others);
    }
    // The changed part can contain a user's text, which must not become markup.
    edited.extend((!rest.is_empty()).then(|| Run::plain(rest)));
    edited.extend(tail.into_iter().rev());
    edited
}

/// Returns `false` to drop the message.
type SendHook = Box<dyn Fn(&mut OutgoingMessage<'_>) -> bool + Send + Sync>;

/// A bot's hooks, in the order in which they run.
#[derive(Default)]
pub(crate) struct SendHooks(Vec<SendHook>);

impl SendHooks {
    pub(crate) fn push(&mut self, hook: SendHook) {
        self.0.push(hook);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the content to send, or `None` if a hook dropped it.
    pub(crate) fn run(
        &self,
        (chat, id): (&ChatKey, &str),
        content: Content,
        is_preview: bool,
    ) -> Result<Option<Content>, ReplyError> {
        // A deletion shows nothing, and it is how the preview of a dropped answer is removed.
        if self.is_empty() || content.change == Some(Change::Delete) {
            return Ok(Some(content));
        }
        let mut message = OutgoingMessage { chat, id, is_preview, content };
        for hook in &self.0 {
            let old = message.content.clone();
            let passes =
                catch_unwind(AssertUnwindSafe(|| hook(&mut message))).map_err(|panic| {
                    ReplyError::Hook { why: format!("it panicked: {}", panic_text(&*panic)) }
                })?;
            if !passes {
                tracing::debug!(%chat, id, is_preview, "a before_send hook dropped a message");
                return Ok(None);
            }
            message.reconcile(&old);
            if old.is_question && !choice_ids(&old).eq(choice_ids(&message.content)) {
                let why = "it changed the choices of a question; keep their ids and their order";
                return Err(ReplyError::Hook { why: why.to_owned() });
            }
        }
        Ok(Some(message.content))
    }
}

fn choice_ids(content: &Content) -> impl Iterator<Item = &str> {
    content.choices().into_iter().map(|(id, _)| id)
}
