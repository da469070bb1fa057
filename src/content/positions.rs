//! Numbers in the titles of choices, which a user could confuse with the positions in a numbered list.

use std::collections::HashSet;

use super::characters::is_letter;
use super::words::{folded, simplified};

/// The most words in a title that a user would refer to by its number, as in "4 people" or "Mon 3 Jan".
const SHORT_TITLE_WORDS_MAX: usize = 3;
/// The longest text that is read as a number, in bytes.
const NUMBER_BYTES_MAX: usize = 64;
/// [Folded](folded) words that exclude the number next to them.
const LIMIT_WORDS: &str = "\
    under over below above before after than unter uber vor nach als onder boven moins plus avant apres \
    menos mas mais menor mayor maior menores mayores antes despues depois meno piu sotto oltre dopo \
    ponizej powyzej ponad меньше больше менее более младше старше после";

/// Returns the whole number that a text consists of, in the digits of any script.
pub(crate) fn whole_number(text: &str) -> Option<usize> {
    let simple = (text.len() <= NUMBER_BYTES_MAX).then(|| simplified(text))?;
    let digits = simple.strip_prefix('#').unwrap_or(&simple);
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Returns the words of a title that are whole numbers.
pub(crate) fn numbers_in(title: &str) -> impl Iterator<Item = usize> {
    title.split_whitespace().filter_map(whole_number)
}

/// Returns `true` if a title such as "Under 18" describes values on one side of its number.
pub(crate) fn has_limit(title: &str) -> bool {
    let title = folded(title);
    let mut words = title.split(|c: char| !is_letter(c));
    title.contains(['<', '>']) || words.any(|word| LIMIT_WORDS.split(' ').any(|one| one == word))
}

/// Returns `true` if numbering these titles would give a number two meanings, as in "1. 2 people, 2. 4 people".
pub(crate) fn numbering_is_ambiguous(titles: &[&str]) -> bool {
    let clashes = |(position, title): (usize, &&str)| {
        title.split_whitespace().count() <= SHORT_TITLE_WORDS_MAX
            && numbers_in(title).any(|n| n != position && (1..=titles.len()).contains(&n))
    };
    // Only their positions distinguish equal titles.
    (1..).zip(titles).any(clashes) && titles.iter().collect::<HashSet<_>>().len() == titles.len()
}
