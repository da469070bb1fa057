//! What openraft has for one peer, on its way there: requests come out of a stream, and the answers go back in
//! the same order.
//!
//! Problem: after each commit a leader tells its followers how far they may apply, in an append without
//! entries. If every append waited for the answer to the one before, the entries of the next commit would lie
//! behind one that nobody needs. Idea: an append with entries does not wait for those without. Of those with
//! entries one is under way at a time, for what is proposed meanwhile goes together in the next. One without
//! may [wait for them](super::commit_notice) and be left out: openraft takes an answer for all that came before.

use std::collections::VecDeque;

use futures_util::stream::{BoxStream, unfold};
use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use tokio::time::{Instant, timeout_at};

use super::append_stream::Sent;
use super::commit_notice::Cadence;
use super::peers::CallError;
use super::raft_network::Link;
use crate::raft::timeline::{self, Stage};
use crate::raft::types::TypeConfig;

/// The most appends without an answer.
const WAITING_MAX: usize = 16;

type Request = AppendEntriesRequest<TypeConfig>;
type Response = AppendEntriesResponse<TypeConfig>;
/// An answer as openraft wants it.
pub(super) type Outcome = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends what comes, until an append fails, is refused or is taken in part.
pub(super) fn replicate<'a, S>(link: &'a mut Link, requests: S) -> BoxStream<'a, Outcome>
where
    S: Stream<Item = Request> + Send + Unpin + 'a,
{
    // Its end may be met while a notice waits, and is then asked for again.
    let requests = requests.fuse();
    let way = Way {
        link,
        requests,
        waiting: VecDeque::new(),
        cadence: Cadence::default(),
        is_over: false,
    };
    unfold(way, |mut way| async move { Some((way.next().await?, way)) }).boxed()
}

/// An append without an answer.
struct Waiting {
    request: Request,
    /// `None` where there was no connection for it.
    sent: Option<Sent>,
}

struct Way<'a, S> {
    link: &'a mut Link,
    requests: S,
    /// In the order they came.
    waiting: VecDeque<Waiting>,
    cadence: Cadence,
    /// No more requests are taken.
    is_over: bool,
}

impl<S: Stream<Item = Request> + Send + Unpin> Way<'_, S> {
    /// The next outcome.
    async fn next(&mut self) -> Option<Outcome> {
        loop {
            let may_go = !self.is_over
                && self.waiting.len() < WAITING_MAX
                && self.waiting.iter().all(|one| one.request.entries.is_empty());
            let next = match self.waiting.front().map(|first| first.sent) {
                None if may_go => self.requests.next().await,
                None => return None,
                Some(Some(sent)) if self.link.appends.is_open() => tokio::select! {
                    biased;
                    answer = timeout_at(sent.until, self.link.appends.answer(sent.number)) => {
                        let answer = match answer {
                            Ok(Some(frame)) => self.link.read(frame).await,
                            // What waits goes as requests.
                            Ok(None) => continue,
                            Err(_) => Err(self.link.gave_up()),
                        };
                        return self.conclude(answer);
                    }
                    request = self.requests.next(), if may_go => request,
                },
                Some(sent) => {
                    let within = sent.map(|sent| sent.until - Instant::now());
                    let first = self.waiting.front()?;
                    let answer = self.link.request(&first.request, within).await;
                    return self.conclude(answer);
                }
            };
            match next {
                Some(request) if !self.link.may_send(&request) => {
                    self.end();
                    return Some(Err(self.link.too_far_behind()));
                }
                Some(request) => {
                    let is_awaited = request.entries.is_empty() && self.link.awaits_commits();
                    let request = self.cadence.pick(request, &mut self.requests, is_awaited).await;
                    timeline::pass(Stage::Sent, request.entries.last().map(|entry| entry.log_id));
                    let sent = self.link.send(&request).await;
                    self.waiting.push_back(Waiting { request, sent });
                }
                None => self.is_over = true,
            }
        }
    }

    /// What the answer to the first that waits means.
    fn conclude(&mut self, answer: Result<Response, CallError>) -> Option<Outcome> {
        let Request { prev_log_id: before, entries, .. } = self.waiting.pop_front()?.request;
        let last = entries.last().map(|entry| entry.log_id).or(before);
        let outcome = match answer {
            Ok(response) => {
                timeline::pass(Stage::Acknowledged, last);
                let taken = match &response {
                    Response::Success => true,
                    Response::PartialSuccess(upto) => *upto == last,
                    Response::Conflict | Response::HigherVote(_) => false,
                };
                if !taken {
                    self.end();
                }
                Ok(response.into_stream_result(before, last))
            }
            Err(error) => {
                self.end();
                Err(self.link.error(RPCTypes::AppendEntries, error))
            }
        };
        Some(outcome)
    }

    /// openraft begins anew, from where the follower is.
    fn end(&mut self) {
        self.is_over = true;
        self.waiting.clear();
    }
}
