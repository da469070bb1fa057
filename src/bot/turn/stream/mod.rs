//! Streamed answers (guarantees AS1 to AS10). This file has the public API.
//!
//! A stream is a recorded call whose result is also a reply. Everything else that the user sees is a preview, which is
//! not logged and may be skipped.
//!
//! | file | job |
//! |---|---|
//! | `answer` | runs or replays the recorded call, and sends the final reply |
//! | `reader` | collects the text, and enforces the limits |
//! | `previews` | decides when to show the text, and how |

mod answer;
mod previews;
mod reader;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::answer::{Answer, Recorded, Source};
use self::reader::{Limits, Open};
use super::scope::Scope;
use crate::bot::calls::failure::ErrorType;
use crate::bot::calls::once::{check_name, encode, input_digest};
use crate::bot::calls::{Call, CallError};
use crate::bot::conversation::convo::Convo;
use crate::bot::error::{BoxError, Result};

/// An answer that the user sees while it is being generated. Created by
/// [`Ctx::stream`](crate::Ctx::stream) and [`Convo::stream`].
///
/// Awaiting it runs the closure, shows previews of the growing text, and then commits the whole
/// text as one reply and as the result of a [recorded call](crate::bot::Once). If the handler or
/// step runs again, a finished stream returns its recorded text without running the closure. An
/// unfinished stream starts again and overwrites its preview, on any replica.
///
/// ```no_run
/// # use futures_util::stream::{self, Stream};
/// # async fn model(_: &str) -> botmesh::Result<impl Stream<Item = botmesh::Result<String>> + use<>> { Ok(stream::empty()) }
/// # async fn answer(ctx: &mut botmesh::Ctx) -> botmesh::Result {
/// let text = ctx.stream("answer", async |_call| model(ctx.text()).await).await?;
/// # Ok(()) }
/// ```
///
/// The text is rendered as Markdown. If the user stops the answer, the text so far becomes the
/// reply and the result. A stream that ends without an error counts as complete, so yield an error
/// if the model's response was cut off.
///
/// # Errors
///
/// Returns the closure's error unchanged, a [`StreamError`](crate::bot::StreamError) if the stream
/// fails, is empty or exceeds a limit, and a [`CallError`] if the text cannot be recorded.
#[must_use = "a stream does not start until it is awaited"]
#[doc(alias("llm", "tokens", "draft"))]
pub struct Streaming<'c, O = String> {
    source: Result<Source>,
    answer: Answer<'c>,
    output: fn(Recorded) -> serde_json::Result<O>,
}

/// The result of a stream [with data](Streaming::with_data).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Streamed<T> {
    /// The text, which may be empty.
    pub text: String,
    /// The recorded data, or `None` if the user stopped the answer.
    pub data: Option<T>,
}

impl<O> fmt::Debug for Streaming<'_, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streaming").field("name", &self.answer.name).finish_non_exhaustive()
    }
}

