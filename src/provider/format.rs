//! Marked texts in the form that each platform reads.
//!
//! What is in a run was text when it was said, and is text here: every sign that would be a mark is kept
//! from being one (guarantee O4).

use crate::content::Run;

/// For Discord: its Markdown. A text goes out as its author wrote it, Markdown and all.
#[cfg(feature = "discord")]
pub(crate) fn discord(runs: &[Run]) -> String {
    runs.iter().map(discord_run).collect()
}

#[cfg(feature = "discord")]
fn discord_run(run: &Run) -> String {
    let text = match run.code {
        _ if run.by_hand => run.text.clone(),
        // Nothing inside is a mark but the one that ends it.
        true => format!("``{}``", run.text.replace('`', "\u{2cb}")),
        false => run.text.split_inclusive(char::is_whitespace).map(escaped_word).collect(),
    };
    let text = enclosed(&enclosed(&text, "*", run.italic), "**", run.bold);
    match &run.link {
        Some(url) => format!("[{text}](<{url}>)"),
        None => text,
    }
}

/// For WhatsApp: its own marks, which count at the edge of a word only, and of which none can be escaped. So
/// there a sign that looks the same stands for them.
#[cfg(any(feature = "meta", feature = "whatsapp-web"))]
pub(crate) fn whatsapp(runs: &[Run]) -> String {
    let show = |run: &Run| {
        let text = match run.by_hand {
            true => run.text.clone(),
            false => run.text.split_inclusive(char::is_whitespace).map(unmarked_word).collect(),
        };
        let text = enclosed(&enclosed(&text, "_", run.italic), "*", run.bold);
        let text = enclosed(&text, "`", run.code);
        match &run.link {
            Some(url) if run.text != *url => format!("{text} ({url})"),
            _ => text,
        }
    };
    runs.iter().map(show).collect()
}

/// For mail: HTML.
#[cfg(feature = "email")]
pub(crate) fn html(runs: &[Run]) -> String {
    let mut html = String::from("<!doctype html><html><body><p>");
    for run in runs {
        let mut text = html_text(&run.text);
        for (tag, on) in [("code", run.code), ("em", run.italic), ("strong", run.bold)] {
            if on {
                text = format!("<{tag}>{text}</{tag}>");
            }
        }
        if let Some(url) = &run.link {
            text = format!("<a href=\"{}\">{text}</a>", html_text(url));
        }
        html += &text;
    }
    html + "</p></body></html>"
}

#[cfg(feature = "email")]
fn html_text(text: &str) -> String {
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
#[cfg(feature = "discord")]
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

/// A word without marks at an edge. An address stays as it is.
#[cfg(any(feature = "meta", feature = "whatsapp-web"))]
fn unmarked_word(word: &str) -> String {
    if word.contains("://") {
        return word.to_owned();
    }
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

/// A text in marks, which have to touch it: blanks at its ends stay outside.
#[cfg(any(feature = "discord", feature = "meta", feature = "whatsapp-web"))]
fn enclosed(text: &str, mark: &str, on: bool) -> String {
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
}
