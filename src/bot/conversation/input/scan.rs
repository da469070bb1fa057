//! Splits a short answer into numbers, signs and known phrases.
//!
//! An answer with an unknown word is rejected as a whole, because that word may be "not" or "before".

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, Script};

use crate::content::characters::{category, is_emoji, is_letter, is_negation};
use crate::content::folded;

/// The longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 256;

/// Returns the [folded] answer, unless it is too long or folding would change a number, as in `2²` and `1½`.
pub(super) fn prepared(text: &str) -> Option<String> {
    let text = Some(text.trim()).filter(|text| text.len() <= ANSWER_BYTES_MAX)?;
    let is_odd_number =
        |c| matches!(category(c), GeneralCategory::OtherNumber | GeneralCategory::LetterNumber);
    (!text.chars().any(|c| c != '〇' && is_odd_number(c))).then(|| folded(text).trim().to_owned())
}

/// Returns `true` for a letter of a script that needs no space between words.
pub(super) fn is_unspaced(letter: char) -> bool {
    let unspaced = [Script::Han, Script::Hiragana, Script::Katakana, Script::Hangul, Script::Thai];
    unspaced.contains(&CodePointMapData::<Script>::new().get(letter))
}

/// A part of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<M> {
    /// The value, and the number of digits that it was written with.
    Number(i32, usize),
    Phrase(M),
    /// Punctuation or a symbol.
    Sign(char),
}

/// A phrase and its meaning.
#[derive(Clone, Debug)]
pub(super) struct Entry<M> {
    language: String,
    phrase: String,
    meaning: M,
    is_local: bool,
}

impl<M> Entry<M> {
    /// Creates an entry. A local one applies only to users of its language, and to everyone if that is English.
    pub(super) fn new(language: &str, phrase: &str, meaning: M, is_local: bool) -> Self {
        let phrase = folded(phrase).trim_matches([' ', '.']).to_owned();
        Self { language: language.to_owned(), phrase, meaning, is_local }
    }

    /// The user's language takes precedence over English, and English over all others.
    fn precedence(&self, language: &str) -> Option<u8> {
        match self.language.as_str() {
            own if own == language => Some(2),
            "en" => Some(1),
            _ => (!self.is_local).then_some(0),
        }
    }

    fn starts(&self, text: &str) -> bool {
        let Some(rest) = text.strip_prefix(&self.phrase) else { return false };
        let joined = |last: char, next: char| {
            (last.is_ascii_digit() && next.is_ascii_digit())
                || [last, next].into_iter().all(|c| is_letter(c) && !is_unspaced(c))
        };
        let last = self.phrase.chars().next_back();
        last.is_some_and(|last| !rest.chars().next().is_some_and(|next| joined(last, next)))
    }
}

/// A language, and its phrases for each meaning. `|` separates phrases, and `~` marks a [local](Entry::new) one.
pub(super) type Row<const N: usize> = (&'static str, [&'static str; N]);

/// Returns the entries of a table whose columns have these meanings.
pub(super) fn entries<M: Copy, const N: usize>(meanings: [M; N], rows: &[Row<N>]) -> Vec<Entry<M>> {
    let mut entries = Vec::new();
    for (language, columns) in rows {
        for (meaning, phrases) in meanings.into_iter().zip(columns) {
            entries.extend(phrases.split_terminator('|').map(|phrase| {
                Entry::new(
                    language,
                    phrase.trim_start_matches('~'),
                    meaning,
                    phrase.starts_with('~'),
                )
            }));
        }
    }
    entries
}

/// Splits a [prepared] answer, and skips its spaces and decorative emoji.
///
/// Returns `None` if a word is unknown, or has several meanings of equal precedence.
pub(super) fn scan<'a, M: Copy + PartialEq + 'a>(
    mut text: &str,
    language: &str,
    entries: impl Iterator<Item = &'a Entry<M>> + Clone,
) -> Option<Vec<Token<M>>> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let found = entries.clone().filter(|entry| entry.starts(text)).filter_map(|entry| {
            Some(((entry.phrase.len(), entry.precedence(language)?), entry.meaning))
        });
        let found: Vec<((usize, u8), M)> = found.collect();
        let length = if let Some(&(best, meaning)) = found.iter().max_by_key(|(rank, _)| *rank) {
            if found.iter().any(|(rank, other)| *rank == best && *other != meaning) {
                return None;
            }
            tokens.push(Token::Phrase(meaning));
            best.0
        } else if first.is_ascii_digit() {
            let digits = text.bytes().take_while(u8::is_ascii_digit).count();
            tokens.push(Token::Number(text[..digits].parse().ok()?, digits));
            digits
        } else if first.is_alphanumeric() || is_letter(first) {
            let length = text.find(|c| han_digit(c).is_none()).unwrap_or(text.len());
            let value = han_number(&text[..length])?;
            tokens.push(Token::Number(value, value.to_string().len()));
            length
        } else {
            if is_negation(first) || (first != ' ' && !is_emoji(first)) {
                tokens.push(Token::Sign(first));
            }
            first.len_utf8()
        };
        text = &text[length..];
    }
    Some(tokens)
}

/// Returns the value of a Chinese numeral from zero to ten.
pub(super) fn han_digit(numeral: char) -> Option<i32> {
    match numeral {
        '零' => Some(0),
        '两' | '兩' => Some(2),
        _ => "〇一二三四五六七八九十".chars().zip(0..).find(|(c, _)| *c == numeral).map(|(_, n)| n),
    }
}

/// Reads a number below 100, or a year that is written digit by digit.
fn han_number(text: &str) -> Option<i32> {
    match text.chars().filter_map(han_digit).collect::<Vec<_>>()[..] {
        [one] | [0, one] => Some(one),
        [10, ones @ 1..=9] => Some(10 + ones),
        [tens @ 2..=9, 10] => Some(tens * 10),
        [tens @ 2..=9, 10, ones @ 1..=9] => Some(tens * 10 + ones),
        [a @ 1..=2, b @ 0..=9, c @ 0..=9, d @ 0..=9] => Some(a * 1000 + b * 100 + c * 10 + d),
        _ => None,
    }
}
