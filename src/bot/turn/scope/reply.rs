//! A reply's way from a step: kept for the turn's commit or, without durability, sent at once.
//!
//! A future is as large as its largest branch and is copied at each call, so the rare branches are boxed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryFutureExt;

use super::Scope;
use super::sent::Compared;
use crate::bot::delivery::record::REDELIVERY;
use crate::bot::delivery::{failures, files, priority, send};
use crate::bot::error::{ReplyError, RuntimeError};
use crate::bot::services::gate;
use crate::bot::turn::kind::Kind;
use crate::content::{Content, Part, Platform, fit};
use crate::provider::{ContentBody, Priority, Provider, SendError, room};
use crate::store::{Op, Outgoing};
use crate::types::VALUE_BYTES_MAX;

impl Scope {
    /// Says something under a stable id, in as many parts as its platform wants.
    pub(crate) fn send(
        &self,
        id: String,
        content: Content,
    ) -> impl Future<Output = Result<(), ReplyError>> {
        self.send_as(id, content, false).map_ok(drop)
    }

    /// Sends a reply on behalf of the runtime.
    pub(crate) async fn send_own(&self, id: String, content: Content) -> Result<(), RuntimeError> {
        let sent = Box::pin(self.send(id.clone(), content)).await;
        sent.map_err(|source| RuntimeError::Send { chat: self.chat().to_string(), id, source })
    }

    /// Sends the runtime's notice `name` about this turn's message.
    pub(crate) async fn notify(&self, name: &str, content: Content) -> Result<(), RuntimeError> {
        self.send_own(format!("{}/{}/{name}", self.chat(), self.origin), content).await
    }

    /// Like [`Scope::send`], but returns `false` if a hook dropped the reply. `is_stopped` marks it in the history as an
    /// answer that the user stopped.
    pub(crate) async fn send_as(
        &self,
        mut id: String,
        mut content: Content,
        is_stopped: bool,
    ) -> Result<bool, ReplyError> {
        self.check().map_err(|reason| self.lost_reply(reason))?;
        check_size(&content)?;
        let channel = &self.chat().channel;
        let Some((provider, platform)) = self.services.provider(channel) else {
            return Err(ReplyError::NoProvider { channel: channel.clone() });
        };
        if content.is_question
            && self.services.people.person
            && !Box::pin(self.handoff().may_ask()).await?
        {
            return Ok(true);
        }
        let reply = match self.compare_with_sent(&mut id, &mut content) {
            Compared::Drop => return Ok(true),
            Compared::Repeat => None,
            Compared::New(reply) => Some(reply),
        };
        // After the comparison, so that a hook whose result varies does not make a repeated reply look changed.
        content = match self.before_send(&id, content)? {
            Some(content) => content,
            None => return Ok(false),
        };
        let stopped = is_stopped.then(|| Box::new(content.clone()));
        let platform = platform.in_chat(self.chat());
        let answered_by = send::ask_under(platform, &content, &self.message);
        let (to, is_new) = ((provider, platform), reply.is_some());
        if platform.takes_as_it_is(&content) && answered_by.is_none() {
            if is_new {
                self.remember_reply(&content);
            }
            self.send_part(to, id, content).await?;
        } else {
            Box::pin(self.send_fitted(to, id, content, answered_by, is_new)).await?;
        }
        reply.into_iter().for_each(|reply| self.note_sent(reply));
        stopped.inspect(|content| self.note_stopped(content));
        Ok(true)
    }

    /// Runs the hooks on a reply, unless it is an undelivered one that has already passed them.
    fn before_send(&self, id: &str, content: Content) -> Result<Option<Content>, ReplyError> {
        if self.kind == Kind::Post && self.message.id.starts_with(REDELIVERY) {
            return Ok(Some(content));
        }
        let content = self.services.send_hooks.run((self.chat(), id), content, false)?;
        content.iter().try_for_each(check_size)?;
        Ok(content)
    }

