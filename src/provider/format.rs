//! Converts formatted text to a platform's markup.
//!
//! Text that users wrote stays text: these functions escape or replace every character in a
//! [`Run`] that the platform would interpret, unless the run is marked `by_hand`
//! (guarantee O4). For another markup language, iterate over [`Content::as_runs`] and use
//! [`escape_html`], [`without_marks`] and [`enclosed`].
//!
//! ```
//! use botmesh::markup;
//! use botmesh::provider::format;
//!
//! let content = markup!("**Hello**, {}", "<Ann>");
//! assert_eq!(format::for_html(&content).unwrap(), "<strong>Hello</strong>, &lt;Ann&gt;");
//! assert_eq!(format::for_whatsapp(&content), "*Hello*, <Ann>");
//! ```

pub(super) mod markdown;

use crate::content::{Content, Run};

/// Returns a message's text in Discord's Markdown.
pub fn for_discord(content: &Content) -> String {
    match content.is_markdown() {
        true => discord(&markdown::discord(&content.runs, has_embed(content))),
        false => discord(&content.as_runs()),
    }
}

/// Returns `true` if a message on Discord embeds an image. Suppressing its link previews would hide the image too.
pub(crate) fn has_embed(content: &Content) -> bool {
    content.media.as_ref().is_some_and(|media| media.url.is_some())
}

/// Returns a message's text in WhatsApp's markup: `*bold*`, `_italic_` and `~strikethrough~`.
pub fn for_whatsapp(content: &Content) -> String {
    match content.is_markdown() {
        true => whatsapp(&markdown::whatsapp(&content.runs)),
        false => whatsapp(&content.as_runs()),
    }
}

/// Returns a message's text as an HTML fragment, or `None` if it has no formatting.
pub fn for_html(content: &Content) -> Option<String> {
    let is_formatted = content.runs.iter().any(|run| !run.is_plain());
    content.to_html().or_else(|| is_formatted.then(|| html(&content.runs)))
}

