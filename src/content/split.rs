//! Splits a long text into parts that a platform accepts (guarantee O3).
//!
//! A part ends between paragraphs if possible, and otherwise between lines, sentences or words. It does not end
//! inside a grapheme, a link, code or emphasis, unless that alone is too long for a message. Markup that has to be
//! cut is closed, and opened again in the next part. The time is linear in the length of the text.

use std::borrow::Cow;
use std::ops::Range;

use unicode_segmentation::GraphemeCursor;

use super::bound::Bound;
use super::enclosed::{self, Enclosed};
use super::run::Run;

/// The most characters that markup adds at a line break: WhatsApp's `*` and `_` do not span lines.
const LINE_COST: usize = 4;
/// The most bytes of URLs in one message's entities. Telegram limits their size, but does not document the limit.
const ENTITY_URL_BYTES_MAX: usize = 4_096;
/// The most characters that the quote, heading and strikethrough around a link take.
const LINK_MARGIN: usize = 16;

struct Splitter<'a> {
    text: &'a str,
    runs: &'a [Run],
    /// The position of each run in the text.
    starts: &'a [usize],
    /// The stretches that should stay whole. They are in order and do not overlap.
    enclosed: Vec<Enclosed>,
    bound: Bound,
    /// Whether markup and escapes count toward the platform's limit.
    marked: bool,
    /// The most entities in a part, if the platform limits them.
    entities_max: Option<usize>,
}

/// Splits a text into parts of at most this length.
pub(crate) fn split(runs: &[Run], bound: Bound, marked: bool) -> Vec<Vec<Run>> {
    let runs = &*if marked { with_long_links_as_text(runs, bound) } else { Cow::Borrowed(runs) };
    let marked = marked && !runs.iter().all(|run| run.by_hand && run.is_plain());
    parts(runs, stretches(runs, bound, marked), bound, marked, None)
}

/// Splits the runs of a Markdown text, in which no character is markup (guarantee AM4).
///
/// A part depends only on the text up to its length limit, so it stays the same if more text is appended.
pub(crate) fn split_markdown(
    runs: &[Run],
    bound: Bound,
    marked: bool,
    entities_max: Option<usize>,
) -> Vec<Vec<Run>> {
    let marked = marked && entities_max.is_none();
    // A link that may have to be cut becomes text.
    let whole = |run: &Run| match &run.link {
        Some(url)
            if marked
                && marks_cost(run) + 2 * bound.unit.len(&run.text) + LINK_MARGIN > bound.max =>
        {
            let text = if *url == run.text { url.clone() } else { format!("{} ({url})", run.text) };
            Run { link: None, ..run.with(text) }
        }
        _ => run.clone(),
    };
    let runs: Vec<Run> = runs.iter().map(whole).collect();
    parts(&runs, stretches(&runs, bound, true), bound, marked, entities_max)
}

fn parts(
    runs: &[Run],
    enclosed: Vec<Enclosed>,
    bound: Bound,
    marked: bool,
    entities_max: Option<usize>,
) -> Vec<Vec<Run>> {
    let text: String = runs.iter().map(|run| run.text.as_str()).collect();
    let mut starts = Vec::with_capacity(runs.len());
    runs.iter().fold(0, |at, run| {
        starts.push(at);
        at + run.text.len()
    });
    Splitter { text: &text, runs, starts: &starts, enclosed, bound, marked, entities_max }.parts()
}

/// Returns the most characters that the markup of a run's strikethrough, heading and language takes.
fn markdown_cost(run: &Run) -> usize {
    let heading = if run.heading > 0 { "### ".len() } else { 0 };
    let strikethrough = if run.strikethrough { "~~~~".len() } else { 0 };
    heading + strikethrough + run.block.as_ref().map_or(0, String::len)
}

/// Returns the most characters that a run's markup takes. A renderer may percent-encode parts of the URL.
fn marks_cost(run: &Run) -> usize {
    let cost = |byte: u8| if byte.is_ascii_graphic() && !b"()<>\\".contains(&byte) { 1 } else { 3 };
    let link =
        run.link.as_ref().map_or(0, |url| "[](<>)".len() + url.bytes().map(cost).sum::<usize>());
    let marks = [(run.bold, "**"), (run.italic, "*"), (run.code, "```\n")];
    let marks: usize = marks.iter().filter(|mark| mark.0).map(|mark| 2 * mark.1.len()).sum();
    // One more character may separate it from the previous run.
    link + marks + 1
}

/// Moves a URL that leaves no room for its link's text into the text. Every part of the link would repeat it.
fn with_long_links_as_text(runs: &[Run], bound: Bound) -> Cow<'_, [Run]> {
    let is_long = |run: &Run| {
        marks_cost(run) > bound.max / 4 * 3
            && marks_cost(run) + bound.unit.len(&run.text) > bound.max
    };
    if !runs.iter().any(is_long) {
        return Cow::Borrowed(runs);
    }
    let as_text = |run: &Run| match &run.link {
        Some(url) if is_long(run) => Run::plain(format!("{} ({url})", run.text)),
        _ => run.clone(),
    };
    runs.iter().map(as_text).collect()
}