impl<'c> Streaming<'c> {
    fn new<F, Fut, St, T, E, ItemError>(source: Result<Source>, name: String, open: F) -> Self
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<St, E>> + Send + 'c,
        St: Stream<Item = Result<T, ItemError>> + Send + 'c,
        T: Into<String>,
        E: Into<BoxError>,
        ItemError: Into<BoxError>,
    {
        let open: Open<'c> = Box::new(move |call| {
            let opening = open(call);
            Box::pin(async move {
                let chunks = opening.await.map_err(Into::<BoxError>::into)?;
                Ok(chunks.map(|chunk| chunk.map(Into::into).map_err(Into::into)).boxed())
            })
        });
        let (source, limits) = (check_name(&name).and(source), Limits::default());
        let answer = Answer {
            name,
            about: None,
            is_markdown: true,
            limits,
            open,
            data: None,
            errors: Vec::new(),
        };
        Self { source, answer, output: |recorded| Ok(recorded.text) }
    }

    pub(crate) fn of_handler<F, Fut, St, T, E, ItemError>(
        scope: &Arc<Scope>,
        name: String,
        open: F,
    ) -> Self
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<St, E>> + Send + 'c,
        St: Stream<Item = Result<T, ItemError>> + Send + 'c,
        T: Into<String>,
        E: Into<BoxError>,
        ItemError: Into<BoxError>,
    {
        let source = Source { scope: scope.clone(), run: scope.handler_run(), is_silent: false };
        Self::new(Ok(source), name, open)
    }

    /// Records the value that `data` returns together with the text. Use it for anything else in
    /// the model's response, such as tool calls, because a replay does not run the stream.
    ///
    /// `data` is called when the stream has ended, unless the user stopped it. The value is limited
    /// to 64 KiB of JSON. With this option, an empty text is not an error and sends no reply.
    pub fn with_data<T: Serialize + DeserializeOwned>(
        self,
        data: impl FnOnce() -> T + Send + 'c,
    ) -> Streaming<'c, Streamed<T>> {
        let Self { source, mut answer, .. } = self;
        let name = answer.name.clone();
        answer.data = Some(Box::new(move || Ok(serde_json::from_str(&encode(name, &data())?)?)));
        let output = |Recorded { text, data, is_stopped, .. }| {
            let data = (!is_stopped).then(|| serde_json::from_value(data)).transpose()?;
            Ok(Streamed { text, data })
        };
        Streaming { source, answer, output }
    }
}

impl<O> Streaming<'_, O> {
    /// Sends the text as it is, instead of rendering it as Markdown.
    pub fn plain(mut self) -> Self {
        self.answer.is_markdown = false;
        self
    }

    /// Records a digest of the stream's input. See [`Once::about`](crate::bot::Once::about).
    pub fn about<I: Serialize + ?Sized>(mut self, input: &I) -> Self {
        match input_digest(&self.answer.name, input) {
            Ok(about) => self.answer.about = Some(about),
            Err(error) => self.source = Err(error),
        }
        self
    }

    /// Declares an error type of the closure or of the items, so that a replay returns the same
    /// error. See [`Once::error`](crate::bot::Once::error).
    pub fn error<E>(mut self) -> Self
    where
        E: std::error::Error + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        self.answer.errors.push(ErrorType::declared::<E, false>());
        self
    }

    /// Sets the longest wait for the closure, and then for each item. An empty item counts as
    /// progress. Defaults to the step timeout, which is one minute unless you change it.
    pub fn idle_timeout(mut self, limit: Duration) -> Self {
        self.answer.limits.idle = Some(limit);
        self
    }

    /// Sets the time limit of the whole stream. Defaults to 10 minutes, or to the step timeout if
    /// that is longer. The stream's time does not count toward the step timeout.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.answer.limits.total = Some(limit);
        self
    }
}

impl<'c, O: 'c> IntoFuture for Streaming<'c, O> {
    type Output = Result<O>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<O>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { source, answer, output } = self;
        Box::pin(async move {
            let (name, source) = (answer.name.clone(), source?);
            output(answer.run(source).await?).map_err(|error| {
                let expected = std::any::type_name::<O>().to_owned();
                CallError::ResultChanged { name, expected, why: error.to_string() }.into()
            })
        })
    }
}

impl<S> Convo<S> {
    /// Sends an answer while it is being generated, and returns its text. The text is recorded, so
    /// this visit of the step does not generate it again. See [`Streaming`].
    pub fn stream<'c, F, Fut, St, T, E, ItemError>(
        &'c self,
        name: impl Into<String>,
        open: F,
    ) -> Streaming<'c>
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<St, E>> + Send + 'c,
        St: Stream<Item = Result<T, ItemError>> + Send + 'c,
        T: Into<String>,
        E: Into<BoxError>,
        ItemError: Into<BoxError>,
    {
        let is_silent = self.core().is_replaying();
        let source = self
            .turn_scope()
            .and_then(|scope| Ok(Source { scope, run: self.step_run()?, is_silent }));
        Streaming::new(source.map_err(BoxError::from), name.into(), open)
    }
}
