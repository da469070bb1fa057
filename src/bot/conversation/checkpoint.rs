//! A conversation as it is stored: self-describing JSON, one row a chat.
//!
//! Three kinds share the row. A persistent flow's checkpoint stays until the flow ends; an
//! *ephemeral* one, of a flow that is forwarded, ends by itself and carries a fingerprint; a *stub*
//! only says that there was a conversation. Fields are added with a default, so that what any
//! earlier release stored still decodes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::core::{Core, FirstAnswer, MidStep, StepPosition, Wait};
use super::flow::AnyFlow;
use super::identity::Changed;
use super::log::{Awaited, Log, OpenWait, Outcome};
use super::position::name_of;
use super::shown::Shown;
use super::trail::Trail;
use crate::bot::calls::record::{Mark, Owner};
use crate::bot::events::Interruption;
use crate::store::{RowKey, Table};
use crate::types::{ChatKey, Message, TicketId};

/// The row of a chat's conversation.
pub(crate) fn row(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Checkpoint, chat.canonical())
}

/// The format this code writes.
const FORMAT: u32 = 1;

/// See the module.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) format: u32,
    pub(crate) flow: String,
    pub(crate) fingerprint: String,
    #[serde(default = "first_version")]
    pub(crate) version: u32,
    /// The conversation's stable name.
    pub(crate) conversation: String,
    pub(crate) step: String,
    /// Counts the entries into steps.
    pub(crate) visit: u32,
    /// The state at the entry of that visit.
    pub(crate) state: Value,
    /// What was said in that visit.
    pub(crate) sends: u32,
    /// The number of the send that contained the open question, unless it is the last send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) asked: Option<u32>,
    /// Where it waits; absent = the step was entered and does not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waits: Option<Waits>,
    /// The answer to the step's first question, kept while the step goes on (guarantee C8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) answer: Option<KeptAnswer>,
    /// The journaled message under whose turn this was written, where it is not acknowledged yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<TicketId>,
    /// It ends by itself, and only the very same flow continues it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ephemeral: bool,
    /// It is a note only: why the conversation could not be stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stub: Option<Stub>,
    /// The state it began with, for a fallback that begins anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) initial: Option<Value>,
    /// The visit at which the message of `ticket` came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) came_at: Option<u32>,
    /// The question that this visit asked last, as the user saw it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shown: Option<Shown>,
    /// The way it came.
    #[serde(default, skip_serializing_if = "Trail::is_empty")]
    pub(crate) trail: Trail,
    /// The outcomes, timers and signals of a persistent flow, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) log: Option<Log>,
    /// Identifies the visit for recorded calls, unless `conversation` and `visit` do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) calls: Option<Mark>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changed: Option<Changed>,
    /// See [`StepPosition::opened`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) opened: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) held: Option<Box<Hold>>,
    /// The names of the [pages](super::pages) that precede the log's outcomes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pages: Vec<String>,
}

/// The state of a conversation whose code cannot continue it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hold {
    pub(crate) why: String,
    pub(crate) since_ms: u64,
    /// The answer to the open question.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) answer: Option<Message>,
    /// Whether the code fails while a call is unfinished, so that each check can repeat that call.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) repeats_call: bool,
}

fn first_version() -> u32 {
    1
}

/// A wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waits {
    /// Which question of the step, from 0.
    pub(crate) question: u32,
    /// Answers it refused.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) tries: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// A kept answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeptAnswer {
    /// What had been said in this visit when it came.
    pub(crate) sends: u32,
    /// Answers its question had refused before it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) tries: u32,
    /// The message as the hooks left it. Absent: it is the journaled message itself, or it was too
    /// large to be kept here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<Message>,
    /// The question is asked again: the answer was too large to be kept, or its step failed with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) again: bool,
    /// What hooks made of the journaled message was too large to be kept: they run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unkept: bool,
}

/// Why a conversation left a stub; as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stub {
    NotForwarded,
    Unserialisable,
    /// Of a later release.
    #[serde(other)]
    Unknown,
}

