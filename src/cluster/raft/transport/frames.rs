//! What a kept connection between two nodes carries in the place of HTTP messages: frames.
//!
//! ```text
//!   0        4      5        13             15
//!   ┌────────┬──────┬────────┬──────────────┬─────────┬────────┐
//!   │ length │ kind │ number │ notes length │ notes … │ body … │
//!   └────────┴──────┴────────┴──────────────┴─────────┴────────┘
//! ```
//!
//! Integers are little-endian; the length counts what follows it. An answer has the number of its question.
//! The body is that of the same message over HTTP. What is said in a header there is a *note* here: its index,
//! its length in two bytes, and its value. A reader passes over notes that it does not know, and closes the
//! connection at anything else.
//!
//! Invariants: a frame is written at once, from one buffer. A length claims no memory before its bytes come.

use std::io;

use axum::http::HeaderValue;
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::codec::DECODE_BYTES_MAX;

const LENGTH_BYTES: usize = 4;
/// Before the notes.
const HEAD_BYTES: usize = 15;
/// What a frame may have: as much as decodes, and its head and notes.
pub(crate) const FRAME_BYTES_MAX: usize = DECODE_BYTES_MAX + (64 << 10);
/// A longer note is left out: the next message says the same.
const NOTE_BYTES_MAX: usize = 8 << 10;
/// Read at a time, at the least.
const READ_BYTES: usize = 16 << 10;
/// A larger buffer is not kept for the next frame.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// What a frame is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    /// A leader's log entries.
    Append = 1,
    /// What became of them.
    Answer = 2,
    /// Nothing, for a reason; its body is JSON.
    Refusal = 3,
}

impl FrameKind {
    fn of(byte: u8) -> Option<Self> {
        [Self::Append, Self::Answer, Self::Refusal].into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// Why nothing more is read from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the connection closed after {came} bytes of a frame")]
    CutOff { came: usize },
    #[error("a frame of {bytes} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("unknown frame kind {found}; the other node may run a newer version")]
    UnknownKind { found: u8 },
    #[error("unexpected {found:?} frame")]
    Unexpected { found: FrameKind },
    #[error("malformed frame: invalid {part}")]
    Malformed { part: &'static str },
}

/// What is said with a message besides: in headers over HTTP, in notes here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    /// See [`crate::raft::membership::levels::HEADER`].
    pub(crate) level: Option<HeaderValue>,
    /// See [`crate::raft::membership::liveness::HEADER`].
    pub(crate) tolerance: Option<HeaderValue>,
    /// See [`crate::raft::time::renewal_age::HEADER`].
    pub(crate) clock: Option<HeaderValue>,
    /// See [`super::raft_network::HELD`].
    pub(crate) held: bool,
}

const LEVEL: u8 = 1;
const TOLERANCE: u8 = 2;
const CLOCK: u8 = 3;
const HELD: u8 = 4;

impl Notes {
    fn write(&self, frame: &mut Vec<u8>) {
        let said = [(LEVEL, &self.level), (TOLERANCE, &self.tolerance), (CLOCK, &self.clock)];
        let said = said.into_iter().filter_map(|(index, value)| Some((index, value.as_ref()?)));
        let said = said.map(|(index, value)| (index, value.as_bytes()));
        for (index, value) in said.chain(self.held.then_some((HELD, &b""[..]))) {
            if value.len() <= NOTE_BYTES_MAX {
                frame.push(index);
                frame.extend_from_slice(&(value.len() as u16).to_le_bytes());
                frame.extend_from_slice(value);
            }
        }
    }

