//! Extracts the text and the first file from a rich message, which is a tree of blocks.
//!
//! The recursion is limited by the JSON parser, which rejects more than 128 levels.

use serde_json::Value;

/// The fields of a block that contain text or other blocks, in reading order.
const CONTENT: [&str; 8] =
    ["summary", "text", "expression", "blocks", "items", "cells", "caption", "credit"];
/// The fields of a block that contain a file.
const FILES: [&str; 5] = ["photo", "video", "animation", "audio", "voice_note"];

/// Returns the plain text of a rich message, with one line for each block or table row.
pub(super) fn text(message: &Value) -> String {
    let mut lines = Vec::new();
    push_block(message, &mut lines);
    lines.retain(|line| !line.is_empty());
    lines.join("\n")
}

/// Returns the first block that contains a file.
pub(super) fn first_file(block: &Value) -> Option<&Value> {
    if FILES.iter().any(|field| block.get(field).is_some()) {
        return Some(block);
    }
    let children = block.get("blocks").or_else(|| block.get("items"))?;
    children.as_array()?.iter().find_map(first_file)
}

fn push_block(block: &Value, lines: &mut Vec<String>) {
    for field in CONTENT {
        let Some(value) = block.get(field) else { continue };
        match field {
            "blocks" | "items" => list(value).iter().for_each(|child| push_block(child, lines)),
            "cells" => lines.extend(
                list(value)
                    .iter()
                    .map(|row| list(row).iter().map(inline).collect::<Vec<_>>().join("\t")),
            ),
            // A file's caption has no type, and can contain a credit.
            "caption" if value.is_object() && value.get("type").is_none() => {
                push_block(value, lines)
            }
            _ => lines.push(inline(value)),
        }
    }
}

/// Returns formatted text without its formatting. The value is a string, a list or a span.
fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(spans) => spans.iter().map(inline).collect(),
        span => {
            let fields = ["text", "alternative_text", "expression"];
            fields.iter().find_map(|field| span.get(field)).map(inline).unwrap_or_default()
        }
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