/// Returns a message's text as an HTML document, or `None` if it has no formatting.
pub(crate) fn for_email(content: &Content) -> Option<String> {
    let body = for_html(content)?;
    let body = if content.markdown_source().is_some() {
        body.replace("<table>", r#"<table border="1" cellpadding="4" cellspacing="0">"#)
    } else {
        format!("<p>{body}</p>")
    };
    Some(format!("<!doctype html><html><body>{body}</body></html>"))
}

/// For Discord: its Markdown. A text goes out as its author wrote it, Markdown and all.
fn discord(runs: &[Run]) -> String {
    let mut text = String::new();
    for run in runs {
        let shown = discord_run(run);
        let touches = |mark| text.ends_with(mark) && shown.starts_with(mark);
        if !run.is_plain() && (touches('*') || touches('`')) {
            // The delimiters of two runs would merge into one.
            text.push('\u{200b}');
        }
        text += &shown;
    }
    text
}

fn discord_run(run: &Run) -> String {
    let words = run.text.split_inclusive(char::is_whitespace);
    let text = match &run.link {
        _ if run.by_hand => run.text.clone(),
        // Discord does not accept a URL as the text of a link.
        Some(url) if *url == run.text => return format!("<{}>", discord_url(url)),
        None if run.code => discord_code(&run.text),
        None => words.map(escaped_word).collect(),
        Some(_) if run.code => discord_code(&discord_label(&run.text)),
        // Discord shows the backslashes in a link's text, so similar characters replace markup there.
        Some(_) => discord_label(&words.map(without_marks).collect::<String>()),
    };
    let text = enclosed(&enclosed(&text, "*", run.italic), "**", run.bold);
    match &run.link {
        Some(url) if !text.trim().is_empty() => format!("[{text}](<{}>)", discord_url(url)),
        _ => text,
    }
}

/// Formats code. Only the backticks that could end it are replaced.
fn discord_code(code: &str) -> String {
    let code = code.replace("``", "\u{2cb}\u{2cb}");
    if code.contains('\n') {
        return format!("```\n{code}\n```");
    }
    let pad = |is_needed| if is_needed { " " } else { "" };
    format!("``{}{code}{}``", pad(code.starts_with('`')), pad(code.ends_with('`')))
}

/// Replaces the characters that would end a link's text, or start a mention or a spoiler in it.
fn discord_label(text: &str) -> String {
    let similar = |character| match character {
        '[' => '\u{ff3b}',
        ']' => '\u{ff3d}',
        '<' => '\u{2039}',
        '|' => '\u{2223}',
        '\\' => '\u{2216}',
        '@' => '\u{ff20}',
        '\n' => ' ',
        other => other,
    };
    text.chars().map(similar).collect()
}

/// Percent-encodes the characters that would end a link. Discord accepts pairs of parentheses that are not nested.
fn discord_url(url: &str) -> String {
    use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
    const UNSAFE: &AsciiSet = &CONTROLS.add(b' ').add(b'<').add(b'>').add(b'\\');
    const WITH_PARENTHESES: &AsciiSet = &UNSAFE.add(b'(').add(b')');
    let parentheses: String = url.matches(['(', ')']).collect();
    let are_pairs = parentheses.as_bytes().chunks(2).all(|pair| pair == b"()");
    utf8_percent_encode(url, if are_pairs { UNSAFE } else { WITH_PARENTHESES }).to_string()
}

/// For WhatsApp: its own marks, which count at the edge of a word only, and of which none can be escaped. So
/// there a sign that looks the same stands for them.
fn whatsapp(runs: &[Run]) -> String {
    let mut text = String::new();
    for same in runs.chunk_by(|a, b| a.link == b.link) {
        text.extend(same.iter().map(whatsapp_run));
        if let Some(url) = same[0].link.as_ref().filter(|url| same[0].text != **url) {
            text.extend([" (", url, ")"]);
        }
    }
    text
}

fn whatsapp_run(run: &Run) -> String {
    if run.code && run.text.contains('\n') {
        return format!("```{}```", run.text.replace('`', "\u{2cb}"));
    }
    let word = |word: &str| {
        if run.by_hand || word.contains("://") { word.to_owned() } else { without_marks(word) }
    };
    // Bold and italic end with the line.
    let line = |line: &str| {
        let text: String = line.split_inclusive(char::is_whitespace).map(word).collect();
        let text = enclosed(&enclosed(&text, "_", run.italic), "*", run.bold);
        enclosed(&text, "`", run.code)
    };
    run.text.split_inclusive('\n').map(line).collect()
}

fn html(runs: &[Run]) -> String {
    let mut html = String::new();
    for run in runs {
        let mut text = escape_html(&run.text);
        for (tag, on) in [("code", run.code), ("em", run.italic), ("strong", run.bold)] {
            if on {
                text = format!("<{tag}>{text}</{tag}>");
            }
        }
        if run.code && run.text.contains('\n') {
            // HTML would collapse the indentation.
            text =
                format!("<span style=\"white-space:pre-wrap\">{}</span>", text.replace('\n', ""));
        }
        if let Some(url) = &run.link {
            text = format!("<a href=\"{}\">{text}</a>", escape_html(url));
        }
        html += &text;
    }
    html
}

/// Escapes `text` for HTML, and converts its line breaks to `<br>`.
pub fn escape_html(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => html += "&amp;",
            '<' => html += "&lt;",
            '>' => html += "&gt;",
            '"' => html += "&quot;",
            '\n' => html += "<br>\n",
            other => html.push(other),
        }
    }
    html
}

