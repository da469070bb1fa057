//! Pairs runs of asterisks into bold and italic text.
//!
//! CommonMark's rules apply first. They reject some patterns whose intent is clear and that earlier releases
//! formatted, such as `**Total: **5` and `**Total:**5`. A second pass pairs those. A value counts as a word, so
//! its content never changes the formatting.

use super::parse::{Atom, Token};

/// A number of emphases of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Emphases {
    pub(super) bold: usize,
    pub(super) italic: usize,
}

/// What is next to a run of asterisks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Neighbor {
    Space,
    Punctuation,
    Word,
}

impl Neighbor {
    fn of(atom: Option<Atom<'_>>) -> Self {
        match atom {
            None => Self::Space,
            Some(Atom::Char(c)) if c.is_whitespace() => Self::Space,
            Some(Atom::Char(c)) if !c.is_alphanumeric() => Self::Punctuation,
            Some(_) => Self::Word,
        }
    }
}

/// A run of asterisks.
#[derive(Debug)]
pub(super) struct Stars {
    len: usize,
    before: Neighbor,
    after: Neighbor,
    /// Whether a value, code or a link follows directly.
    is_before_element: bool,
    /// Whether the run is in a link's text, which has been paired already.
    is_final: bool,
    /// The number of asterisks that remain text.
    pub(super) unused: usize,
    pub(super) opens: Emphases,
    pub(super) closes: Emphases,
}

impl Stars {
    pub(super) fn new(len: usize, before: Option<Atom<'_>>, after: Option<Atom<'_>>) -> Self {
        Self {
            len,
            before: Neighbor::of(before),
            after: Neighbor::of(after),
            is_before_element: matches!(after, Some(Atom::Value(_) | Atom::Char('`' | '['))),
            is_final: false,
            unused: len,
            opens: Emphases::default(),
            closes: Emphases::default(),
        }
    }

    /// Returns whether the run is left-flanking.
    fn can_open(&self) -> bool {
        self.after != Neighbor::Space && self.after >= self.before
    }

    /// Returns whether the run is right-flanking.
    fn can_close(&self) -> bool {
        self.before != Neighbor::Space && self.before >= self.after
    }

    /// Applies CommonMark's "multiple of 3" rule, which lets `*a**b**c*` nest.
    fn matches(&self, closer: &Self) -> bool {
        let is_ambiguous = self.can_close() || closer.can_open();
        !is_ambiguous || !(self.len + closer.len).is_multiple_of(3) || self.len.is_multiple_of(3)
    }

    fn matches_loosely(&self, closer: &Self) -> bool {
        let (starts, ends) = (self.after != Neighbor::Space, closer.before != Neighbor::Space);
        let encloses = if self.len > 1 {
            starts || ends
        } else {
            starts && (ends || closer.is_before_element)
        };
        encloses && self.len == closer.len
    }

    /// Uses as many asterisks of both runs as possible.
    fn enclose(&mut self, closer: &mut Self) {
        let used = self.unused.min(closer.unused);
        for emphases in [&mut self.opens, &mut closer.closes] {
            emphases.bold += used / 2;
            emphases.italic += used % 2;
        }
        self.unused -= used;
        closer.unused -= used;
    }
}

/// Pairs the asterisks in `tokens`. Later calls leave them as they are.
pub(super) fn pair(tokens: &mut [Token<'_>]) {
    let mut runs: Vec<&mut Stars> = Vec::new();
    for token in tokens {
        if let Token::Stars(stars) = token
            && !std::mem::replace(&mut stars.is_final, true)
        {
            runs.push(stars);
        }
    }
    let mut openers: Vec<usize> = Vec::new();
    for at in 0..runs.len() {
        let (earlier, rest) = runs.split_at_mut(at);
        let run = &mut *rest[0];
        while run.can_close()
            && run.unused > 0
            && let Some(found) = openers.iter().rposition(|opener| earlier[*opener].matches(run))
        {
            let opener = &mut *earlier[openers[found]];
            opener.enclose(run);
            openers.truncate(found + usize::from(opener.unused > 0));
        }
        if run.can_open() && run.unused > 0 {
            openers.push(at);
        }
    }
    let mut previous: Option<&mut Stars> = None;
    for run in runs.into_iter().filter(|run| run.unused == run.len) {
        match previous.take() {
            Some(opener) if opener.matches_loosely(run) => opener.enclose(run),
            _ => previous = Some(run),
        }
    }
}
