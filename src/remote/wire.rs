//! The messages between a bot and the node it is connected to.
//!
//! The connection is one HTTP/1.1 request that neither side ends. Its body carries the [`ClientMessage`]s, the
//! body of the response the [`ServerMessage`]s. Both are *frames* without gaps,
//!
//! ```text
//!   0            4            12              16
//!   ┌────────────┬────────────┬───────────────┬───────────┐
//!   │ bytes (LE) │ id (LE)    │ timeout (LE)  │ bincode … │      `bytes` counts what follows it
//!   └────────────┴────────────┴───────────────┴───────────┘
//! ```
//!
//! `id` names a request, and is 0 in messages that belong to none. `timeout` is the time in ms that a request has
//! left when it is written, and 0 in messages of a node. It stands outside of the encoded part because a
//! request may wait after it was encoded.
//!
//! Invariants: the enums here grow at their end only, and a new variant is sent only to a side that has named a
//! [`VERSION`] with it, or in a group that has agreed on its command level. A node sends the [`SessionUpdate`]s of a
//! session in the order in which it applied them, and before the answer to any command that it applied later.

use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::group::{ExecuteError, Query, QueryResult, Unavailable};
use crate::machine::{Command, EndReason, Grant, Interruptions, JournalRecord, QueueKey, Reply};
use crate::types::{Fence, Incarnation, Prefix, TicketId};

/// Where a node accepts these connections.
pub(crate) const PATH: &str = "/remote";
/// The header in which both sides name their [`VERSION`].
pub(crate) const VERSION_HEADER: &str = "botmesh-remote";
/// What this program speaks. A node also accepts bots of lower versions.
pub(crate) const VERSION: u32 = 1;

/// The longest frame that a node accepts. A larger command could not be forwarded to the leader either.
pub(crate) const CLIENT_FRAME_BYTES_MAX: usize = 8 << 20;
/// The longest frame that a bot accepts.
pub(crate) const SERVER_FRAME_BYTES_MAX: usize = codec::DECODE_BYTES_MAX;

/// A node ends a page of rows with the row that brings it to so many bytes.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;

/// How often a node sends a heartbeat, ms.
pub(crate) const HEARTBEAT_MS: u64 = 250;

const LENGTH_BYTES: usize = 4;
/// Of a frame, after its length.
pub(crate) const HEAD_BYTES: usize = 12;

/// What a bot sends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ClientMessage {
    /// Send a snapshot of this session, and its updates from then on.
    Subscribe(Incarnation),
    /// Execute this. It may wait so many ms for other commands to share a log entry with.
    Execute(Command, u32),
    /// Answer when everything is applied that was committed before.
    Barrier,
    /// Answer this.
    Query(Query),
    /// Answer this as soon as the result differs from the given one.
    WaitForChange(Query, QueryResult),
    /// The request with this id needs no answer any more.
    Cancel(u64),
}

/// What a node sends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ServerMessage {
    /// Sent first, and then every [`HEARTBEAT_MS`].
    Heartbeat {
        /// The group's level of commands.
        level: u32,
        /// The group's time of day, ms.
        time_ms: u64,
    },
    /// The answer to [`ClientMessage::Execute`].
    Executed(Result<Reply, ExecuteError>),
    /// The answer to [`ClientMessage::Barrier`].
    Barrier(Result<(), Unavailable>),
    /// The answer to [`ClientMessage::Query`] and [`ClientMessage::WaitForChange`].
    Result(QueryResult),
    /// A session of this connection changed.
    Session(SessionUpdate),
    /// The node stops: send new requests to another one.
    GoingAway,
}

/// A granted ticket, with everything that its session reads of it without waiting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct GrantDetails {
    pub(crate) grant: Grant,
    /// Whether no other ticket waited behind it.
    pub(crate) alone: bool,
    /// The journaled message it is for, and how many replies were sent under its fence before.
    pub(crate) message: Option<(JournalRecord, u64)>,
    pub(crate) interruptions: Option<Interruptions>,
}

