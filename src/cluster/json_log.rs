//! Log lines in JSON (guarantee LG1).
//!
//! A log shipper needs every line to be one object, including the few that bypass `tracing`: the last words of a
//! process, and the output of its children. The format is therefore a switch for the whole process.

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use tracing::Level;

use crate::redact::controls_terminal;

/// Docker and the supervisor split lines of 16 KiB, so a line is truncated inside its strings before that.
const LINE_BYTES_MAX: usize = 15 * 1024;
/// The limit for one string, which leaves space for the fields after it.
const STRING_BYTES_MAX: usize = 7 * 1024;

static IS_ON: AtomicBool = AtomicBool::new(false);
static NODE: OnceLock<String> = OnceLock::new();

pub fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

pub fn set_on(is_on: bool) {
    IS_ON.store(is_on, Ordering::Relaxed);
}

/// Adds the node's name to all later lines.
pub fn set_node(name: &str) {
    NODE.get_or_init(|| name.to_owned());
}

/// Writes a message to stderr in the log's format, regardless of the log filter.
pub fn print(level: Level, message: &str) {
    if is_on() {
        Line::new(level, "botmesh", message).print();
    } else {
        // One write, so that the line does not mix with another process's line. Stderr may be closed.
        let _ = std::io::stderr().write_all(format!("{message}\n").as_bytes());
    }
}

/// Returns a line of another program's output as a line of JSON. A JSON object stays unchanged.
pub fn wrap(target: &str, output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let text = text.trim_end();
    if text.starts_with('{') && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() {
        return format!("{text}\n");
    }
    Line::new(Level::INFO, target, text).finish()
}

/// An unfinished line. Add all properties before the first field.
pub struct Line {
    text: String,
    has_fields: bool,
}

impl Line {
    pub fn new(level: Level, target: &str, message: &str) -> Self {
        let now = humantime::format_rfc3339_micros(SystemTime::now());
        let text = format!(r#"{{"timestamp":"{now}","level":"{level}""#);
        let mut line = Self { text, has_fields: false };
        line.property("target", target);
        if let Some(node) = NODE.get() {
            line.property("node", node);
        }
        line.property("message", message);
        line
    }

    /// Adds a string to the line's own object.
    pub fn property(&mut self, name: &str, value: &str) {
        self.text.push(',');
        self.push_string(name);
        self.text.push(':');
        self.push_string(value);
    }

    /// Adds a value to the object `fields`, in which no name can collide with a property.
    pub fn field(&mut self, name: &str, value: &serde_json::Value) {
        if self.text.len() + name.len() >= LINE_BYTES_MAX {
            return;
        }
        let had_fields = std::mem::replace(&mut self.has_fields, true);
        self.text.push_str(if had_fields { "," } else { r#","fields":{"# });
        self.push_string(name);
        self.text.push(':');
        match value.as_str() {
            Some(text) => self.push_string(text),
            None => self.text.push_str(&value.to_string()),
        }
    }

    /// Returns the line with its line break.
    pub fn finish(mut self) -> String {
        self.text.push_str(if self.has_fields { "}}\n" } else { "}\n" });
        self.text
    }

    /// Writes the line to stderr with one system call, so that it does not mix with another process's line.
    pub fn print(self) {
        // Stderr may be closed.
        let _ = std::io::stderr().write_all(self.finish().as_bytes());
    }

    fn push_string(&mut self, value: &str) {
        let end = LINE_BYTES_MAX.min(self.text.len() + STRING_BYTES_MAX);
        self.text.push('"');
        // Writing to a string cannot fail.
        for (at, c) in value.char_indices() {
            if self.text.len() > end {
                let _ = write!(self.text, " [{} more bytes omitted]", value.len() - at);
                break;
            }
            match c {
                '"' | '\\' => self.text.extend(['\\', c]),
                '\n' => self.text.push_str("\\n"),
                _ if controls_terminal(c) => {
                    let _ = write!(self.text, "\\u{:04x}", u32::from(c));
                }
                _ => self.text.push(c),
            }
        }
        self.text.push('"');
    }
}