    fn read(mut bytes: Bytes) -> Result<Self, FrameError> {
        const MALFORMED: FrameError = FrameError::Malformed { part: "notes" };
        let mut notes = Self::default();
        while !bytes.is_empty() {
            let &[index, low, high, ..] = &bytes[..] else { return Err(MALFORMED) };
            let length = usize::from(u16::from_le_bytes([low, high]));
            bytes.advance(3);
            if bytes.len() < length {
                return Err(MALFORMED);
            }
            let value = bytes.split_to(length);
            let value = || HeaderValue::from_maybe_shared(value).map_err(|_| MALFORMED);
            match index {
                LEVEL => notes.level = Some(value()?),
                TOLERANCE => notes.tolerance = Some(value()?),
                CLOCK => notes.clock = Some(value()?),
                HELD => notes.held = true,
                _ => {}
            }
        }
        Ok(notes)
    }
}

/// Begins a frame in an empty buffer; the caller appends its body, and [`finish`] completes it.
pub(crate) fn begin(kind: FrameKind, number: u64, notes: &Notes, frame: &mut Vec<u8>) {
    frame.clear();
    frame.extend_from_slice(&[0; LENGTH_BYTES]);
    frame.push(kind as u8);
    frame.extend_from_slice(&number.to_le_bytes());
    frame.extend_from_slice(&[0; 2]);
    notes.write(frame);
    let length = (frame.len() - HEAD_BYTES) as u16;
    frame[HEAD_BYTES - 2..HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Completes a frame.
pub(crate) fn finish(frame: &mut [u8]) -> Result<(), FrameError> {
    let bytes = frame.len() - LENGTH_BYTES;
    if bytes > FRAME_BYTES_MAX {
        return Err(FrameError::TooLarge { bytes });
    }
    frame[..LENGTH_BYTES].copy_from_slice(&(bytes as u32).to_le_bytes());
    Ok(())
}

/// Lets the memory of a large frame go.
pub(crate) fn trim(frame: &mut Vec<u8>) {
    if frame.capacity() > KEPT_BYTES_MAX {
        *frame = Vec::new();
    }
}

/// A frame that has come.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) number: u64,
    pub(crate) notes: Notes,
    pub(crate) body: Bytes,
}

/// A connection that carries frames both ways.
#[derive(Debug)]
pub(crate) struct Connection<S> {
    stream: S,
    /// What has come of the next frame.
    came: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, came: BytesMut::new() }
    }