/// What a session reads of the rest of its prefix. Sent with each of its renewals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionContext {
    /// The session's last renewal.
    pub(crate) seq: u64,
    /// Other live sessions with the same replica id, each with its last renewal.
    pub(crate) namesakes: Vec<(Incarnation, u64)>,
    /// The other live replicas of the prefix, in the order in which they were opened.
    pub(crate) replicas: Vec<Incarnation>,
    /// Chats whose outbox the session has to send. If there are many, each renewal names the next ones.
    pub(crate) outboxes: Vec<String>,
    /// The leads of the prefix that are held: name, holder, fence, the holder's replica id.
    pub(crate) leads: Vec<(String, Incarnation, Fence, String)>,
}

/// What happened to a session or to something it has.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SessionUpdate {
    /// A snapshot of the session begins: the tickets up to [`SessionUpdate::SnapshotEnd`] are all it has.
    SnapshotBegin(Incarnation),
    /// The snapshot is complete. Prefix and replica id are the session's.
    SnapshotEnd(Incarnation, Prefix, String, SessionContext),
    /// The session was renewed for so many ms.
    Renewed(Incarnation, u64, SessionContext),
    /// The session ended.
    Ended(Incarnation, EndReason),
    /// The session has this ticket, granted or waiting.
    Ticket(Incarnation, QueueKey, TicketId, Option<GrantDetails>),
    /// A ticket was granted. The details are absent if the grant has ended since.
    Granted(Incarnation, QueueKey, TicketId, Grant, Option<GrantDetails>),
    /// The group took a turn back.
    Revoked(Incarnation, TicketId, Fence),
    /// Another ticket came to stand behind the session's.
    CalledBack(Incarnation, QueueKey),
    /// A ticket ended.
    TicketEnded(Incarnation, Prefix, TicketId),
    /// The session inherited a chat's outbox from one that ended.
    OutboxAdopted(Incarnation, Prefix, String),
    /// The session has something to send in a chat's outbox.
    OutboxReady(Incarnation, Prefix, String),
    /// A message became a dead letter. This belongs to no session.
    DeadLettered {
        /// The bot.
        prefix: Prefix,
        /// The chat.
        chat: String,
        /// The ticket it had.
        ticket: TicketId,
        /// The message's id.
        id: String,
    },
    /// The protocol version of the session's namespace. Sent only to a session that has declared its program.
    NamespaceLevel(Prefix, u32),
}

/// One frame.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) id: u64,
    pub(crate) timeout_ms: u32,
    pub(crate) body: Bytes,
}

/// Encodes a message for a frame. The caller's task does this, not the one that writes the connection.
pub(crate) fn encode(message: &ClientMessage) -> Bytes {
    let mut bytes = Vec::with_capacity(128);
    codec::encode_onto(message, &mut bytes);
    bytes.into()
}

/// Appends a frame with an encoded message.
pub(crate) fn write_frame(id: u64, timeout_ms: u32, body: &[u8], onto: &mut Vec<u8>) {
    // Callers refuse longer messages before.
    let bytes = u32::try_from(HEAD_BYTES + body.len()).unwrap_or(u32::MAX);
    onto.extend_from_slice(&bytes.to_le_bytes());
    onto.extend_from_slice(&id.to_le_bytes());
    onto.extend_from_slice(&timeout_ms.to_le_bytes());
    onto.extend_from_slice(body);
}

/// Appends a frame with a message of a node.
pub(crate) fn write_message(id: u64, message: &ServerMessage, onto: &mut Vec<u8>) {
    let begin = onto.len();
    write_frame(id, 0, &[], onto);
    codec::encode_onto(message, onto);
    let bytes = u32::try_from(onto.len() - begin - LENGTH_BYTES).unwrap_or(u32::MAX);
    onto[begin..begin + LENGTH_BYTES].copy_from_slice(&bytes.to_le_bytes());
}