impl From<Stub> for Interruption {
    fn from(stub: Stub) -> Self {
        match stub {
            Stub::Unserialisable => Self::Unserialisable,
            Stub::NotForwarded | Stub::Unknown => Self::NotForwarded,
        }
    }
}

/// How a conversation is kept in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// Until it ends.
    Persistent,
    /// For a time, for the very same flow.
    Ephemeral,
    /// As a note.
    Stub(Stub),
    /// Not at all.
    Nothing,
}

impl Keeping {
    /// Whether it goes on from the store.
    pub(crate) fn is_checkpointed(self) -> bool {
        matches!(self, Self::Persistent | Self::Ephemeral)
    }
}

/// What the turn that writes a checkpoint knows besides the conversation.
pub(crate) struct Writing<'a> {
    pub(crate) keeping: Keeping,
    /// The journaled message at work, where it is not acknowledged by this very write.
    pub(crate) ticket: Option<TicketId>,
    /// Whether hooks changed it.
    pub(crate) hooked: bool,
    /// The largest answer embedded.
    pub(crate) answer_bytes_max: usize,
    /// The state it began with, where it is to be kept.
    pub(crate) initial: Option<&'a Value>,
    /// The id of the deadline or signal that is being handled, unless this write acknowledges it.
    pub(crate) cause: Option<&'a str>,
}

impl Checkpoint {
    /// What the conversation's checkpoint is now; `None` where its state does not serialise.
    pub(crate) fn of(flow: &AnyFlow, core: &Core, writing: &Writing<'_>) -> Result<Self, String> {
        let stand = core.stand();
        let (ephemeral, stub) = match writing.keeping {
            Keeping::Stub(stub) => (false, Some(stub)),
            keeping => (keeping == Keeping::Ephemeral, None),
        };
        let answer = match stand.midway() {
            Some(MidStep::Answered) if writing.cause.is_none() => kept(&stand, writing),
            _ => None,
        };
        let wait = |Wait { question, tries, .. }| Waits { question, tries };
        Ok(Self {
            format: FORMAT,
            flow: flow.plan.name.to_owned(),
            fingerprint: flow.fingerprint.to_string(),
            version: flow.plan.version,
            conversation: core.id.clone(),
            step: stand.step.to_owned(),
            visit: stand.visit,
            state: if stub.is_some() { Value::Null } else { stand.state? },
            sends: stand.sends,
            asked: stand.asked.filter(|asked| stand.waits.is_some() && asked + 1 != stand.sends),
            waits: stand.waits.map(wait),
            answer,
            ticket: writing.ticket,
            ephemeral,
            stub,
            initial: writing.initial.cloned(),
            shown: core.shown().filter(|_| stub.is_none()).map(Arc::unwrap_or_clone),
            came_at: writing.ticket.and(core.came_at()),
            trail: if stub.is_some() { Trail::default() } else { core.trail() },
            log: core.log(writing.cause),
            calls: core.calls.stored(stand.visit),
            changed: stand.changed,
            opened: stand.opened,
            held: None,
            pages: Vec::new(),
        })
    }

    /// Returns the position of the stored visit for recorded calls.
    pub(crate) fn mark(&self) -> Mark {
        self.calls.clone().unwrap_or(Mark { conversation: None, entry: self.visit })
    }

    pub(crate) fn name(&self) -> &str {
        name_of(&self.flow, &self.state)
    }

    /// Returns the owner of the visit's recorded calls.
    pub(crate) fn owner(&self) -> Owner {
        let Mark { conversation, entry } = self.mark();
        let conversation = conversation.map_or_else(|| self.conversation.clone(), String::from);
        Owner::Visit { conversation, entry, step: self.step.clone() }
    }

    pub(crate) fn is_persistent(&self) -> bool {
        self.stub.is_none() && !self.ephemeral
    }

    /// Returns the open wait, if the log records it.
    pub(crate) fn wait(&self) -> Option<&OpenWait> {
        self.log.as_ref()?.wait.as_ref()
    }

    pub(crate) fn awaits_signal(&self, name: &str) -> bool {
        self.wait().is_some_and(|wait| wait.signals().iter().any(|awaited| awaited == name))
    }

