//! Plants bugs in the Acme provider, and checks that the conformance suite reports each one.

use std::panic::AssertUnwindSafe;

use botmesh::content::{Bound, Content, Kind, Platform, Unit};
use botmesh::provider::{Delivery, Provider, SendError, SendLease, SentId, conformance};
use futures_util::FutureExt;

use super::acme::Acme;
use super::lobby;
use super::server::{Server, TOKEN};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    DropsButtons,
    SendsTitleAsButtonId,
    DropsFile,
    DropsCaption,
    DropsFormatting,
    SendsTwice,
    DeclaresLocations,
    DeclaresQuotes,
    DeclaresLongerText,
    DeclaresMoreButtons,
    HidesEdits,
    IgnoresEdits,
    EditsAnotherMessage,
    EditKeepsButtons,
    EditReturnsNone,
    IgnoresDeletes,
    FailsIfMessageIsGone,
}

/// Relies on the defaults of `capabilities`, `run` and `webhook`.
struct Buggy(Acme, Bug);

#[async_trait::async_trait]
impl Provider for Buggy {
    fn id(&self) -> &str {
        self.0.id()
    }

    fn platform(&self) -> Platform {
        let platform = self.0.platform();
        match self.1 {
            Bug::DeclaresLocations => platform.native(&[Kind::Location]),
            Bug::DeclaresQuotes => platform.native(&[Kind::Quote]),
            Bug::DeclaresLongerText => platform.text_max(1_001, Unit::Characters),
            Bug::DeclaresMoreButtons => {
                Platform::text_only("Acme").buttons(6, Bound::new(30, Unit::Characters))
            }
            Bug::HidesEdits => Platform::text_only("Acme"),
            _ => platform,
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.0.send(delivery).await
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        let mut content = content.clone();
        match self.1 {
            Bug::DropsButtons => content.buttons.clear(),
            Bug::SendsTitleAsButtonId => {
                content.buttons.iter_mut().for_each(|button| button.id.clone_from(&button.title));
            }
            Bug::DropsFile => content.media = None,
            Bug::DropsCaption if content.media.is_some() => content = content.caption(""),
            Bug::DropsFormatting => content.runs.clear(),
            Bug::SendsTwice => {
                self.0.send(&Delivery { id: "copy".to_owned(), ..delivery.clone() }).await?;
            }
            _ => {}
        }
        self.0.send_content(delivery, &content, lease).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        match (self.1, content) {
            (Bug::IgnoresEdits, Some(_)) | (Bug::IgnoresDeletes, None) => Ok(Some(sent.clone())),
            (Bug::EditsAnotherMessage, _) => {
                self.0.edit(delivery, &SentId("0".to_owned()), content).await
            }
            (Bug::EditKeepsButtons, Some(content)) => {
                self.0.edit(delivery, sent, Some(&content.clone().buttons(["zqstale"]))).await
            }
            (Bug::EditReturnsNone, _) => self.0.edit(delivery, sent, content).await.map(|_| None),
            (Bug::FailsIfMessageIsGone, _) => {
                let edited = self.0.edit(delivery, sent, content).await?;
                edited.map(Some).ok_or(SendError::Transport { why: "status 404".to_owned() })
            }
            _ => self.0.edit(delivery, sent, content).await,
        }
    }
}

#[tokio::test]
async fn pk3_the_conformance_suite_reports_planted_bugs() {
    for (bug, expected) in [
        (Bug::DropsButtons, "buttons: the button title is missing"),
        (Bug::SendsTitleAsButtonId, "buttons: the button id or URL is missing"),
        (Bug::DropsFile, "photo upload: the file is missing"),
        (Bug::DropsCaption, "photo upload: the text is missing"),
        (Bug::DropsFormatting, "markup: the link is missing"),
        (Bug::SendsTwice, "text: a part must become exactly one message"),
        (Bug::DeclaresLocations, "location: the location is missing"),
        (Bug::DeclaresQuotes, "quote: the quoted id is missing"),
        (Bug::DeclaresLongerText, "longest text: the send must succeed"),
        (Bug::DeclaresMoreButtons, "most buttons: the send must succeed"),
        (Bug::HidesEdits, "must declare Platform::edits"),
        (Bug::IgnoresEdits, "edit: the text is missing"),
        (Bug::EditsAnotherMessage, "edit: an edit must not change other messages"),
        (Bug::EditKeepsButtons, "edit: an edit must remove the old text and buttons"),
        (Bug::EditReturnsNone, "edit: None must mean that nothing changed"),
        (Bug::IgnoresDeletes, "delete: only the given message must disappear"),
        (Bug::FailsIfMessageIsGone, "delete: a retry must succeed"),
    ] {
        let server = Server::start().await;
        let (provider, chat) = (Buggy(Acme::new(&server.url, TOKEN), bug), lobby());
        let suite = conformance::content(&provider, &chat, async || server.chat.borrow().shown());
        let Err(panic) = AssertUnwindSafe(suite).catch_unwind().await else {
            panic!("{bug:?} was not detected");
        };
        let literal = panic.downcast_ref::<&str>().copied();
        let report = literal.or(panic.downcast_ref::<String>().map(String::as_str)).unwrap();
        assert!(report.contains(expected), "{bug:?}: {report}");
    }
}