    /// Writes a whole frame. Dropped half-way it leaves a connection that is of no more use.
    pub(crate) async fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        self.stream.write_all(frame).await?;
        self.stream.flush().await
    }

    /// The next frame; `None` where the other end has closed the connection between two.
    pub(crate) async fn read(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some(frame) = self.next()? {
                return Ok(Some(frame));
            }
            self.came.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.came).await? == 0 {
                return match self.came.len() {
                    0 => Ok(None),
                    came => Err(FrameError::CutOff { came }),
                };
            }
        }
    }

    /// Takes the next frame out of what has come, if it is whole.
    fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some((length, rest)) = self.came.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let bytes = u32::from_le_bytes(*length) as usize;
        if bytes > FRAME_BYTES_MAX {
            return Err(FrameError::TooLarge { bytes });
        }
        if bytes < HEAD_BYTES - LENGTH_BYTES {
            return Err(FrameError::Malformed { part: "length" });
        }
        // Judged before the rest has come: who speaks something else is not waited for.
        let Some(&kind) = rest.first() else { return Ok(None) };
        let kind = FrameKind::of(kind).ok_or(FrameError::UnknownKind { found: kind })?;
        if rest.len() < bytes {
            return Ok(None);
        }
        let mut frame = self.came.split_to(LENGTH_BYTES + bytes).freeze();
        if bytes > KEPT_BYTES_MAX {
            self.came = BytesMut::from(&self.came[..]);
        }
        frame.advance(LENGTH_BYTES + 1);
        let number = frame.get_u64_le();
        let notes = usize::from(frame.get_u16_le());
        if notes > frame.len() {
            return Err(FrameError::Malformed { part: "notes" });
        }
        let notes = Notes::read(frame.split_to(notes))?;
        Ok(Some(Frame { kind, number, notes, body: frame }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::duplex;

    use super::*;
    use crate::codec::hostile;

    fn frame(number: u64, body: &[u8]) -> Vec<u8> {
        let value = |text| Some(HeaderValue::from_static(text));
        let notes =
            Notes { level: value("4 9=1"), tolerance: None, clock: value("71"), held: true };
        let mut frame = b"left over".to_vec();
        begin(FrameKind::Append, number, &notes, &mut frame);
        frame.extend_from_slice(body);
        finish(&mut frame).unwrap();
        frame
    }

    /// What a reader makes of bytes after which the connection ends.
    async fn read(bytes: &[u8]) -> (Vec<Frame>, Result<(), FrameError>) {
        let (mut near, far) = duplex(7);
        let bytes = bytes.to_vec();
        let writing = tokio::spawn(async move {
            // The reader may close it first.
            let _ = near.write_all(&bytes).await;
        });
        let (mut connection, mut frames) = (Connection::new(far), Vec::new());
        let ended = loop {
            match connection.read().await {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        drop(connection);
        writing.await.unwrap();
        (frames, ended)
    }

    #[tokio::test]
    async fn frames_come_out_as_they_went_in() {
        let (frames, ended) = read(&[frame(7, b"first"), frame(8, b"")].concat()).await;
        ended.unwrap();
        let [first, second] = &frames[..] else { panic!("{frames:?}") };
        assert_eq!(
            (first.kind, first.number, &first.body[..]),
            (FrameKind::Append, 7, &b"first"[..])
        );
        assert_eq!((second.number, second.body.len()), (8, 0));
        let Notes { level, tolerance, clock, held } = &first.notes;
        let text = |value: &Option<HeaderValue>| value.clone().map(|it| it.as_bytes().to_vec());
        assert_eq!((text(level), text(clock)), (Some(b"4 9=1".to_vec()), Some(b"71".to_vec())));
        assert_eq!((tolerance, *held), (&None, true));
    }

    #[tokio::test]
    async fn m5_a_note_that_is_not_known_is_passed_over() {
        let mut newer = frame(7, b"body");
        newer.splice(HEAD_BYTES..HEAD_BYTES, [200, 2, 0, b'h', b'i']);
        newer[HEAD_BYTES - 2] += 5;
        finish(&mut newer).unwrap();
        let (frames, ended) = read(&newer).await;
        ended.unwrap();
        assert_eq!(frames, read(&frame(7, b"body")).await.0);
    }

    #[tokio::test]
    async fn m3_a_frame_that_is_cut_off_too_large_or_of_another_kind_ends_the_connection() {
        let whole = frame(7, b"body");
        let (frames, ended) = read(&[&whole[..], &whole[..9]].concat()).await;
        assert_eq!(frames.len(), 1);
        assert!(matches!(ended, Err(FrameError::CutOff { came: 9 })), "{ended:?}");

        let bytes = FRAME_BYTES_MAX + 1;
        let (_, ended) = read(&(bytes as u32).to_le_bytes()).await;
        assert!(matches!(ended, Err(FrameError::TooLarge { bytes: found }) if found == bytes));
        let ended = finish(&mut vec![0; LENGTH_BYTES + bytes]);
        assert!(matches!(ended, Err(FrameError::TooLarge { .. })), "{ended:?}");

        let mut other = whole.clone();
        other[LENGTH_BYTES] = 77;
        let (_, ended) = read(&other[..6]).await;
        assert!(matches!(ended, Err(FrameError::UnknownKind { found: 77 })), "{ended:?}");
        let (_, ended) = read(b"GET / HTTP/1.1\r\n\r\n").await;
        ended.unwrap_err();
    }

    #[test]
    fn m3_a_length_claims_no_memory() {
        let mut connection = Connection::new(tokio::io::empty());
        connection.came.extend_from_slice(&(FRAME_BYTES_MAX as u32).to_le_bytes());
        connection.came.extend_from_slice(&[FrameKind::Append as u8]);
        assert!(connection.next().unwrap().is_none());
        assert!(connection.came.capacity() < 1 << 10);
    }

    proptest! {
        #[test]
        fn m3_whatever_comes_is_a_frame_or_an_error(
            bytes in hostile::bytes(vec![[frame(1, b"one"), frame(2, b"two")].concat()]),
        ) {
            let mut connection = Connection::new(tokio::io::empty());
            connection.came.extend_from_slice(&bytes);
            while let Ok(Some(_)) = connection.next() {}
        }
    }
}
