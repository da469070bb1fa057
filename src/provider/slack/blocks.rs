//! Describes the content that Slack supports, and converts it to Block Kit.

use serde_json::{Value, json};

use super::text::escape;
use crate::content::{
    Bound, Button, Content, Kind, List, Media, MediaKind, Platform, Row, Rules, Run, Unit,
    has_qualified_host,
};

/// The start of a link button's `action_id`. Slack reports taps on links too.
pub(super) const LINK_ACTION: &str = "botmesh.link.";
/// The limit on the text of a button, an option, its description and its group.
const LABEL: Bound = Bound::new(75, Unit::Utf16);
const PLACEHOLDER: Bound = Bound::new(150, Unit::Utf16);
const ALT_TEXT: Bound = Bound::new(2_000, Unit::Utf16);
/// `chat.update` rejects a longer `text`.
const NOTIFICATION: Bound = Bound::new(4_000, Unit::Bytes);
const URL_BYTES_MAX: usize = 3_000;
/// Slack does not document its limit on the size of all blocks, which is about 12,000 characters.
const FORMATTED_RUNS_MAX: usize = 100;

pub(super) fn platform() -> Platform {
    Platform::text_only("Slack")
        .echoes_button_ids()
        .rules(&SlackRules)
        .text_max(4_000, Unit::Utf16)
        .native(&[Kind::Photo, Kind::Markup, Kind::Native])
        .buttons(25, LABEL)
        .rows(100, LABEL)
        .links(25)
        // Slack shares a file in the background, so its message cannot be relied on for a question.
        .buttons_apart_from_media()
        .edits()
        .files(&Kind::MEDIA, 1 << 30)
}

#[derive(Debug)]
struct SlackRules;

impl Rules for SlackRules {
    fn runs_max(&self, runs: &[Run]) -> usize {
        runs.len().min(4 * FORMATTED_RUNS_MAX)
    }

    fn entities_max(&self) -> Option<usize> {
        Some(FORMATTED_RUNS_MAX)
    }

    fn accepts_link_button(&self, url: &str) -> bool {
        url.len() <= URL_BYTES_MAX
    }

    fn unmet_requirement(&self, _kind: MediaKind, media: &Media) -> Option<&'static str> {
        match &media.url {
            _ if media.is_file() => None,
            None => Some("a file id cannot be sent, so a file must be uploaded or have a URL"),
            Some(url) if url.len() > URL_BYTES_MAX || !has_qualified_host(url) => {
                Some("an image's URL must have a domain and at most 3,000 characters")
            }
            Some(_) if media.is_none_of(&["image/jpeg", "image/png", "image/gif"]) => {
                Some("an image sent by URL must be JPEG, PNG or GIF")
            }
            Some(_) => None,
        }
    }
}

/// Returns the arguments that describe a message, without its address.
pub(super) fn message(content: &Content) -> Value {
    let image = content.media.as_ref().map(|media| media.file_name());
    let text = image.filter(|_| content.text.is_empty()).unwrap_or_else(|| content.text.clone());
    // Slack shows `text` in notifications, and the blocks in the chat.
    let mut body = json!({ "text": NOTIFICATION.cut(&escape(&text)), "parse": "none" });
    if let Some(Value::Object(fields)) = content.native.as_ref().map(|native| &native.json) {
        // An edit would otherwise keep the old blocks.
        body["blocks"] = json!([]);
        for (name, value) in fields {
            body[name] = value.clone();
        }
        return body;
    }
    (body["blocks"], body["mrkdwn"]) = (blocks(content).into(), false.into());
    if content.is_markdown() {
        (body["unfurl_links"], body["unfurl_media"]) = (false.into(), false.into());
    }
    body
}

/// Returns the content without formatting and with its image as a link, if that differs.
pub(super) fn simplified(content: &Content) -> Option<Content> {
    let image = content.media.as_ref().and_then(|media| media.url.as_deref());
    if content.native.is_some() || (image.is_none() && content.runs.is_empty()) {
        return None;
    }
    let mut text = String::new();
    for same in content.as_runs().chunk_by(|a, b| a.link == b.link) {
        text.extend(same.iter().map(|run| run.text.as_str()));
        if let Some(url) = same[0].link.as_ref().filter(|url| same[0].text != **url) {
            text.extend([" (", url, ")"]);
        }
    }
    let text = format!("{text}\n{}", image.unwrap_or_default()).trim().to_owned();
    // Markdown needs a run to keep its link previews turned off.
    Some(Content { runs: vec![Run::plain(&*text)], text, media: None, ..content.clone() })
}

pub(super) fn blocks(content: &Content) -> Vec<Value> {
    let mut blocks: Vec<Value> = rich_text(content).into_iter().collect();
    if let Some(media) = &content.media
        && let Some(url) = &media.url
    {
        let name = media.file_name();
        let alt = if content.text.trim().is_empty() { &name } else { &content.text };
        blocks.push(json!({ "type": "image", "image_url": url, "alt_text": ALT_TEXT.cut(alt) }));
    }
    let buttons: Vec<Value> = content.buttons.iter().enumerate().map(button).collect();
    for elements in [content.list.iter().map(select).collect(), buttons] {
        if !elements.is_empty() {
            blocks.push(json!({ "type": "actions", "elements": elements }));
        }
    }
    blocks
}

