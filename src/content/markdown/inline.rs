//! Collects the text, emphasis, code and links of one paragraph, heading or table cell as runs.

use std::ops::Range;

use super::source::{FILLER, visible};
use crate::content::characters::is_punctuation;
use crate::content::{Run, url};

/// The longest URL that becomes a link.
const URL_BYTES_MAX: usize = 2_048;

#[derive(Default)]
pub(super) struct Inline<'a> {
    runs: Vec<Run>,
    /// The open emphasis, innermost last.
    styles: Vec<Style<'a>>,
    link: Option<Link>,
}

#[derive(Clone, Copy, Default)]
struct Style<'a> {
    bold: bool,
    italic: bool,
    strikethrough: bool,
    /// The delimiter, if it is shown as text.
    literal: &'a str,
}

/// An open link or image. It becomes one run, because each run would have a copy of the URL.
struct Link {
    url: String,
    label: String,
    is_autolink: bool,
    /// The number of open links and images inside it.
    inner: usize,
}

impl<'a> Inline<'a> {
    pub(super) fn text(&mut self, text: &str) {
        let text = visible(text);
        match &mut self.link {
            Some(link) => link.label += &text.replace('\n', " "),
            None => push(&mut self.runs, styled(&self.styles, text)),
        }
    }

    pub(super) fn code(&mut self, code: &str) {
        if self.link.is_some() || code.trim().is_empty() {
            return self.text(code);
        }
        // Telegram allows no other style on code, and a strikethrough changes the meaning.
        let run = styled(&self.styles, visible(code));
        push(&mut self.runs, Run { code: !run.strikethrough, bold: false, italic: false, ..run });
    }

    /// Starts the emphasis that covers `range` of the source.
    pub(super) fn start_style(&mut self, source: &'a str, range: Range<usize>, is_double: bool) {
        let whole = source.get(range.clone()).unwrap_or_default();
        let delimiter = whole.get(..1 + usize::from(is_double)).unwrap_or_default();
        let outer = self.styles.last().copied().unwrap_or_default();
        let mut style = Style { literal: "", ..outer };
        match delimiter {
            "~~" => style.strikethrough = true,
            // A single tilde means "about".
            _ if delimiter.is_empty() || delimiter.starts_with('~') => style.literal = "~",
            _ if is_notation(source, range, delimiter) => style.literal = delimiter,
            _ if is_double => style.bold = true,
            _ => style.italic = true,
        }
        self.text(style.literal);
        self.styles.push(style);
    }

    pub(super) fn end_style(&mut self) {
        let style = self.styles.pop().unwrap_or_default();
        self.text(style.literal);
    }

    pub(super) fn start_link(&mut self, url: &str, is_autolink: bool) {
        match &mut self.link {
            Some(link) => link.inner += 1,
            None => {
                let url = visible(url).replace(' ', "%20");
                self.link = Some(Link { url, label: String::new(), is_autolink, inner: 0 });
            }
        }
    }

    pub(super) fn end_link(&mut self) {
        let Some(Link { url, label, is_autolink, .. }) = self.link.take_if(|link| link.inner == 0)
        else {
            return self.link.iter_mut().for_each(|link| link.inner -= 1);
        };
        let label = label.trim();
        let address = ["mailto:", "tel:"].iter().find_map(|scheme| url.strip_prefix(scheme));
        if is_link(&url) {
            // A label that looks like a URL must not hide another one.
            let is_deceptive = label != url && label.contains("://");
            let text = if label.is_empty() || is_deceptive { url.as_str() } else { label };
            let link = Run { link: Some(url.clone()), ..styled(&self.styles, text.to_owned()) };
            self.text(&if is_deceptive { format!("{label} (") } else { String::new() });
            self.runs.push(link);
            self.text(if is_deceptive { ")" } else { "" });
        } else if is_autolink {
            // For example `<std::string>`.
            self.text(&format!("<{label}>"));
        } else {
            self.text(label);
            let address = address.or(url::host(&url).is_ok().then_some(url.as_str()));
            if let Some(address) = address.filter(|address| *address != label) {
                self.text(&format!(" ({address})"));
            }
        }
    }

