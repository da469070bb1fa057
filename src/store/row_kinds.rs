//! The one list of everything that a bot stores, and of who it belongs to.
//!
//! Re-keying, export and deletion walk this list (see `bot/people`). A row key can be built only from an
//! entry, and an entry needs an [`Owner`], so a new kind of row cannot be left out. `tests/architecture` rejects keys
//! that are built in another way.

use sha2::{Digest, Sha256};

use super::{Expect, Op, user_key};
use crate::machine::calls::{CALLS_SUFFIX, SALT_ROW};
use crate::machine::deadline_rows::DEADLINE_ROWS;
use crate::machine::files::FILE_ROWS;
use crate::machine::waiting::AMEND_ROWS;
use crate::types::{ChatKey, RowKey, Table};

/// Who a kind of data belongs to, and how one chat's part of it is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// No single chat or user.
    Bot,
    /// A user, who has one row for all chats: [`RowKind::of`].
    User,
    /// A chat, which has one row: [`RowKind::of`].
    Chat,
    /// A chat, which has many rows: [`RowKind::item`].
    ChatItems,
    /// A chat, whose rows are at or below [`RowKind::of`]. This key does not reveal the group, so a participant's
    /// rows move with it only if they were written with [`note_member`]. Use `ChatItems` for new kinds.
    ChatDigest,
    /// The chat in the `chat` field of the JSON value. Finding one chat's rows scans the whole kind.
    Field,
    /// Like `Field`, but each row has a twin in [`REMINDER_KEYS`].
    Reminder,
    /// The chats in the JSON array that is the value.
    Recipients,
    /// The chat that the provider names in `Provider::stored_rows`.
    Provider,
    /// A chat or its user, with one row in this table. [`Store::rekey`](super::Store::rekey) moves it.
    Table(Table),
    /// A room's outbox, including the archive of sent replies. `Store::rekey` moves it.
    Outbox,
    /// A chat, which has one outbox that is only listed: [`RowKind::list_of`].
    List,
    /// A chat's dead letters. `Store::rekey` moves them.
    DeadLetters,
}

/// An entry of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowKind {
    name: &'static str,
    prefix: &'static str,
    owner: Owner,
}