/// Returns the text as a block, or `None` if it is blank.
fn rich_text(content: &Content) -> Option<Value> {
    let mut runs = content.as_runs();
    runs.retain(|run| !run.fallback && !run.text.is_empty());
    let container = |run: &Run| match run {
        _ if run.block.is_some() || (run.code && run.text.contains('\n')) => {
            "rich_text_preformatted"
        }
        Run { quote: true, .. } => "rich_text_quote",
        _ => "rich_text_section",
    };
    let mut parts = Vec::new();
    for same in runs.chunk_by_mut(|a, b| container(a) == container(b)) {
        let kind = container(&same[0]);
        let is_code = kind == "rich_text_preformatted";
        // Each container starts on a new line.
        if !parts.is_empty() && !is_code && same[0].text.starts_with('\n') {
            same[0].text.remove(0);
        }
        if let Some(last) = same.last_mut().filter(|last| last.text.ends_with('\n')) {
            last.text.pop();
        }
        let elements: Vec<Value> = same.iter().flat_map(|run| elements(run, is_code)).collect();
        if !elements.is_empty() {
            parts.push(json!({ "type": kind, "elements": elements }));
        }
    }
    let is_blank = parts.is_empty() || content.text.trim().is_empty();
    (!is_blank).then(|| json!({ "type": "rich_text", "elements": parts }))
}

fn elements(run: &Run, is_code_block: bool) -> Vec<Value> {
    let styles = [
        ("bold", run.bold),
        ("italic", run.italic),
        ("strike", run.strikethrough),
        ("code", run.code),
    ];
    let styles = styles.into_iter().filter(|(_, is_on)| *is_on && !is_code_block);
    let style: serde_json::Map<_, _> = styles.map(|(name, _)| (name.into(), true.into())).collect();
    let element = |(text, url): (&str, Option<&str>)| {
        let mut element = match url {
            Some(url) => json!({ "type": "link", "url": url, "text": text }),
            None => json!({ "type": "text", "text": text }),
        };
        if !style.is_empty() {
            element["style"] = style.clone().into();
        }
        element
    };
    let pieces = if run.link.is_some() || run.code || is_code_block {
        vec![(run.text.as_str(), run.link.as_deref())]
    } else {
        split_at_urls(&run.text)
    };
    pieces.into_iter().filter(|(text, _)| !text.is_empty()).map(element).collect()
}

/// Separates the URLs from the rest of a text, because Slack does not detect them in rich text.
fn split_at_urls(text: &str) -> Vec<(&str, Option<&str>)> {
    let (mut pieces, mut done, mut next) = (Vec::new(), 0, 0);
    for word in text.split_inclusive(|c: char| c.is_whitespace() || "<>\"|".contains(c)) {
        let word_start = next;
        next += word.len();
        let Some(start) = ["https://", "http://"].iter().filter_map(|s| word.find(s)).min() else {
            continue;
        };
        let has_parentheses = word[start..].contains('(');
        let url = word[start..].trim_end_matches(|c: char| {
            c.is_whitespace() || "<>\"|.,;:!?'*".contains(c) || (c == ')' && !has_parentheses)
        });
        if has_qualified_host(url) {
            pieces.extend([(&text[done..word_start + start], None), (url, Some(url))]);
            done = word_start + start + url.len();
        }
    }
    pieces.push((&text[done..], None));
    pieces
}

fn plain_text(text: &str, limit: Bound) -> Value {
    json!({ "type": "plain_text", "text": limit.cut(text) })
}

fn button((index, button): (usize, &Button)) -> Value {
    let text = plain_text(&button.title, LABEL);
    match &button.url {
        Some(url) => {
            let action = format!("{LINK_ACTION}{index}");
            json!({ "type": "button", "text": text, "action_id": action, "url": url })
        }
        None => {
            let action = format!("botmesh.button.{index}");
            json!({ "type": "button", "text": text, "action_id": action, "value": button.id })
        }
    }
}

fn select(list: &List) -> Value {
    let option = |row: &Row| {
        let mut option = json!({ "text": plain_text(&row.title, LABEL), "value": row.id });
        if let Some(description) = &row.description {
            option["description"] = plain_text(description, LABEL);
        }
        option
    };
    let placeholder = plain_text(&list.opener, PLACEHOLDER);
    let mut select =
        json!({ "type": "static_select", "action_id": "botmesh.list", "placeholder": placeholder });
    let sections = list.sections.iter();
    if sections.clone().all(|section| section.title.is_empty()) {
        select["options"] = sections.flat_map(|section| &section.rows).map(option).collect();
    } else {
        let groups = sections.map(|section| {
            // A group must have a label.
            let label = if section.title.is_empty() { "–" } else { &section.title };
            let options: Value = section.rows.iter().map(option).collect();
            json!({ "label": plain_text(label, LABEL), "options": options })
        });
        select["option_groups"] = groups.collect();
    }
    select
}
