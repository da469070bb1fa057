//! Limits the length of log events, which can quote errors from a platform or a handler.

use std::io::{self, Write};

const EVENT_BYTES_MAX: usize = 16 * 1024;

/// Truncates each write. `tracing_subscriber` passes one whole event to each call.
pub(crate) struct Truncating<W>(pub(crate) W);

impl<W: Write> Write for Truncating<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        if event.len() <= EVENT_BYTES_MAX {
            self.0.write_all(event)?;
        } else {
            let start = event[..EVENT_BYTES_MAX].utf8_chunks().next().map_or("", |it| it.valid());
            let line = format!("{start} [{} more bytes omitted]\n", event.len() - start.len());
            self.0.write_all(line.as_bytes())?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn t4_a_long_log_event_is_truncated_between_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let output = Arc::new(file.reopen().unwrap());
        let log = tracing_subscriber::fmt().with_writer(move || Truncating(output.clone()));
        tracing::subscriber::with_default(log.with_ansi(false).finish(), || {
            tracing::warn!(error = "€".repeat(1 << 20), "long");
            tracing::warn!("short");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 2);
        assert!(lines[0].len() < EVENT_BYTES_MAX + 40 && lines[0].ends_with("more bytes omitted]"));
        assert!(lines[1].ends_with("short"));
    }
}
