//! Keeps formatted text within a platform's limits on links and on the amount of formatting.

use crate::content::{Bound, Content, ContentError, Platform, Run};

/// Replaces each link that the platform rejects with its text, followed by its URL.
pub(super) fn spell_out_links(content: &mut Content, platform: &Platform) {
    let is_rejected = |url: &String| !platform.rules.accepts_text_link(url);
    if !content.runs.iter().any(|run| run.link.as_ref().is_some_and(is_rejected)) {
        return;
    }
    let mut runs = Vec::with_capacity(content.runs.len() + 1);
    let mut given = std::mem::take(&mut content.runs).into_iter().peekable();
    while let Some(mut run) = given.next() {
        // A link that has several spans shows its URL after the last.
        let ends = given.peek().is_none_or(|next| next.link != run.link);
        let url = run.link.take_if(|url| is_rejected(url));
        let url = url.filter(|url| ends && !run.text.contains(url.as_str()));
        let quote = run.quote;
        runs.push(run);
        runs.extend(url.map(|url| Run { quote, ..Run::plain(format!(" ({url})")) }));
    }
    let spelled_out = Content::runs(runs);
    (content.text, content.runs) = (spelled_out.text, spelled_out.runs);
}

/// Splits each text that has more formatting than one message can hold, and drops blank texts.
pub(super) fn limit(texts: Vec<Content>, platform: &Platform) -> Vec<Content> {
    let mut limited = Vec::with_capacity(texts.len());
    for text in texts {
        if platform.rules.runs_max(&text.runs) == text.runs.len() {
            limited.push(text);
            continue;
        }
        let mut rest = text.runs.as_slice();
        while !rest.is_empty() {
            let (part, after) = rest.split_at(platform.rules.runs_max(rest).clamp(1, rest.len()));
            limited.push(Content::runs(part.to_vec()));
            rest = after;
        }
    }
    limited.retain(|text| platform.text.is_none() || !platform.rules.is_blank(&text.text));
    limited
}

/// Checks that splitting has left `url` in one piece, because a broken URL cannot be opened.
pub(super) fn check_intact(
    url: &str,
    parts: &[Content],
    platform: &Platform,
) -> Result<(), ContentError> {
    let has_url = |part: &Content| {
        part.text.contains(url) || part.runs.iter().any(|run| run.link.as_deref() == Some(url))
    };
    let has_buttons = parts.iter().any(|part| !part.buttons.is_empty() || part.list.is_some());
    let bound = platform.pressed.filter(|_| has_buttons).or(platform.text);
    let Some(Bound { max, unit }) = bound.filter(|_| !parts.iter().any(has_url)) else {
        return Ok(());
    };
    let (mut what, mut given) = ("a URL in the text", unit.len(url));
    if given <= max {
        what = "a URL in the text, with its escape characters,";
        given += url.bytes().filter(u8::is_ascii_punctuation).count();
    }
    if given <= max {
        // The link had only blank text, and was omitted together with it.
        return Ok(());
    }
    Err(ContentError::TooLong { platform: platform.name.clone(), what, given, max, unit })
}
