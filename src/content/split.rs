//! A long text in parts that a platform takes (guarantee O3).
//!
//! A part ends between two paragraphs if it can, else between two lines, sentences, words; never inside
//! of what people take for one character, of a link or of a block of code, unless that alone is too long.
//! A block of code that is, is closed and opened again. The work grows with the length of the text.

use unicode_segmentation::GraphemeCursor;

use super::platform::Bound;
use super::run::Run;

/// What encloses a block of code.
const FENCE: &str = "```";
/// What marks cost at most, beside the text and the address of a link: `***` twice, `[`, `](<`, `>)`.
const MARKS_COST: usize = 14;

/// A text that is cut.
struct Splitter<'a> {
    text: &'a str,
    runs: &'a [Run],
    /// Where each run begins.
    starts: &'a [usize],
    bound: Bound,
    /// Whether the platform reads marks out of the text: they, and what keeps users' signs from being
    /// any, count.
    marked: bool,
}

/// Cuts a text in parts of at most this length.
pub(crate) fn split(runs: &[Run], bound: Bound, marked: bool) -> Vec<Vec<Run>> {
    let text: String = runs.iter().map(|run| run.text.as_str()).collect();
    let mut starts = Vec::with_capacity(runs.len());
    runs.iter().fold(0, |at, run| {
        starts.push(at);
        at + run.text.len()
    });
    let marked = marked && !runs.iter().all(|run| run.by_hand && run.is_plain());
    let splitter = Splitter { text: &text, runs, starts: &starts, bound, marked };
    splitter.parts()
}

impl Splitter<'_> {
    fn parts(&self) -> Vec<Vec<Run>> {
        let (mut parts, mut from, mut opener) = (Vec::new(), 0, String::new());
        while from < self.text.len() {
            let most = self.fits(from, self.bound.unit.len(&opener));
            if most == self.text.len() {
                parts.push(self.part(&opener, from, most, false));
                break;
            }
            let mut open = self.open_fence(&opener, from, most);
            let mut to = self.cut(from, most, open);
            if open.is_some_and(|at| at >= to) {
                open = None;
            }
            if open.is_some() {
                // Room for what closes the block.
                let closing = self.bound.unit.len(&opener) + 1 + FENCE.len();
                to = self.cut(from, self.fits(from, closing), open);
            }
            parts.push(self.part(&opener, from, to, open.is_some()));
            opener = match open {
                None => String::new(),
                Some(at) => self.fence_line(&opener, at, from),
            };
            // What stood between two parts is shown by their being two; code keeps its blanks.
            let rest = &self.text[to..];
            let rest = match opener.is_empty() {
                true => rest.trim_start(),
                false => rest.strip_prefix('\n').unwrap_or(rest),
            };
            from = self.text.len() - rest.len();
        }
        parts.retain(|part| part.iter().any(|run| !run.text.trim().is_empty()));
        parts
    }

    /// Where the longest part from there on ends that the platform takes; at least one character on.
    fn fits(&self, from: usize, used: usize) -> usize {
        let mut run = self.starts.partition_point(|start| *start <= from).saturating_sub(1);
        let (mut used, mut entered) = (used, false);
        for (at, character) in self.text[from..].char_indices() {
            let at = from + at;
            while self.starts.get(run + 1).is_some_and(|next| *next <= at) {
                (run, entered) = (run + 1, false);
            }
            used += self.bound.unit.of(character);
            if self.marked {
                used += usize::from(character.is_ascii_punctuation() && !self.runs[run].by_hand);
                let marks = self.runs[run].link.as_ref().map_or(0, String::len) + MARKS_COST;
                used += if entered || self.runs[run].is_plain() { 0 } else { marks };
                entered = true;
            }
            if used > self.bound.max && at > from {
                return at;
            }
        }
        self.text.len()
    }

    /// Where the block of code begins that is open at the end; the part's own beginning where it was
    /// open before.
    fn open_fence(&self, opener: &str, from: usize, to: usize) -> Option<usize> {
        let mut open = (!opener.is_empty()).then_some(from);
        for (at, _) in self.text[from..to].match_indices(FENCE) {
            // What is kept from being a mark encloses nothing.
            let run = self.starts.partition_point(|start| *start <= from + at).saturating_sub(1);
            if self.marked && !self.runs[run].by_hand {
                continue;
            }
            open = if open.is_some() { None } else { Some(from + at) };
        }
        open
    }

    /// The line that opens a block again: with its language.
    fn fence_line(&self, opener: &str, at: usize, from: usize) -> String {
        if at == from && !opener.is_empty() && !self.text[at..].starts_with(FENCE) {
            return opener.to_owned();
        }
        let line = self.text[at..].lines().next().unwrap_or(FENCE);
        // A longer line is no language but code.
        if line.len() <= 20 { format!("{line}\n") } else { format!("{FENCE}\n") }
    }

    /// Where to cut a part that may end here at the latest.
    fn cut(&self, from: usize, most: usize, open: Option<usize>) -> usize {
        // Before a block of code, where something else is before it.
        let before = open.filter(|at| *at > from && !self.text[from..*at].trim().is_empty());
        if let Some(at) = before {
            return at;
        }
        let window = &self.text[from..most];
        // Not so early that a short heading becomes a part of its own.
        let enough = window.len() / 3;
        let later = |at: Option<usize>| at.filter(|at| *at >= enough.max(1));
        // A blank may be what did not fit any more.
        let is_over = self.text[most..].starts_with(char::is_whitespace);
        let word = || match is_over {
            true => Some(window.len()),
            false => window.rfind(char::is_whitespace).filter(|at| *at > 0),
        };
        let found = later(window.rfind("\n\n"))
            .or_else(|| later(window.rfind('\n')))
            .or_else(|| later(last_sentence(window)).filter(|_| open.is_none()))
            .or_else(word)
            .map(|at| from + at);
        let link = |at: usize| {
            let run = self.starts.partition_point(|start| *start < at).saturating_sub(1);
            let start = self.starts[run];
            (self.runs[run].link.is_some() && start > from && at > start).then_some(start)
        };
        match found {
            Some(at) => link(at).unwrap_or(at),
            None => link(most).unwrap_or_else(|| self.whole_character(from, most)),
        }
    }

    /// The end of the last thing before `most` that people take for one character.
    fn whole_character(&self, from: usize, most: usize) -> usize {
        let mut cursor = GraphemeCursor::new(most, self.text.len(), true);
        if cursor.is_boundary(self.text, 0) == Ok(true) {
            return most;
        }
        match cursor.prev_boundary(self.text, 0) {
            Ok(Some(at)) if at > from => at,
            _ => most,
        }
    }

    fn part(&self, opener: &str, from: usize, to: usize, closes: bool) -> Vec<Run> {
        let mut part = Vec::new();
        if !opener.is_empty() {
            part.push(Run::by_hand(opener));
        }
        let end = from + self.text[from..to].trim_end().len();
        let first = self.starts.partition_point(|start| *start <= from).saturating_sub(1);
        let runs = self.runs.iter().zip(self.starts).skip(first);
        for (run, start) in runs.take_while(|(_, start)| **start < end) {
            let (begin, end) = ((*start).max(from), (start + run.text.len()).min(end));
            if begin < end {
                part.push(run.with(&self.text[begin..end]));
            }
        }
        if closes {
            part.push(Run::by_hand(format!("\n{FENCE}")));
        }
        part
    }
}