    /// Returns the collected runs without the whitespace around them, and with their URLs as links.
    pub(super) fn take(&mut self) -> Vec<Run> {
        let mut runs = Vec::with_capacity(self.runs.len());
        for run in self.runs.drain(..).skip_while(|run| run.text.trim().is_empty()) {
            link_urls(run, &mut runs);
        }
        while runs.last().is_some_and(|run| run.text.trim().is_empty()) {
            runs.pop();
        }
        if let Some(last) = runs.last_mut() {
            last.text.truncate(last.text.trim_end().len());
        }
        runs
    }
}

fn styled(styles: &[Style<'_>], text: String) -> Run {
    let Style { bold, italic, strikethrough, .. } = styles.last().copied().unwrap_or_default();
    Run { bold, italic, strikethrough, ..Run::plain(text) }
}

/// Appends a run, and merges it with the previous one if they look the same.
pub(super) fn push(runs: &mut Vec<Run>, run: Run) {
    match runs.last_mut() {
        _ if run.text.is_empty() => {}
        Some(last) if run.link.is_none() && last.looks_like(&run) => last.text += &run.text,
        _ => runs.push(run),
    }
}

/// Returns `true` if emphasis is really arithmetic or a name, such as `2*3*4`, `__init__` or `a/_b_/c`.
fn is_notation(source: &str, range: Range<usize>, delimiter: &str) -> bool {
    let outside = |text: Option<&str>, is_before: bool| {
        let mut characters = text.unwrap_or_default().chars();
        let next = if is_before { characters.next_back() } else { characters.next() };
        next.filter(|c| *c != FILLER).unwrap_or(' ')
    };
    let before = outside(source.get(..range.start), true);
    let after = outside(source.get(range.end..), false);
    if delimiter.starts_with('*') {
        return (before.is_ascii_alphanumeric() || before == ')')
            && (after.is_ascii_alphanumeric() || after == '(');
    }
    let inner = range.start + delimiter.len()..range.end.saturating_sub(delimiter.len());
    let is_name = |name: &str| {
        name.len() <= 32 && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    };
    "/=.".contains(before) || (delimiter == "__" && source.get(inner).is_some_and(is_name))
}

fn is_link(url: &str) -> bool {
    url.len() <= URL_BYTES_MAX && url::host(url).is_ok()
}

/// Appends a run, with each URL in its text as a link. Platforms would link them too, but with a preview.
fn link_urls(run: Run, runs: &mut Vec<Run>) {
    if run.code || run.link.is_some() || !run.text.contains("://") {
        return runs.push(run);
    }
    let (text, style) = (&run.text, &run);
    let (mut shown, mut from) = (0, 0);
    while let Some(start) = text[from..].find("http").map(|at| from + at) {
        from = start + "http".len();
        if !text[from..].starts_with("://") && !text[from..].starts_with("s://") {
            continue;
        }
        let ends = |c: char| {
            c.is_whitespace() || "<>\"`".contains(c) || (!c.is_ascii() && is_punctuation(c))
        };
        let word = text[start..].split(ends).next().unwrap_or_default();
        from = start + word.len();
        let url = without_trailing_punctuation(word);
        if is_link(url) {
            push(runs, style.with(&text[shown..start]));
            runs.push(Run { link: Some(url.to_owned()), ..style.with(url) });
            shown = start + url.len();
        }
    }
    push(runs, style.with(&text[shown..]));
}

/// Removes the punctuation of the sentence around a URL. Parentheses that the URL opens stay.
fn without_trailing_punctuation(word: &str) -> &str {
    let mut unopened = word.matches(')').count().saturating_sub(word.matches('(').count());
    word.trim_end_matches(|c: char| {
        let closes_outer = c == ')' && unopened > 0;
        unopened -= usize::from(closes_outer);
        closes_outer || ".,:;!?'*]".contains(c)
    })
}