/// Returns the links and code of formatted runs, and the markup that the author wrote by hand.
fn stretches(runs: &[Run], bound: Bound, marked: bool) -> Vec<Enclosed> {
    let (mut by_hand, mut found) = (String::new(), Vec::new());
    for same in runs.chunk_by(|a, b| a.link.is_some() && a.link == b.link) {
        let start = by_hand.len();
        for run in same {
            if run.by_hand || !marked {
                by_hand += &run.text;
            } else {
                // Escaped characters enclose nothing.
                by_hand.extend(run.text.bytes().map(|byte| if byte == b'\n' { '\n' } else { 'x' }));
            }
        }
        let first = &same[0];
        if first.link.is_some() || first.code {
            let is_block = first.code && (first.block.is_some() || first.text.contains('\n'));
            found.push(Enclosed::bare(start..by_hand.len(), is_block));
        }
    }
    found.extend(enclosed::find(&by_hand));
    found.sort_by_key(|one| one.whole.start);
    let mut end = 0;
    found.retain(|one| {
        // Delimiters that fill most of a message cannot be repeated.
        let keeps = one.whole.start >= end && one.reopen.len() + one.close.len() <= bound.max / 2;
        end = if keeps { one.whole.end } else { end };
        keeps
    });
    found
}

/// The end of a part.
struct Cut<'a> {
    /// Where the part's text ends.
    end: usize,
    /// The markup that is appended to the part.
    close: &'a str,
    /// Where the next part starts.
    next: usize,
}