macro_rules! row_kinds {
    ($($(#[$doc:meta])* $kind:ident = ($name:literal, $prefix:expr, $owner:expr);)*) => {
        $(
            $(#[$doc])*
            pub(crate) const $kind: RowKind =
                RowKind { name: $name, prefix: $prefix, owner: $owner };
        )*

        /// Every kind, in the order in which a chat's rows are moved and deleted.
        pub(crate) const ALL: &[RowKind] = &[$($kind),*];
    };
}

// The name in an export, the key prefix, and the owner.
row_kinds! {
    USER_STATE = ("user", "", Owner::Table(Table::User));
    CONVERSATIONS = ("conversation", "", Owner::Table(Table::Checkpoint));
    CHAT_STATE = ("chat", "", Owner::Table(Table::Chat));
    /// The records of calls and updates. Its "prefix" follows the chat key.
    CALLS = ("calls", CALLS_SUFFIX, Owner::Table(Table::Chat));
    /// The time at which the state machine sends the chat a message. See [`Op::set_deadline`].
    DEADLINES = ("deadline", DEADLINE_ROWS, Owner::Table(Table::Kv));
    REPLIES = ("replies", "", Owner::Outbox);
    /// The messages that a visitor has sent on the chat page. Its "prefix" is a channel.
    VISITOR_MESSAGES = ("page_messages", "botmesh.page", Owner::List);
    DEAD_LETTERS = ("dead_letters", "", Owner::DeadLetters);

    // The next turn under a new key reads these, so they move first.
    /// The parts of a long conversation that do not fit into its checkpoint or its row of calls.
    PAGES = ("conversation_pages", "botmesh.pages/", Owner::ChatItems);
    ACCESS = ("access", "botmesh.access/", Owner::User);
    HANDOFFS = ("with_a_person", "botmesh.person/", Owner::Chat);
    /// The open question has to be repeated after a handoff. The value is the user's language.
    PAUSES = ("paused", "botmesh.paused/", Owner::Chat);
    /// A flow that starts when the handoff ends.
    WAITING_FLOWS = ("waiting_flow", "botmesh.entering/", Owner::Chat);
    HISTORY = ("history", "botmesh.history/", Owner::Chat);
    FIRST_CONTACTS = ("first_message", "botmesh.contact/", Owner::Chat);
    RECENT_INPUT = ("recent_input", "botmesh.input/", Owner::Chat);
    BUTTON_TITLES = ("button_titles", "botmesh.titles/", Owner::Chat);
    /// The single-use buttons that were tapped, and the tokens of the latest ones that were sent.
    SINGLE_USE = ("single_use_buttons", "botmesh.single-use/", Owner::ChatItems);
    /// The replies that a handler or step has sent while its message is not acknowledged yet.
    SENT_REPLIES = ("sent_replies", "botmesh.sent/", Owner::Chat);

    TAGS = ("tags", "botmesh.said/", Owner::ChatDigest);
    /// The replicas that did not know a message's flow.
    ROUTING = ("routing", "botmesh.looked/", Owner::ChatDigest);
    /// Leads to the rows of the `ChatDigest` kinds, so it moves after them.
    MEMBERS = ("group_member", "botmesh.member/", Owner::Chat);
    RECEIPTS = ("receipts", "botmesh.receipts/", Owner::ChatItems);
    /// The idempotency keys of accepted signals.
    SIGNAL_KEYS = ("signal_keys", "botmesh.signal/", Owner::ChatItems);
    /// Lists a held conversation, so that operators find it without reading every checkpoint.
    HOLDS = ("held", "botmesh.held/", Owner::Chat);
    /// The calls, signals and messages that a conversation could not use.
    LEFTOVERS = ("leftovers", "botmesh.leftover/", Owner::ChatItems);

    DEFERRED = ("deferred", "botmesh.later:", Owner::Field);
    RECIPIENTS = ("broadcasts", "botmesh.broadcast-chats/", Owner::Recipients);
    REMINDERS = ("reminders", "botmesh.remind/", Owner::Reminder);
    UNDELIVERED = ("undelivered", "botmesh.undelivered/", Owner::Field);
    /// When and why a message became a dead letter.
    DEAD_CAUSES = ("dead_letter_causes", "botmesh.dead-cause/", Owner::Field);
    /// Moves last: a provider may infer from its rows that a move is complete.
    PROVIDER_ROWS = ("provider", "botmesh.kept:", Owner::Provider);

    /// Written, moved and deleted together with its twin in [`REMINDERS`].
    REMINDER_KEYS = ("reminder_keys", "botmesh.reminder/", Owner::Bot);
    /// Receipts stored before protocol version 9. They name no chat, and expire after seven days.
    OLD_RECEIPTS = ("old_receipts", "botmesh.receipt:", Owner::Bot);
    /// The state machine's record of a chat's former keys. It expires with the message ids that it deduplicates.
    FORMER_KEYS = ("former_keys", "botmesh.moved:", Owner::Bot);
    /// Chats share files by content. A file expires after the last row that refers to it is gone.
    FILES = ("files", FILE_ROWS, Owner::Bot);
    BROADCASTS = ("broadcast_progress", "botmesh.broadcast/", Owner::Bot);
    BROADCAST_EDITS = ("broadcast_edits", "botmesh.broadcast-edited/", Owner::Bot);
    /// The earliest time of the next attempt at a message or job, or a note about a message's failed attempts. It names no chat, and expires.
    RETRY_DELAYS = ("retry_delays", "botmesh.retry/", Owner::Bot);
    /// Never stored: a write to this key changes a journaled message. See `store/waiting.rs`.
    AMENDMENTS = ("amendments", AMEND_ROWS, Owner::Bot);
    /// The `traceparent` of a message's webhook, under a hash of the message. It names no chat, and expires.
    TRACES = ("traces", "botmesh.trace/", Owner::Bot);
    /// The result of an operator's command to a conversation. It names no chat, and expires.
    COMMAND_RESULTS = ("command_results", "botmesh.command/", Owner::Bot);
    CALL_SALT = ("call_salt", SALT_ROW, Owner::Bot);
    JOB_CALLS = ("job_calls", "botmesh.job-calls/", Owner::Bot);
    SHARED_STATE = ("shared", "botmesh.shared/", Owner::Bot);
    /// Asks other replicas to wait with their updates of a shared value. It expires.
    SHARED_CLAIMS = ("shared_claims", "botmesh.shared-claim/", Owner::Bot);
    CURSORS = ("cursors", "botmesh.cursor:", Owner::Bot);
    /// The size of each chat page upload, by its digest.
    UPLOADS = ("uploads", "botmesh.upload/", Owner::Bot);
    /// The sum of those sizes, and each visitor's bytes under a hash. A visitor's row names no chat, and expires.
    UPLOAD_COUNTS = ("upload_counts", "botmesh.uploaded/", Owner::Bot);
    WEBCHAT = ("webchat", "botmesh.webchat/", Owner::Bot);
}

impl RowKind {
    pub(crate) const fn name(self) -> &'static str {
        self.name
    }

    pub(crate) const fn prefix(self) -> &'static str {
        self.prefix
    }

    pub(crate) const fn owner(self) -> Owner {
        self.owner
    }

    /// Returns the row whose key is the prefix followed by `rest`.
    pub(crate) fn row(self, rest: impl std::fmt::Display) -> RowKey {
        let table = if let Owner::Table(table) = self.owner { table } else { Table::Kv };
        RowKey::new(table, format!("{}{rest}", self.prefix))
    }

    /// Returns a chat's row. If the chat has many, their keys start with this one.
    pub(crate) fn of(self, chat: &ChatKey) -> RowKey {
        if self.owner == Owner::Table(Table::Chat) {
            return RowKey::new(Table::Chat, chat.canonical() + self.prefix);
        }
        self.row(match self.owner {
            Owner::Table(Table::User) => user_key(chat),
            Owner::Table(_) => chat.canonical(),
            Owner::User => digest(&user_key(chat)),
            Owner::ChatDigest => digest(&chat.canonical()),
            _ => name_of(chat),
        })
    }

    /// Returns the made-up chat whose outbox holds a chat's [`Owner::List`].
    pub(crate) fn list_of(self, chat: &ChatKey) -> ChatKey {
        ChatKey::new(self.prefix, digest(&chat.canonical()))
    }

    /// Returns one of a chat's rows of an [`Owner::ChatItems`] kind.
    pub(crate) fn item(self, chat: &ChatKey, item: impl std::fmt::Display) -> RowKey {
        self.row(format_args!("{}:{item}", name_of(chat)))
    }
}

/// Returns the write that lets a group find this participant's [`Owner::ChatDigest`] rows for `ttl_ms`.
pub(crate) fn note_member(chat: &ChatKey, ttl_ms: u64) -> Option<Op> {
    chat.participant.as_ref()?;
    let value = serde_json::json!({ "chat": chat }).to_string().into_bytes();
    Some(Op::Put { row: MEMBERS.of(chat), value, expect: Expect::Any, ttl_ms: Some(ttl_ms) })
}

/// Returns a hash that stands for a text of any length in a key.
pub(crate) fn digest(text: &str) -> String {
    Sha256::digest(text).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Returns what stands for a chat in a key. A participant's name starts with the group's, so all participants are
/// found when the group's key changes.
pub(crate) fn name_of(chat: &ChatKey) -> String {
    let room = digest(&chat.room());
    match &chat.participant {
        None => room,
        Some(participant) => format!("{room}/{}", digest(participant)),
    }
}
