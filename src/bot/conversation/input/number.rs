//! Reads a number as people type it: `1,5`, `1.000,50 €`, `4 people`, `٤`.

use std::any::Any;
use std::str::FromStr;

use super::locale::Locale;
use super::problem::Problem;
use super::scan::prepared;
use super::units::{may_follow, may_precede};
use super::yes_and_no::without_courtesy;
use crate::content::characters::{is_emoji, is_negation, with_ascii_digits};

/// Longer numbers would overflow an `f32` to infinity, which `FromStr` does not report.
const DIGITS_MAX: usize = 38;
const ARABIC_DECIMAL: char = '٫';
const GROUPING_ONLY: [char; 3] = [' ', '\'', '٬'];
const MINUS: [char; 3] = ['-', '−', '–'];

/// Parses a text with `FromStr`. If that fails, tries again with ASCII digits and signs.
pub(crate) fn parse<T: FromStr + 'static>(text: &str) -> Option<T> {
    let ascii = || {
        let text = with_ascii_digits(text).replace([ARABIC_DECIMAL, '．'], ".");
        text.replace(['−', '－'], "-").trim().parse().ok()
    };
    text.trim().parse().ok().or_else(ascii).filter(|value: &T| is_finite(value))
}

/// NaN would pass a check such as `amount <= 0.0`.
fn is_finite(value: &dyn Any) -> bool {
    value.downcast_ref::<f64>().is_none_or(|value| value.is_finite())
        && value.downcast_ref::<f32>().is_none_or(|value| value.is_finite())
}

/// Reads the one number in an answer.
pub(super) fn read<T: FromStr>(text: &str, locale: &Locale) -> Result<T, Problem> {
    // The exponent of an area is not part of the number.
    let text = text
        .trim_end()
        .strip_suffix("m²")
        .map_or_else(|| prepared(text), |rest| Some(prepared(rest)? + "qm"));
    let text = text.ok_or(Problem::NotNumber)?.replace('،', ",");
    let (sign, digits) = signed_digits(&text, locale).ok_or(Problem::NotNumber)?;
    let takes_fractions = "0.5".parse::<T>().is_ok();
    let mut found = readings(digits, locale.decimal_separator());
    // A whole number is rarely typed with three decimals, and the app's language may not be the user's own.
    if !takes_fractions && matches!(&found[..], [(_, fraction)] if fraction == "000") {
        found = readings(digits, None);
    }
    let (whole, fraction) = match &found[..] {
        [] => return Err(Problem::NotNumber),
        [only] => only.clone(),
        [(grouped, _), (whole, fraction), ..] => {
            let grouped = format!("{sign}{grouped}");
            // With more or fewer than three decimals, the separator cannot group digits.
            return Err(match fraction.trim_end_matches('0') {
                "" => Problem::Ambiguous(grouped, format!("{sign}{whole}")),
                _ if !takes_fractions => Problem::NotWhole(grouped),
                short if short.len() < 3 => {
                    Problem::Ambiguous(grouped, format!("{sign}{whole}.{short}"))
                }
                long => Problem::Ambiguous(grouped, format!("{sign}{whole}.{long}0")),
            });
        }
    };
    let whole =
        Some(whole.trim_start_matches('0')).filter(|whole| !whole.is_empty()).unwrap_or("0");
    let plain = match fraction.trim_end_matches('0') {
        _ if whole.len() > DIGITS_MAX => return Err(Problem::OutOfRange),
        "" if whole == "0" => whole.to_owned(),
        "" => format!("{sign}{whole}"),
        fraction if takes_fractions => format!("{sign}{whole}.{fraction}"),
        _ => return Err(Problem::NotWhole("12".to_owned())),
    };
    plain.parse().map_err(|_| Problem::OutOfRange)
}