/// Where the last sentence that ends in a text does.
fn last_sentence(text: &str) -> Option<usize> {
    let mut next = None;
    for (at, character) in text.char_indices().rev() {
        let ends = match character {
            '.' | '!' | '?' | '…' => next.is_some_and(char::is_whitespace),
            '。' | '！' | '？' => true,
            _ => false,
        };
        if ends {
            return Some(at + character.len_utf8());
        }
        next = Some(character);
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use unicode_segmentation::UnicodeSegmentation;

    use super::super::platform::Unit;
    use super::*;

    fn texts(text: &str, max: usize, unit: Unit) -> Vec<String> {
        let parts = split(&[Run::by_hand(text)], Bound::new(max, unit), false);
        parts.iter().map(|part| part.iter().map(|run| run.text.as_str()).collect()).collect()
    }

    #[test]
    fn o3_a_text_is_cut_where_a_reader_would_cut_it() {
        for (text, max, wanted) in [
            ("one two three", 20, vec!["one two three"]),
            ("one two three", 8, vec!["one two", "three"]),
            ("one two three", 7, vec!["one two", "three"]),
            ("First one. Then two.", 15, vec!["First one.", "Then two."]),
            ("a line\nanother one", 17, vec!["a line", "another one"]),
            ("some text\n\nmore\ntext", 18, vec!["some text", "more\ntext"]),
            ("see https://a.example/b?c=d", 24, vec!["see", "https://a.example/b?c=d"]),
            ("aaaaaaaa", 3, vec!["aaa", "aaa", "aa"]),
            ("👨‍👩‍👧👨‍👩‍👧", 9, vec!["👨‍👩‍👧", "👨‍👩‍👧"]),
        ] {
            assert_eq!(texts(text, max, Unit::Characters), wanted, "{text:?} by {max}");
        }
        assert_eq!(texts("äöü", 4, Unit::Bytes), ["äö", "ü"]);
        assert_eq!(texts("😀😀😀", 4, Unit::Utf16), ["😀😀", "😀"]);
    }

    #[test]
    fn o3_a_block_of_code_stays_whole_or_is_closed_and_opened_again() {
        let code = "Look:\n```rs\nlet a = 1;\nlet b = 2;\n```";
        assert_eq!(texts(code, 36, Unit::Characters), ["Look:", &code[6..]]);
        let parts = texts(code, 24, Unit::Characters);
        assert_eq!(parts, ["Look:", "```rs\nlet a = 1;\n```", "```rs\nlet b = 2;\n```"]);
    }

    #[test]
    fn o3_marks_are_cut_with_their_text_and_links_are_not() {
        let bold = Run { bold: true, ..Run::plain("bold and bold") };
        let link = Run { link: Some("https://a.example".into()), ..Run::plain("a link") };
        let runs = [bold, Run::plain(", then "), link.clone()];
        let parts = split(&runs, Bound::new(22, Unit::Characters), false);
        assert!(parts[0][0].bold && parts.len() == 2, "{parts:?}");
        assert_eq!(parts[1], [link]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn o3_nothing_is_lost_and_every_part_fits(
            text in "([a-zäöü.😀👍🏽` \n]{0,12}|https://a\\.example/[a-z]{0,9}| |\n|```){0,60}",
            max in 40_usize..80,
            unit in prop::sample::select(vec![Unit::Characters, Unit::Utf16, Unit::Bytes]),
        ) {
            let parts = texts(&text, max, unit);
            for part in &parts {
                let longest = part.graphemes(true).map(|one| unit.len(one)).max().unwrap_or(0);
                prop_assert!(unit.len(part) <= max.max(longest), "{part:?}");
            }
            if !text.contains("```") {
                let letters = |text: &str| text.split_whitespace().collect::<String>();
                prop_assert_eq!(letters(&parts.concat()), letters(&text));
            }
        }
    }
}
