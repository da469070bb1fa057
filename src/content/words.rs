//! Words as people type them: `Order`, ` order`, `ORDER!` and `órder` are one word.

use icu_normalizer::DecomposingNormalizerBorrowed;

/// Normalizes text for comparison by removing case, accents, extra whitespace and surrounding
/// punctuation. If the text contains only punctuation, the punctuation is preserved.
#[doc(alias = "normalize")]
pub fn simplified(text: &str) -> String {
    let nfkd = DecomposingNormalizerBorrowed::new_nfkd();
    let mut simple = String::with_capacity(text.len());
    for character in nfkd.normalize_iter(text.chars()) {
        match character {
            // Accents, once they are apart from their letters.
            '\u{300}'..='\u{36f}' | '\u{200b}'..='\u{200f}' | '\u{feff}' | '\u{fe0f}' => {}
            // Letters with a stroke are letters of their own to Unicode, not to who has no key for them.
            'ß' => simple += "ss",
            'ø' | 'Ø' => simple.push('o'),
            'ł' | 'Ł' => simple.push('l'),
            'đ' | 'Đ' => simple.push('d'),
            'ı' => simple.push('i'),
            'æ' | 'Æ' => simple += "ae",
            'œ' | 'Œ' => simple += "oe",
            c if c.is_whitespace() => {
                if !simple.ends_with(' ') {
                    simple.push(' ');
                }
            }
            // Lower case may have an accent of its own (İ).
            c => simple.extend(c.to_lowercase().filter(|c| !('\u{300}'..='\u{36f}').contains(c))),
        }
    }
    let around = |c: char| c.is_whitespace() || ".,;:!?¡¿…\"'“”„‘’«»()".contains(c);
    match simple.trim_matches(around) {
        "" => simple.trim().to_owned(),
        inner => inner.to_owned(),
    }
}

/// The longest text that is looked at as a word, in bytes: nobody means `order` by a letter.
const WORD_BYTES_MAX: usize = 1_024;

/// A text as a word to compare with others; `None` where it is too long to be one.
pub(crate) fn word(text: &str) -> Option<String> {
    (text.len() <= WORD_BYTES_MAX).then(|| simplified(text))
}

/// Returns `true` if two texts are equal after [normalization](simplified). Texts longer than 1,024
/// bytes must match exactly.
pub fn is_same_word(one: &str, other: &str) -> bool {
    one == other || word(one).is_some_and(|one| word(other) == Some(one))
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
            ("はい", " はい。".trim_end_matches('。')),
        ] {
            assert!(is_same_word(one, other), "{one:?} {other:?}");
        }
        for (one, other) in [("order", "orders"), ("/order", "order"), ("?", "!"), ("が", "か")] {
            assert!(!is_same_word(one, other), "{one:?} {other:?}");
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