    /// Opens the question again whose answer the step was working on, and returns that answer.
    pub(crate) fn reopen_question(&mut self) -> Option<Outcome> {
        let log = self
            .log
            .as_mut()
            .filter(|log| log.wait.is_none() && log.mark.is_some_and(|mark| mark.answered))?;
        let answer = log.undo_answer()?;
        let question = log.outcomes.iter().filter(|one| one.awaited.is_question()).count() as u32;
        (log.wait, log.mark, log.cause) = (Some(OpenWait::new(answer.awaited.clone())), None, None);
        (self.waits, self.answer, self.ticket) = (Some(Waits { question, tries: 0 }), None, None);
        // The failed code may have used the next reply ids.
        (self.calls, self.visit) = (Some(self.mark()), self.visit.saturating_add(1));
        Some(answer)
    }

    /// Records a plain first question in the log, so that a replay can compare it without having an answer.
    pub(crate) fn log_first_question(&mut self) {
        let is_first = self.waits.is_some_and(|waits| waits.question == 0);
        if let Some(shown) = self.shown.as_ref().filter(|_| is_first) {
            let wait = OpenWait::new(Awaited::Question(shown.prompt.clone()));
            self.log.get_or_insert_default().wait.get_or_insert(wait);
        }
    }

    /// The same, but its step runs again from its start and asks anew.
    pub(crate) fn asking_again(self) -> Self {
        let answer = KeptAnswer { sends: 0, tries: 0, message: None, again: true, unkept: false };
        Self { waits: None, answer: Some(answer), log: self.log.map(Log::for_new_visit), ..self }
    }

    /// The same, gone back by a step, which runs again from its start.
    pub(crate) fn back(mut self) -> Self {
        (self.calls, self.changed) = (Some(self.mark().next()), None);
        if let Some(to) = self.trail.back() {
            (self.step, self.state) = (to.step, to.state);
        }
        self.at_its_start()
    }

    /// The same, but its step runs from its start, as a visit of its own: so nothing it says is taken for said.
    pub(crate) fn at_its_start(self) -> Self {
        let question = self.waits.map_or(1, |waits| waits.question.max(1));
        let log = self.log.map(Log::for_new_visit);
        Self { waits: Some(Waits { question, tries: 0 }), answer: None, log, ..self }
    }

    /// Returns `true` if the step resumes by replaying its log.
    pub(crate) fn is_replayable(&self) -> bool {
        self.log.as_ref().is_some_and(Log::is_replayable)
    }

    /// Returns the open wait, if the log records it.
    pub(crate) fn open_wait(&mut self) -> Option<&mut OpenWait> {
        self.log.as_mut()?.wait.as_mut()
    }

    /// Returns the thing that the conversation waits for, if the log records it.
    pub(crate) fn awaited(&self) -> Option<&Awaited> {
        Some(&self.wait()?.awaited)
    }

    /// Returns `true` if the conversation sleeps or waits for a signal.
    pub(crate) fn is_busy(&self) -> bool {
        self.awaited().is_some_and(|awaited| !awaited.is_question())
    }

    /// Returns the cluster time of the next timer.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.wait()?.timeouts.as_ref()?.deadline_ms()
    }

    /// Returns the number of the send that contained the open question.
    pub(crate) fn question_send(&self) -> Option<u32> {
        self.asked.or(self.sends.checked_sub(1)).filter(|_| self.waits.is_some() && !self.is_busy())
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(|error| error.to_string())
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let checkpoint: Self = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        if checkpoint.format > FORMAT {
            return Err(format!(
                "checkpoint format {} is newer than the supported format {FORMAT}; upgrade this \
                 replica",
                checkpoint.format
            ));
        }
        Ok(checkpoint)
    }

    /// What hooks made of the message of this ticket, where it was at work when this was written:
    /// they do not run again for it (guarantee C8). `None` where they have to.
    pub(crate) fn hooked(&self, ticket: TicketId) -> Option<Option<&Message>> {
        let answer = self.answer.as_ref();
        let is_lost = answer.is_some_and(|kept| kept.unkept) && !self.is_replayable();
        let mine = self.ticket == Some(ticket) && !is_lost;
        mine.then(|| answer.and_then(|kept| kept.message.as_ref()))
    }
}

