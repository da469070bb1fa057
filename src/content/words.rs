//! Words as people type them: `Order`, ` order`, `ORDER!`, `órder` and `order 🙏` are one word.

use icu_normalizer::DecomposingNormalizerBorrowed;

use super::characters::{KEYCAP, is_accent, is_emoji, is_punctuation, with_ascii_digits};

/// Normalizes text for comparison.
///
/// Removes case, accents, invisible characters, skin tones, extra whitespace, and the punctuation
/// and emoji around the text. Converts the digits of all scripts to ASCII. Symbols that change the
/// meaning are preserved, as in `/start`, `-5`, `C#` and `50%`. If the text consists only of emoji
/// or only of punctuation, those characters are preserved.
#[doc(alias = "normalize")]
pub fn simplified(text: &str) -> String {
    Word::new(text).text
}

/// Removes case, accents, formatting and extra whitespace, and converts digits to ASCII.
pub(crate) fn folded(text: &str) -> String {
    let nfkd = DecomposingNormalizerBorrowed::new_nfkd();
    let mut simple = String::with_capacity(text.len());
    for character in nfkd.normalize_iter(with_ascii_digits(text).chars()) {
        for lower in character.to_lowercase().filter(|c| !is_accent(*c)) {
            match lower {
                // Unicode does not decompose these letters, but many keyboards lack them.
                'ß' => simple += "ss",
                'ø' => simple.push('o'),
                'ł' => simple.push('l'),
                'đ' => simple.push('d'),
                'ı' => simple.push('i'),
                'æ' => simple += "ae",
                'œ' => simple += "oe",
                'ς' => simple.push('σ'),
                '’' => simple.push('\''),
                // Arabic and Persian keyboards produce different code points for these two letters.
                'ی' => simple.push('ي'),
                'ک' => simple.push('ك'),
                c if c.is_whitespace() => {
                    if !simple.ends_with(' ') {
                        simple.push(' ');
                    }
                }
                c => simple.push(c),
            }
        }
    }
    simple
}

/// Punctuation that is part of a word wherever it stands.
const SIGNS: &str = "/\\#%‰٪&@*′";

/// Removes whitespace, punctuation and the characters that `also` selects from both ends.
fn trimmed(mut text: &str, also: impl Fn(char) -> bool) -> &str {
    let is_outer = |c: char| c == ' ' || also(c) || (is_punctuation(c) && !SIGNS.contains(c));
    loop {
        let (mut forward, mut backward) = (text.chars(), text.chars().rev());
        let (Some(first), Some(last)) = (forward.next(), backward.next()) else { return text };
        let (second, before_last) = (forward.next(), backward.next());
        let starts_number = "-–.,".contains(first) && second.is_some_and(|c| c.is_ascii_digit());
        let ends_grade = last == '-' && before_last.is_some_and(char::is_alphanumeric);
        text = if is_outer(first) && !starts_number {
            &text[first.len_utf8()..]
        } else if is_outer(last) && !ends_grade {
            &text[..text.len() - last.len_utf8()]
        } else if first == '*' && last == '*' && second.is_some() {
            // Bold text.
            &text[1..text.len() - 1]
        } else {
            return text;
        };
    }
}

/// A [simplified] text, with the emoji that tell `👍 Vote` from `👎 Vote`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    text: String,
    emoji: String,
}

impl Word {
    fn new(original: &str) -> Self {
        let all = folded(original);
        let forms = [trimmed(&all, is_emoji), trimmed(&all, |_| false), all.trim()];
        let text = forms.into_iter().find(|form| !form.is_empty()).unwrap_or(original.trim());
        Self { text: text.to_owned(), emoji: all.chars().filter(|c| is_emoji(*c)).collect() }
    }

    /// Returns the candidate that this word means. If several differ only in their emoji, the emoji must match.
    pub(crate) fn closest<'a>(&self, all: impl Iterator<Item = &'a Self>) -> Option<&'a Self> {
        let similar: Vec<&Self> = all.filter(|one| one.text == self.text).collect();
        let only = || similar.first().filter(|first| similar.iter().all(|one| one == *first));
        similar.iter().find(|one| **one == self).or_else(only).copied()
    }
}

/// The longest text that is compared as a word, in bytes.
const WORD_BYTES_MAX: usize = 1_024;

/// Prepares a text for comparison. Returns `None` if it is too long to be a word.
pub(crate) fn word(text: &str) -> Option<Word> {
    (text.len() <= WORD_BYTES_MAX).then(|| Word::new(text))
}