    /// Sends what the platform does not take as it is, in as many parts as it needs.
    async fn send_fitted(
        &self,
        (provider, platform): (&Arc<dyn Provider>, &Platform),
        id: String,
        content: Content,
        answered_by: Option<Option<String>>,
        is_new: bool,
    ) -> Result<(), ReplyError> {
        let content = files::read(content).await?;
        let mut parts = fit(&content, platform)?;
        Part::mark(&mut parts, &content, &id);
        if is_new {
            self.remember_reply(&content);
        }
        self.bind_buttons(&id, &content, &mut parts, platform);
        if let (Some(asked), Some(last)) = (answered_by, parts.last_mut()) {
            last.awaits_reply = true;
            last.quote = last.quote.take().or(asked);
        }
        for (n, mut part) in parts.into_iter().enumerate() {
            files::keep(&*self.services.store, &mut part).await?;
            // The first has the id that the whole has where it is one part.
            let id = if n == 0 { id.clone() } else { format!("{id}.{n}") };
            self.send_part((provider, platform), id, part).await?;
        }
        Ok(())
    }

    async fn send_part(
        &self,
        (provider, platform): (&Arc<dyn Provider>, &Platform),
        id: String,
        content: Content,
    ) -> Result<(), ReplyError> {
        let participant = self.chat().participant.clone();
        let body = self.encode(ContentBody::new(content, participant, platform), platform)?;
        self.typing.stop();
        let capabilities = provider.capabilities();
        let keep =
            capabilities.listed.max(failures::retained(&self.services, provider.as_ref(), &id));
        let send = Outgoing {
            id,
            in_reply_to: self.message.id.clone(),
            body,
            turn_seq: self.reply_count.fetch_add(1, Ordering::AcqRel) + 1,
            deliver: capabilities.sends,
            keep,
        };
        if self.queues_replies() {
            self.effects.lock().replies.push(send);
            self.streams.queued();
            return Ok(());
        }
        if capabilities.listed > 0 {
            self.list(send.clone()).await?;
        }
        if capabilities.sends {
            Box::pin(self.send_now(provider.as_ref(), &send)).await?;
        }
        Ok(())
    }

    /// Returns the stored form of a reply. The limit applies to the full form, which is what readers hold.
    fn encode(&self, body: ContentBody, platform: &Platform) -> Result<Vec<u8>, ReplyError> {
        let body = body.with_priority(self.priority());
        let full = body.encode();
        if full.len() > VALUE_BYTES_MAX {
            return Err(ReplyError::TooLarge { bytes: full.len(), max: VALUE_BYTES_MAX });
        }
        let compact = body.compact(platform).filter(|_| self.services.has_version_11());
        Ok(compact.map_or(full, |compact| compact.encode()))
    }

    /// Without durability a listed reply still goes into the store: there it is delivered.
    pub(super) async fn list(&self, send: Outgoing) -> Result<(), ReplyError> {
        let op = Op::Send { chat: room(self.chat()), send: Outgoing { deliver: false, ..send } };
        match self.services.store.commit(self.authority(), vec![op]).await {
            Ok(_) => {
                self.count_listed(1);
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn priority(&self) -> Priority {
        priority::of_turn(&self.message, matches!(self.kind, Kind::Timer(_)))
    }

    /// Sends at once, waiting out rate limits and transport faults while the turn lasts.
    pub(super) async fn send_now(
        &self,
        provider: &dyn Provider,
        reply: &Outgoing,
    ) -> Result<(), ReplyError> {
        let (mut delivery, content) =
            send::delivery(self.chat(), reply, self.fence(), self.turn.valid_until());
        for attempt in 0.. {
            let message = (self.chat(), &content);
            let permit = gate::pass(&self.services, provider, message, self.priority()).await;
            self.check().map_err(|reason| self.lost_reply(reason))?;
            let permit = permit?;
            // Until when the turn is held now: a wait before this attempt may have been longer than
            // that was at the first.
            delivery.deadline = self.turn.valid_until();
            let (said, me) = ((&delivery, &content), self.turn.incarnation());
            let error = match send::hand_over(&self.services, provider, said, me).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            drop(permit);
            let wait = match &error {
                SendError::RateLimited { retry_after } => *retry_after,
                SendError::Transport { .. } if attempt < send::DIRECT_TRIES_MAX => {
                    send::back_off(attempt)
                }
                _ => return Err(error.into()),
            };
            self.services.clock.sleep_until(self.services.clock.now() + wait).await;
        }
        Ok(())
    }
}

fn check_size(content: &Content) -> Result<(), ReplyError> {
    let bytes = content.text.len();
    // What is more than text has it twice, for programs that read text alone.
    let max = if content.is_plain() { VALUE_BYTES_MAX } else { VALUE_BYTES_MAX / 2 };
    if bytes > max { Err(ReplyError::TooLarge { bytes, max }) } else { Ok(()) }
}