/// Returns the sign, and the text from the first digit to the last, if nothing around them changes the value.
fn signed_digits<'a>(text: &'a str, locale: &Locale) -> Option<(&'static str, &'a str)> {
    let text = without_end(without_courtesy(without_end(text)))
        .trim_start_matches(['"', '“', '„', '«', '*']);
    let mut start = text.find(|c: char| c.is_ascii_digit())?;
    let end = text.rfind(|c: char| c.is_ascii_digit())? + 1;
    // `.5` is a half, but the period in `Rs.5` ends an abbreviation.
    if let Some(before) = text[..start].strip_suffix(['.', ',', ARABIC_DECIMAL])
        && !before.ends_with(char::is_alphabetic)
    {
        start = before.len();
    }
    let (before, after) = (&text[..start], &text[end..]);
    // The sign stands before the digits or before the currency. A dash with a space after it may be a bullet.
    let unsigned = |signs: &[char]| {
        before
            .strip_suffix(signs)
            .or(before.strip_prefix(signs).filter(|rest| !rest.starts_with(' ')))
    };
    let (sign, before) = match unsigned(&MINUS) {
        Some(before) => ("-", before),
        None => ("", unsigned(&['+']).unwrap_or(before)),
    };
    // `5,-` is a price without cents.
    let after =
        after.strip_prefix([',', '.']).and_then(|rest| rest.strip_prefix(MINUS)).unwrap_or(after);
    (may_precede(before.trim(), locale) && may_follow(after.trim()))
        .then_some((sign, &text[start..end]))
}

/// Removes the punctuation and emoji that end a sentence.
fn without_end(text: &str) -> &str {
    text.trim_end_matches(|c| {
        " .,!?。、।؟\"”“»*".contains(c) || (is_emoji(c) && !is_negation(c) && !"➕➖".contains(c))
    })
}

/// Returns the whole part and the fraction for each way to read the separators. The grouped reading is first.
fn readings(digits: &str, decimal: Option<char>) -> Vec<(String, String)> {
    let grouped = ungrouped(digits).map(|whole| (whole, String::new()));
    let Some(at) = digits.rfind(['.', ',', ARABIC_DECIMAL]) else { return Vec::from_iter(grouped) };
    let mut rest = digits[at..].chars();
    let (separator, whole, fraction) = (rest.next(), &digits[..at], rest.as_str());
    let is_fraction = fraction.bytes().all(|c| c.is_ascii_digit())
        && !whole.chars().any(|c| Some(c) == separator);
    let divided =
        ungrouped(whole).filter(|_| is_fraction).map(|whole| (whole, fraction.to_owned()));
    match (grouped, divided) {
        (Some(grouped), Some(divided)) if decimal.is_some() => {
            vec![if decimal == separator { divided } else { grouped }]
        }
        // A user who groups with commas may mean 10,000 by `1,0000`.
        (None, Some((whole, _)))
            if (decimal, separator) == (Some('.'), Some(','))
                && fraction.len() > 2
                && whole != "0" =>
        {
            Vec::new()
        }
        (grouped, divided) => grouped.into_iter().chain(divided).collect(),
    }
}

/// Removes the grouping separators, if the groups have three digits, or two and then three as in India.
fn ungrouped(digits: &str) -> Option<String> {
    let Some(separator) = digits.chars().find(|c| !c.is_ascii_digit()) else {
        return Some(digits.to_owned());
    };
    let groups: Vec<&str> = digits.split(separator).collect();
    let [first, middle @ .., last] = &groups[..] else { return None };
    let has_size = |size: usize| {
        (1..=size).contains(&first.len()) && middle.iter().all(|group| group.len() == size)
    };
    let is_valid = (GROUPING_ONLY.contains(&separator) || ".,".contains(separator))
        && groups.iter().all(|group| group.bytes().all(|c| c.is_ascii_digit()))
        && !first.starts_with('0')
        && last.len() == 3
        && (has_size(3) || (separator == ',' && has_size(2)));
    is_valid.then(|| groups.concat())
}