fn kept(stand: &StepPosition, writing: &Writing<'_>) -> Option<KeptAnswer> {
    let FirstAnswer::Answered { message, sends, tries } = &stand.first else { return None };
    let (sends, tries) = (*sends, *tries);
    let message: &Arc<Message> = message;
    // The journal has it; only what hooks made of it has to be kept here.
    if writing.ticket.is_some() && !writing.hooked {
        return Some(KeptAnswer { sends, tries, message: None, again: false, unkept: false });
    }
    let bytes = serde_json::to_vec(&**message).map_or(usize::MAX, |bytes| bytes.len());
    let fits = bytes <= writing.answer_bytes_max;
    let message = fits.then(|| Message::clone(message));
    // With a journaled message what is lost is the hooks' work, and they run again.
    let (again, unkept) = (!fits && writing.ticket.is_none(), !fits && writing.ticket.is_some());
    Some(KeptAnswer { sends, tries, message, again, unkept })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows as each release wrote them.
    const GOLDEN: [&str; 6] = [
        r#"{"format":1,"flow":"order","fingerprint":"1:item,quantity","conversation":"m1.7",
            "step":"quantity","visit":2,"state":{"item":"tea"},"sends":1,"waits":{"question":0}}"#,
        r#"{"format":1,"flow":"order","fingerprint":"1:item,quantity","conversation":"m1.7",
            "step":"item","visit":1,"state":{"item":""},"sends":0}"#,
        r#"{"format":1,"flow":"order","fingerprint":"85944171f73967e8","version":3,
            "conversation":"m1.7","step":"item","visit":1,"state":null,"sends":2,
            "answer":{"sends":1,"tries":2,"message":{"id":"m2","chat":"x:ann","text":"tea",
            "type":"voice","lang":"de"}},"ticket":9,"ephemeral":true,"stub":"a_later_one",
            "initial":{"item":""}}"#,
        // A question with buttons, followed by an idle reminder.
        r#"{"format":1,"flow":"order","fingerprint":"f","version":1,"conversation":"m1.7","step":"item","visit":1,"state":null,"sends":2,"asked":0,"waits":{"question":0},"shown":{"prompt":"1a2b3c4d","token":"5e6f7a8b","choices":[["t","Tea"]],"numbered":true,"ids_shown":true,"opaque":true}}"#,
        // Protocol version 10: every kind of outcome, and a wait with timers.
        r#"{"format":1,"flow":"order","fingerprint":"f","version":1,"conversation":"m1.7","step":"item","visit":1,"state":null,"sends":5,"waits":{"question":4},"log":{"outcomes":[{"awaited":{"question":"1a2b3c4d"},"ending":{"answer":{"id":"m2","chat":"x:ann","text":"tea","type":"text"}}},{"awaited":{"question":"2a2b3c4d"},"ending":"elapsed"},{"awaited":{"question":"3a2b3c4d"},"ending":{"exhausted":3}},{"awaited":{"question":"4a2b3c4d"},"ending":{"undelivered":{"why":"no","window_closed":true}}},{"awaited":"sleep","ending":{"paused":2}},{"awaited":{"signal":"paid"},"ending":{"signal":{"id":"s1","name":"paid","value":20}}}],"wait":{"awaited":{"question":"5a2b3c4d"},"timeouts":{"since_ms":1000,"lasts_ms":900,"resumes":true,"idle":{"after_ms":300,"text":"Hello?","ends":true,"sent":true}}},"signals":[{"id":"s2","name":"approved","value":true}],"lang":"de"}}"#,
        // Protocol version 10: in the middle of a step.
        r#"{"format":1,"flow":"order","fingerprint":"f","version":1,"conversation":"m1.7","step":"item","visit":1,"state":null,"sends":2,"ticket":9,"log":{"mark":{"sends":1,"posts":1,"answered":true},"cause":"deadline-1900-4","overflowed":true}}"#,
    ];

    #[test]
    fn da5_shown_questions_and_logs_are_read_and_written_unchanged() {
        GOLDEN[3..].iter().for_each(|row| crate::codec::golden::json::<Checkpoint>(row));
        let [.., shown, waiting, overflowed] =
            GOLDEN.map(|row| Checkpoint::decode(row.as_bytes()).unwrap());
        assert_eq!((shown.question_send(), shown.is_replayable()), (Some(0), false));
        assert_eq!((waiting.deadline_ms(), waiting.is_replayable()), (Some(1_900), true));
        assert!(!overflowed.is_replayable());
    }

    #[test]
    fn ch2_a_hold_and_pages_are_read_and_written_unchanged() {
        crate::codec::golden::json::<Checkpoint>(
            r#"{"format":1,"flow":"order","fingerprint":"f","version":1,"conversation":"m1.7","step":"item","visit":1,"state":null,"sends":2,"waits":{"question":1},"log":{"wait":{"awaited":{"question":"5a2b3c4d"},"or_signals":["paid"],"cleans_up":true},"overflowed":true},"opened":8,"held":{"why":"no","since_ms":1000,"answer":{"id":"m2","chat":"x:ann","text":"tea","type":"text"},"repeats_call":true},"pages":["1a2b"]}"#,
        );
    }

    #[test]
    fn case_h7_checkpoints_of_every_release_decode() {
        let [waiting, entered, later, ..] = GOLDEN.map(|row| Checkpoint::decode(row.as_bytes()));
        let waiting = waiting.unwrap();
        assert_eq!(waiting.waits, Some(Waits { question: 0, tries: 0 }));
        assert_eq!((waiting.version, waiting.ephemeral, waiting.stub), (1, false, None));
        assert_eq!(entered.unwrap().waits, None);
        let later = later.unwrap();
        let answer = later.answer.clone().unwrap();
        assert_eq!((answer.sends, answer.tries, answer.again), (1, 2, false));
        assert_eq!(answer.message.unwrap().kind, "voice");
        assert_eq!(later.stub, Some(Stub::Unknown));
        assert!(later.hooked(TicketId(9)).unwrap().is_some());
        assert_eq!(later.hooked(TicketId(8)), None);
        let again = Checkpoint::decode(&later.encode().unwrap()).unwrap();
        assert_eq!(again.answer, later.answer);
    }

    #[test]
    fn case_h7_a_checkpoint_of_a_newer_format_says_so() {
        let row = GOLDEN[0].replace(r#""format":1"#, r#""format":2"#);
        let error = Checkpoint::decode(row.as_bytes()).unwrap_err();
        assert!(error.contains("format 2 is newer than the supported format 1"), "{error}");
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(1_000))]
        #[test]
        fn c12_whatever_a_stored_row_holds_is_read_as_it_is_or_refused(
            row in crate::codec::hostile::json_of(&GOLDEN),
            bytes in crate::codec::hostile::bytes(GOLDEN.map(|row| row.as_bytes().to_vec()).into()),
        ) {
            for row in [row.to_string().as_bytes(), &bytes] {
                let Ok(read) = Checkpoint::decode(row) else { continue };
                let once = read.encode().unwrap();
                let again = Checkpoint::decode(&once).unwrap().encode().unwrap();
                assert_eq!(again, once);
            }
        }
    }

    #[test]
    fn m5_checkpoints_are_written_as_the_released_version_writes_them() {
        use crate::codec::golden::json;
        // Row by row what `GOLDEN` has, with every field that can be absent.
        json::<Checkpoint>(
            r#"{"format":1,"flow":"order","fingerprint":"f","version":3,"conversation":"m1.7","step":"item","visit":1,"state":null,"sends":2,"waits":{"question":1,"tries":2},"answer":{"sends":1,"tries":2,"message":{"id":"m2","chat":"x:ann","text":"tea","type":"voice","lang":"de","extra":{"a":1}},"again":true,"unkept":true},"ticket":9,"ephemeral":true,"stub":"not_forwarded","initial":{"item":""}}"#,
        );
        json::<Stub>(r#""unserialisable""#);
    }
}