/// Returns the positions of the titles that match a typed text best. More than one means that the text is ambiguous.
///
/// An exact match is best, then the same word with the same emoji, then the same word. Last, `🍕` matches
/// `🍕 Pizza`, and `pizza` matches `1️⃣ Pizza`.
pub(crate) fn matching_titles(typed: &str, titles: &[&str]) -> Vec<usize> {
    let matching = |is: &dyn Fn(usize) -> bool| {
        Some((0..titles.len()).filter(|at| is(*at)).collect::<Vec<_>>()).filter(|at| !at.is_empty())
    };
    let similar = || {
        let typed = word(typed).filter(|typed| !typed.text.is_empty())?;
        let words: Vec<Word> = titles.iter().map(|title| Word::new(title)).collect();
        let unnumbered =
            |at: usize| titles[at].rsplit_once(KEYCAP).map(|(_, rest)| simplified(rest));
        matching(&|at| words[at] == typed)
            .or_else(|| matching(&|at| words[at].text == typed.text))
            .or_else(|| matching(&|at| words[at].emoji == typed.text))
            .or_else(|| matching(&|at| unnumbered(at).is_some_and(|rest| rest == typed.text)))
    };
    matching(&|at| titles[at] == typed.trim()).or_else(similar).unwrap_or_default()
}

/// Returns `true` if two texts are equal after [normalization](simplified). If both texts contain
/// emoji, the emoji must also match. Texts longer than 1,024 bytes must match exactly.
pub fn is_same_word(one: &str, other: &str) -> bool {
    let agree = |(one, other): (Word, Word)| {
        one.text == other.text && (one == other || one.emoji.is_empty() || other.emoji.is_empty())
    };
    one == other || word(one).zip(word(other)).is_some_and(agree)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o7_words_are_the_same_however_they_are_typed() {
        for (one, other) in [
            ("order", " Order "),
            ("yes", "YES!"),
            ("crème brûlée", "Creme  brulee"),
            ("cre\u{300}me", "crème"),
            ("Straße", "STRASSE"),
            ("İstanbul", "istanbul"),
            ("Łódź", "lodz"),
            ("１２", "12"),
            ("ja", "„Ja.“"),
            ("да", "ДА"),
            ("はい", "「はい。」"),
            ("2", "٢"),
            ("4", "\u{200f}۴\u{61c}"),
            ("49", "४𝟫"),
            ("4", "4️⃣"),
            ("10", "🔟"),
            ("نعم", "نَعَم؟"),
            ("हाँ", "हाँ।"),
            ("ΟΔΟΣ", "οδός"),
            ("order", "*or\u{ad}der* 👨‍👩‍👧"),
            ("🍕 Pizza", "pizza"),
            ("👍", "👍🏽!"),
            ("❤", "❤️"),
        ] {
            assert!(is_same_word(one, other), "{one:?} {other:?}");
        }
        for (one, other) in [
            ("order", "orders"),
            ("/order", "order"),
            ("?", "!"),
            ("が", "か"),
            ("👍", "👎"),
            ("👍", ""),
            ("🏽", ""),
            ("🇩🇪", "🇫🇷"),
            ("🏴󠁧󠁢󠁥󠁮󠁧󠁿", "🏴󠁧󠁢󠁳󠁣󠁴󠁿"),
            ("⭐", "⭐⭐"),
            ("👍 Vote", "👎 vote"),
            ("-5", "5"),
            (".5", "5"),
            ("C#", "C"),
            ("A-", "A"),
            ("50%", "50"),
        ] {
            assert!(!is_same_word(one, other), "{one:?} {other:?}");
        }
    }

    #[test]
    fn o6_emoji_decide_between_titles_that_have_the_same_word() {
        let titles = ["👍 Vote", "👎 Vote", "🍕 Pizza", "1️⃣ Soup", "⭐", "⭐⭐"];
        for (typed, wanted) in [
            ("👎🏽 vote", &[1][..]),
            ("vote", &[0, 1]),
            ("pizza 😋", &[2]),
            ("🍕", &[2]),
            ("soup", &[3]),
            ("⭐️⭐️", &[5]),
            ("", &[]),
        ] {
            assert_eq!(matching_titles(typed, &titles), wanted, "{typed:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn o7_a_simple_word_is_simple(text: String) {
            let simple = simplified(&text);
            proptest::prop_assert_eq!(simplified(&simple), simple);
        }
    }
}