/// A word with every sign kept from being a mark. An address stays as it is, or nobody could open it:
/// Discord reads no marks inside of one.
fn escaped_word(word: &str) -> String {
    let begins = ["https://", "http://"].iter().filter_map(|scheme| word.find(scheme)).min();
    let (before, address) = word.split_at(begins.unwrap_or(word.len()));
    let stays = |sign: char| !sign.is_ascii_punctuation() || "-._~:/?#@!$&'()+,;=%".contains(sign);
    let is_address = !before.ends_with(char::is_alphanumeric) && address.chars().all(stays);
    let (before, address) = if is_address { (before, address) } else { (word, "") };
    let mut escaped = String::with_capacity(word.len());
    for character in before.chars() {
        if character.is_ascii_punctuation() {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped + address
}

/// Replaces the markup characters at the edges of a word with similar characters, for a
/// platform that cannot escape `*`, `_`, `~` and `` ` ``.
pub fn without_marks(word: &str) -> String {
    let is_inner = |c: Option<char>| c.is_some_and(char::is_alphanumeric);
    let mut before = None;
    let mut characters = word.chars().peekable();
    let mut unmarked = String::with_capacity(word.len());
    while let Some(character) = characters.next() {
        let alike = match character {
            '*' => '\u{2217}',
            '_' => '\u{2cd}',
            '~' => '\u{223c}',
            '`' => '\u{2cb}',
            other => other,
        };
        let stays = is_inner(before) && is_inner(characters.peek().copied());
        unmarked.push(if stays { character } else { alike });
        before = Some(character);
    }
    unmarked
}

/// Wraps `text` in the delimiter `mark` if `on` is `true`. Leading and trailing whitespace stays
/// outside, because most platforms ignore a delimiter that does not touch its text.
pub fn enclosed(text: &str, mark: &str, on: bool) -> String {
    let inner = text.trim();
    if !on || inner.is_empty() {
        return text.to_owned();
    }
    let before = &text[..text.len() - text.trim_start().len()];
    let after = &text[text.trim_end().len()..];
    format!("{before}{mark}{inner}{mark}{after}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::markup;

    #[test]
    fn o4_what_users_wrote_is_no_mark_anywhere() {
        let evil = "*a* <@1> @everyone </p><script> [x](https://evil.example) `b`";
        let runs = markup!("**Hi** {}, see [the menu](https://a.example)", evil).as_runs();
        let said = discord(&runs);
        assert!(said.starts_with(r"**Hi** \*a\* \<\@1\> \@everyone"), "{said}");
        assert!(said.ends_with("[the menu](<https://a.example>)"), "{said}");
        let said = html(&runs);
        assert!(said.contains("<strong>Hi</strong>") && !said.contains("<script"), "{said}");
        assert!(said.contains(r#"<a href="https://a.example">the menu</a>"#), "{said}");
        let runs = markup!("**Hi **`you`, [menu](https://a.example)").as_runs();
        assert_eq!(whatsapp(&runs), "*Hi* `you`, menu (https://a.example)");
        let said =
            whatsapp(&markup!("**For** {}", "*Ann* ~x~ my_name https://a.example/_x_").as_runs());
        assert_eq!(said, "*For* ∗Ann∗ ∼x∼ my_name https://a.example/_x_");
        assert_eq!(whatsapp(&crate::Content::text("*bold*").as_runs()), "*bold*");
        assert_eq!(discord(&markup!("{}", "*a* @here").as_runs()), r"\*a\* \@here");
        // An address can be opened, and hides no mark.
        let (menu, evil) =
            ("(https://a.example/my_menu?a=1)", "https://a.example/[b](c) xhttps://*");
        assert_eq!(discord(&markup!("{}", menu).as_runs()), format!(r"\{menu}"));
        let said = discord(&markup!("{}", evil).as_runs());
        assert_eq!(said, r"https\:\/\/a\.example\/\[b\]\(c\) xhttps\:\/\/\*");
        // What authors write by hand.
        assert_eq!(discord(&crate::Content::text("**bold**").as_runs()), "**bold**");
    }

    #[test]
    fn x6_each_platform_shows_links_and_code_as_they_were_parsed() {
        for (content, on_discord, on_whatsapp) in [
            (
                markup!("[Tea](https://a.b/T_(m))"),
                "[Tea](<https://a.b/T_(m)>)",
                "Tea (https://a.b/T_(m))",
            ),
            (markup!("[a]({})", "https://a.b/)c"), "[a](<https://a.b/%29c>)", "a (https://a.b/)c)"),
            (
                markup!("[St. {}](https://a.b)", "*A*]"),
                "[St. ∗A∗］](<https://a.b>)",
                "St. ∗A∗] (https://a.b)",
            ),
            (markup!("[https://a.b](https://a.b)"), "<https://a.b>", "https://a.b"),
            (
                markup!("[a *b*](https://a.b)"),
                "[a ](<https://a.b>)[*b*](<https://a.b>)",
                "a _b_ (https://a.b)",
            ),
            (markup!("`` `a` ``"), "`` `a` ``", "`ˋaˋ`"),
            (markup!("```\n_a\n  {}\n```", "```"), "```\n_a\n  ˋˋ`\n```", "```_a\n  ˋˋˋ```"),
            (markup!("**a\nb**"), "**a\nb**", "*a*\n*b*"),
        ] {
            assert_eq!(discord(&content.runs), on_discord);
            assert_eq!(whatsapp(&content.runs), on_whatsapp);
        }
        assert_eq!(discord(&markup!("*a**b***").runs), "*a*\u{200b}***b***");
        let code = html(&markup!("```\na\n  b\n```").runs);
        assert!(code.contains("pre-wrap\"><code>a<br>  b</code>"), "{code}");
    }
}