/// Why a connection cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// No frame begins like this.
    #[error("a frame of {bytes} bytes exceeds the limit of {max}")]
    Length { bytes: usize, max: usize },
    /// The message in it cannot be decoded.
    #[error("failed to decode a frame: {0}")]
    Decode(#[from] DecodeError),
}

/// Cuts received bytes into frames.
#[derive(Debug)]
pub(crate) struct FrameReader {
    received: BytesMut,
    bytes_max: usize,
}

impl FrameReader {
    /// For frames of at most so many bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { received: BytesMut::new(), bytes_max }
    }

    /// Appends received bytes.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// Whether a frame has begun and is not complete.
    pub(crate) fn is_within(&self) -> bool {
        !self.received.is_empty()
    }

    /// The next complete frame.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = self.received.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let bytes = u32::from_le_bytes(*length) as usize;
        if !(HEAD_BYTES..=self.bytes_max).contains(&bytes) {
            return Err(FrameError::Length { bytes, max: self.bytes_max });
        }
        if self.received.len() < LENGTH_BYTES + bytes {
            return Ok(None);
        }
        self.received.advance(LENGTH_BYTES);
        let mut frame = self.received.split_to(bytes).freeze();
        let (id, timeout_ms) = (frame.get_u64_le(), frame.get_u32_le());
        Ok(Some(Frame { id, timeout_ms, body: frame }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l8_frames_come_out_whole_however_they_arrive() {
        let mut bytes = Vec::new();
        write_frame(7, 250, &encode(&ClientMessage::Barrier), &mut bytes);
        write_message(9, &ServerMessage::GoingAway, &mut bytes);
        for length in 1..bytes.len() {
            let mut frames = FrameReader::new(CLIENT_FRAME_BYTES_MAX);
            let mut found = Vec::new();
            for piece in bytes.chunks(length) {
                frames.push(piece);
                while let Some(frame) = frames.next().unwrap() {
                    found.push((frame.id, frame.timeout_ms, frame.body));
                }
            }
            assert_eq!(found.len(), 2);
            assert_eq!((found[0].0, found[0].1), (7, 250));
            assert_eq!(codec::decode::<ClientMessage>(&found[0].2), Ok(ClientMessage::Barrier));
            assert_eq!((found[1].0, found[1].1), (9, 0));
            assert_eq!(codec::decode::<ServerMessage>(&found[1].2), Ok(ServerMessage::GoingAway));
        }
    }

    #[test]
    fn l8_a_frame_beyond_the_bound_is_refused_by_its_head() {
        let mut frames = FrameReader::new(64);
        frames.push(&65u32.to_le_bytes());
        assert_eq!(frames.next().unwrap_err(), FrameError::Length { bytes: 65, max: 64 });
        let mut frames = FrameReader::new(64);
        frames.push(&3u32.to_le_bytes());
        frames.next().unwrap_err();
    }

    #[test]
    fn l8_golden_bytes_of_level_8() {
        let (prefix, chat) = (Prefix::new("p").unwrap(), "c".to_owned());
        let query = Query::Unsent { prefix, chat, sender: Incarnation(5), after: 6, limit: 7 };
        assert_eq!(encode(&ClientMessage::Query(query)), [3, 9, 1, b'p', 1, b'c', 5, 6, 7][..]);
        let unsent = crate::machine::UnsentReplies { entries: Vec::new(), in_doubt: vec![4] };
        let mut frame = Vec::new();
        write_message(0, &ServerMessage::Result(QueryResult::Unsent(Some(unsent))), &mut frame);
        assert_eq!(frame[LENGTH_BYTES + HEAD_BYTES..], [3, 9, 1, 0, 1, 4]);
    }

    #[test]
    fn l8_golden_bytes_of_level_10() {
        let update = SessionUpdate::NamespaceLevel(Prefix::new("p").unwrap(), 10);
        let mut frame = Vec::new();
        write_message(0, &ServerMessage::Session(update), &mut frame);
        assert_eq!(frame[LENGTH_BYTES + HEAD_BYTES..], [4, 12, 1, b'p', 10]);
    }

    /// Version 1 for ever: a bot and a node of different versions meet in every upgrade.
    #[test]
    fn l8_golden_bytes_of_the_first_version() {
        let prefix = Prefix::new("p").unwrap();
        let queue = QueueKey {
            kind: crate::machine::QueueKind::Turn,
            prefix: prefix.clone(),
            name: "c:1".to_owned(),
        };
        let session = Incarnation(5);
        let take = Command::TakeTicket { session, queue: queue.clone(), if_free: false };
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let sent = [
            ClientMessage::Subscribe(session),
            ClientMessage::Execute(take, 5),
            ClientMessage::Barrier,
            ClientMessage::Query(Query::Journal(prefix.clone(), TicketId(3))),
            ClientMessage::WaitForChange(
                Query::Task(prefix.clone(), "t".into()),
                QueryResult::Task(None),
            ),
            ClientMessage::Cancel(4),
        ];
        let all: Vec<String> = sent.iter().map(|message| hex(&encode(message))).collect();
        assert_eq!(all, GOLDEN_CLIENT);
        let grant = Grant { fence: Fence(9), previous: None };
        let record = JournalRecord {
            id: "m".to_owned(),
            channel: "c".to_owned(),
            chat: "c:1".to_owned(),
            body: vec![1],
            attempts: 2,
        };
        let interruptions = Some(Interruptions { times: 1, left: 4 });
        let details =
            GrantDetails { grant, alone: true, message: Some((record, 6)), interruptions };
        let context = SessionContext {
            seq: 1,
            namesakes: vec![(Incarnation(2), 3)],
            replicas: vec![Incarnation(2), Incarnation(6)],
            outboxes: vec!["c:1".to_owned()],
            leads: vec![("l".to_owned(), session, Fence(8), "r".to_owned())],
        };
        let replica = "r".to_owned();
        let answered = [
            ServerMessage::Heartbeat { level: 2, time_ms: 3 },
            ServerMessage::Executed(Ok(Reply::Done)),
            ServerMessage::Executed(Err(ExecuteError::NotExecuted(Unavailable::Overloaded {
                waiting: 1,
            }))),
            ServerMessage::Barrier(Err(Unavailable::NoQuorum { reachable: 1, voters: 3 })),
            ServerMessage::Result(QueryResult::Outbox(Vec::new())),
            ServerMessage::Session(SessionUpdate::SnapshotEnd(
                session,
                prefix.clone(),
                replica,
                context,
            )),
            ServerMessage::Session(SessionUpdate::Granted(
                session,
                queue,
                TicketId(3),
                grant,
                Some(details),
            )),
            ServerMessage::Session(SessionUpdate::Ended(session, EndReason::Expired)),
            ServerMessage::Session(SessionUpdate::TicketEnded(session, prefix, TicketId(3))),
            ServerMessage::GoingAway,
        ];
        let bytes = |message: &ServerMessage| {
            let mut bytes = Vec::new();
            write_message(0, message, &mut bytes);
            hex(&bytes[LENGTH_BYTES + HEAD_BYTES..])
        };
        let all: Vec<String> = answered.iter().map(bytes).collect();
        assert_eq!(all, GOLDEN_SERVER);
    }

    const GOLDEN_CLIENT: [&str; 6] =
        ["0005", "01050500017003633a310005", "02", "0303017003", "0407017001740700", "0504"];
    const GOLDEN_SERVER: [&str; 10] = [
        "000203",
        "010000",
        "0101000201",
        "0201000103",
        "030400",
        "04010501700172010102030202060103633a3101016c05080172",
        "04050500017003633a310309000109000101016d016303633a3101010206010104",
        "04030501",
        "040805017003",
        "05",
    ];
}
