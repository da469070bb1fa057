//! Classes of characters, by their Unicode properties: digits, emoji, punctuation and invisible characters.

use icu_properties::props::{
    CanonicalCombiningClass, DefaultIgnorableCodePoint, EmojiModifier, ExtendedPictographic,
    GeneralCategory, GeneralCategoryGroup,
};
use icu_properties::{CodePointMapData, CodePointSetData};

/// Turns the digit before it into an emoji, as in 4️⃣.
pub(crate) const KEYCAP: char = '\u{20e3}';

pub(crate) fn category(character: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(character)
}

/// Returns the ASCII digit for a decimal digit of any script.
pub(crate) fn ascii_digit(character: char) -> Option<char> {
    if character.is_ascii() {
        return character.is_ascii_digit().then_some(character);
    }
    // Unicode encodes each script's digits in order from 0 to 9. A few such sets are adjacent.
    let is_digit = |c: &char| category(*c) == GeneralCategory::DecimalNumber;
    let run = ('\0'..=character).rev().take_while(is_digit).count();
    char::from_digit(u32::try_from(run.checked_sub(1)? % 10).ok()?, 10)
}

/// Returns `true` for a character that only affects how its neighbors are drawn: direction marks, joiners,
/// variation selectors, skin tones and keycaps.
pub(crate) fn is_formatting(character: char) -> bool {
    !character.is_ascii()
        && !is_flag_tag(character)
        && (character == KEYCAP
            || CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(character)
            || CodePointSetData::new::<EmojiModifier>().contains(character))
}

/// The flags of England, Scotland and Wales differ only in these invisible characters.
fn is_flag_tag(character: char) -> bool {
    ('\u{e0020}'..='\u{e007f}').contains(&character)
}

/// Returns `true` for a part of an emoji or of a similar symbol, such as ✓ or ★.
pub(crate) fn is_emoji(character: char) -> bool {
    !character.is_ascii()
        && (category(character) == GeneralCategory::OtherSymbol
            || CodePointSetData::new::<ExtendedPictographic>().contains(character)
            || is_flag_tag(character))
}

/// Returns `true` for an emoji that negates the text next to it. Unicode has no property for this.
pub(crate) fn is_negation(character: char) -> bool {
    "👎❌❎✖✗✘🚫⛔🙅".contains(character)
}

pub(crate) fn is_punctuation(character: char) -> bool {
    GeneralCategoryGroup::Punctuation.contains(category(character))
}

/// Returns `true` for a letter, or for a mark that belongs to one, such as an Indic vowel sign.
pub(crate) fn is_letter(character: char) -> bool {
    GeneralCategoryGroup::Letter.union(GeneralCategoryGroup::Mark).contains(category(character))
}

/// Returns `true` for a mark that people often leave out: an accent, or a Hebrew or Arabic vowel point.
pub(crate) fn is_accent(character: char) -> bool {
    let points = CanonicalCombiningClass::CCC10..=CanonicalCombiningClass::CCC35;
    ('\u{300}'..='\u{36f}').contains(&character)
        || points.contains(&CodePointMapData::<CanonicalCombiningClass>::new().get(character))
}

/// Converts the digits of all scripts to ASCII, and removes [formatting](is_formatting) characters.
pub(crate) fn with_ascii_digits(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for character in text.chars().filter(|c| !is_formatting(*c)) {
        match character {
            '🔟' => plain += "10",
            other => plain.push(ascii_digit(other).unwrap_or(other)),
        }
    }
    plain
}
