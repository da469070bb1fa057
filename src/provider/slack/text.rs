//! Converts between Slack's message text and the text that a user typed.
//!
//! Slack escapes `&`, `<` and `>`, encloses links and mentions in angle brackets, and replaces each
//! emoji with its name.

use serde_json::Value;

/// Escapes the characters that could form a mention or a link.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

pub(super) fn unescape(text: &str) -> String {
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

/// Returns `true` if Slack's text mentions the user with this id.
pub(super) fn mentions(text: &str, user: &str) -> bool {
    text.contains(&format!("<@{user}>")) || text.contains(&format!("<@{user}|"))
}

/// Returns the text as the user typed it. A user's mention keeps the form `<@U123>`.
pub(super) fn as_typed(text: &str) -> String {
    let (mut typed, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((before, after)) = rest.split_once('<')
        && let Some((inner, after)) = after.split_once('>')
    {
        typed += &unescape(before);
        typed += &reference(&unescape(inner));
        rest = after;
    }
    // Slack's editor turns pasted spaces into no-break spaces.
    (typed + &unescape(rest)).trim().replace('\u{a0}', " ")
}

/// Converts the text between two angle brackets.
fn reference(inner: &str) -> String {
    let (target, label) = inner.split_once('|').unwrap_or((inner, ""));
    match (target.chars().next(), label) {
        (Some('@'), _) | (Some('#') | None, "") => format!("<{target}>"),
        (Some('#'), _) => format!("#{label}"),
        (Some('!'), "") => format!("@{}", &target[1..]),
        (Some('!'), _) => label.to_owned(),
        (_, "") => target.strip_prefix("mailto:").unwrap_or(target).to_owned(),
        // Slack has turned a typed address or phone number into a link.
        _ if target.starts_with("tel:") || target == label => label.to_owned(),
        _ if ["http://", "mailto:"].iter().any(|s| target.strip_prefix(s) == Some(label)) => {
            label.to_owned()
        }
        _ => format!("{label} ({target})"),
    }
}

/// Replaces the names of emoji with the characters that the message's `blocks` specify.
pub(super) fn with_emoji(text: &str, blocks: &Value) -> String {
    let (mut replaced, mut rest) = (String::with_capacity(text.len()), text);
    // The elements are in the order of the text.
    let mut pending = vec![blocks];
    while let Some(element) = pending.pop() {
        if let Some(children) = element.as_array().or_else(|| element["elements"].as_array()) {
            pending.extend(children.iter().rev());
        } else if let Some((code, emoji)) = emoji(element)
            && let Some((before, after)) = rest.split_once(&code)
        {
            replaced.extend([before, &emoji]);
            rest = after;
        }
    }
    replaced + rest
}

/// Returns an emoji element's code and characters. A workspace's custom emoji has no characters.
fn emoji(element: &Value) -> Option<(String, String)> {
    let mut code = format!(":{}:", element["name"].as_str()?);
    if let Some(tone) = element["skin_tone"].as_u64() {
        code += &format!(":skin-tone-{tone}:");
    }
    let points = element["unicode"].as_str()?.split('-');
    let characters = points.map(|hex| char::from_u32(u32::from_str_radix(hex, 16).ok()?));
    Some((code, characters.collect::<Option<String>>()?))
}

/// Returns `true` if the text contains something like `:tada:`.
pub(super) fn has_emoji_name(text: &str) -> bool {
    let mut between_colons = text.split(':');
    between_colons.next();
    between_colons.next_back();
    between_colons.any(super::emoji::is_name)
}