impl Splitter<'_> {
    fn parts(&self) -> Vec<Vec<Run>> {
        let (mut parts, mut from) = (Vec::new(), 0);
        while from < self.text.len() {
            let reopen = self.around(from).map_or("", |open| open.reopen.as_str());
            let cut = self.cut(from, self.bound.unit.len(reopen));
            parts.push(self.part(reopen, from..cut.end, cut.close));
            from = cut.next;
        }
        parts.retain(|part| part.iter().any(|run| !run.text.trim().is_empty()));
        parts
    }

    /// Returns the stretch that a cut at this position would divide.
    fn around(&self, at: usize) -> Option<&Enclosed> {
        let before = self.enclosed.partition_point(|one| one.whole.start < at);
        self.enclosed[..before].last().filter(|one| at < one.whole.end)
    }

    /// Returns the end of the longest part that starts at `from` and fits. It has at least one character.
    fn fits(&self, from: usize, used: usize) -> usize {
        let mut run = self.starts.partition_point(|start| *start <= from).saturating_sub(1);
        // A part that starts inside a quote repeats its `> `.
        let mut used = used + if self.marked && self.runs[run].quote { 2 } else { 0 };
        let (mut entered, mut entities, mut url_bytes) = (false, 0, 0);
        for (at, character) in self.text[from..].char_indices() {
            let at = from + at;
            while self.starts.get(run + 1).is_some_and(|next| *next <= at) {
                (run, entered) = (run + 1, false);
            }
            used += self.bound.unit.of(character);
            if let Some(max) = self.entities_max.filter(|_| !entered) {
                let Run { bold, italic, code, strikethrough, quote, ref link, .. } = self.runs[run];
                let starts_quote = quote && (at == from || !self.runs[run - 1].quote);
                let all = [bold, italic, code, strikethrough, starts_quote, link.is_some()];
                entities += all.into_iter().filter(|on| *on).count();
                url_bytes += link.as_ref().map_or(0, String::len);
                if (entities > max || url_bytes > ENTITY_URL_BYTES_MAX) && at > from {
                    return at;
                }
            }
            if self.marked {
                let run = &self.runs[run];
                let is_escaped = !run.by_hand && run.block.is_none();
                used += usize::from(character.is_ascii_punctuation() && is_escaped);
                used += if entered { 0 } else { markdown_cost(run) };
                used += if character == '\n' && (run.bold || run.italic) { LINE_COST } else { 0 };
                used += if entered || run.is_plain() { 0 } else { marks_cost(run) };
            }
            entered = true;
            if used > self.bound.max && at > from {
                return at;
            }
        }
        self.text.len()
    }

    /// Decides where the part that starts at `from` ends. `used` is the length of the markup before it.
    fn cut(&self, from: usize, used: usize) -> Cut<'_> {
        let most = self.fits(from, used);
        if most == self.text.len() {
            return self.between(from, most, "");
        }
        let open = self.around(most);
        if let Some(open) = open {
            let start = open.whole.start.max(from);
            if self.text[from..start].trim().is_empty() {
                let most = self.fits(from, used + self.bound.unit.len(&open.close));
                return self.inside(open, from, most);
            }
            if open.is_block {
                return self.between(from, start, "");
            }
        }
        let at = self
            .boundary(from..most, |at| self.around(at).is_none())
            .or(open.map(|open| open.whole.start))
            .unwrap_or_else(|| self.whole_character(from, most));
        self.between(from, at, "")
    }

    /// Cuts at `at` and drops the whitespace around it, except for the indentation of the next line.
    fn between<'a>(&self, from: usize, at: usize, close: &'a str) -> Cut<'a> {
        let end = from + self.text[from..at].trim_end().len();
        let word = self.text.len() - self.text[at..].trim_start().len();
        let line = self.text[end..word].rfind('\n').map(|n| end + n + 1);
        // Markup that is opened again must touch its text.
        let next = line.filter(|line| *line > from && close.is_empty()).unwrap_or(word);
        Cut { end, close, next }
    }

    /// Cuts a stretch that is too long for one message.
    fn inside<'a>(&self, open: &'a Enclosed, from: usize, most: usize) -> Cut<'a> {
        let start = open.body.start.max(from);
        if most <= start || open.body.end <= start {
            // Not even its first line fits, or it has no text.
            return self.between(from, self.whole_character(from, most), "");
        }
        let mut cut = if most >= open.body.end {
            Cut { end: open.body.end, close: &open.close, next: open.body.end }
        } else if open.is_block {
            self.in_code(start, most, &open.close)
        } else {
            let at = self.boundary(start..most, |_| true);
            self.between(from, at.unwrap_or_else(|| self.whole_character(start, most)), &open.close)
        };
        if cut.next >= open.body.end {
            // Only the closing delimiter is left, and this part has one already.
            cut.next = self.between(from, open.whole.end, "").next.max(open.whole.end);
        }
        cut
    }

    /// Cuts code at a line break if possible. Only that line break is dropped.
    fn in_code<'a>(&self, from: usize, most: usize, close: &'a str) -> Cut<'a> {
        let rest = &self.text[most..];
        let ending = ["\n", "\r\n"].into_iter().find(|ending| rest.starts_with(ending));
        let window = &self.text[from..most + ending.map_or(0, str::len)];
        if let Some(at) = window.rfind('\n').filter(|at| *at > 0) {
            let line = window[..at].strip_suffix('\r').unwrap_or(&window[..at]);
            return Cut { end: from + line.len(), close, next: from + at + 1 };
        }
        let word = window.rfind(' ').filter(|at| *at > window.len() / 2).map(|at| from + at + 1);
        let end = word.unwrap_or_else(|| self.whole_character(from, most));
        Cut { end, close, next: end }
    }

    /// Returns the best allowed end of a paragraph, line, sentence or word in `window`.
    fn boundary(&self, window: Range<usize>, allowed: impl Fn(usize) -> bool) -> Option<usize> {
        // A short heading should not become a part of its own.
        let enough = window.start + window.len() / 3;
        let (mut line, mut sentence, mut word) = (None, None, None);
        let mut next = self.text[window.end..].chars().next();
        for (at, character) in self.text[window.clone()].char_indices().rev() {
            let at = window.start + at + character.len_utf8();
            let following = next.replace(character);
            let is_space = following.is_some_and(char::is_whitespace);
            let ends_sentence = match character {
                '.' | '!' | '?' | '…' => is_space,
                '。' | '！' | '？' => true,
                _ => false,
            };
            if !(is_space || ends_sentence) || !allowed(at) {
                continue;
            }
            if at >= enough && following == Some('\n') {
                if self.text[window.start..at].trim_end_matches([' ', '\t', '\r']).ends_with('\n') {
                    return Some(at);
                }
                line = line.or(Some(at));
            }
            sentence = sentence.or(Some(at).filter(|at| ends_sentence && *at >= enough));
            word = word.or(Some(at).filter(|_| is_space));
        }
        line.or(sentence).or(word)
    }

    /// Returns the last grapheme boundary after `from` and up to `most`, or `most` if there is none.
    fn whole_character(&self, from: usize, most: usize) -> usize {
        let text = &self.text[from..];
        // The rest of an email address would be a mention.
        let is_address = self.text[most..].starts_with('@')
            && most > from + 1
            && self.text.as_bytes()[most - 1].is_ascii_alphanumeric();
        let most = most - usize::from(is_address);
        let mut cursor = GraphemeCursor::new(most - from, text.len(), true);
        if cursor.is_boundary(text, 0) == Ok(true) {
            return most;
        }
        match cursor.prev_boundary(text, 0) {
            Ok(Some(at)) if at > 0 => from + at,
            _ => most,
        }
    }

    fn part(&self, reopen: &str, range: Range<usize>, close: &str) -> Vec<Run> {
        let mut part = Vec::new();
        if !reopen.is_empty() {
            part.push(Run::by_hand(reopen));
        }
        let first = self.starts.partition_point(|start| *start <= range.start).saturating_sub(1);
        let runs = self.runs[first..].iter().zip(&self.starts[first..]);
        for (run, start) in runs.take_while(|(_, start)| **start < range.end) {
            let (begin, end) = ((*start).max(range.start), (start + run.text.len()).min(range.end));
            if begin < end {
                part.push(run.with(&self.text[begin..end]));
            }
        }
        if !close.is_empty() {
            part.push(Run::by_hand(close));
        }
        part
    }
}

#[cfg(test)]
mod tests;
