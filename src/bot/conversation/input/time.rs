//! Reads a time of day as people type it: `19:30`, `7pm`, `19h30`, `19.30 Uhr`, `noon`, `下午3点`.

use std::sync::LazyLock;

use jiff::civil::Time;

use super::problem::Problem;
use super::scan::Token::{Number, Phrase, Sign};
use super::scan::{Entry, Row, Token, entries, prepared, scan};
use crate::content::characters::is_punctuation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Period {
    Am,
    Pm,
    Morning,
    Afternoon,
    Evening,
    /// Includes the evening and the hours after midnight.
    Night,
    /// Noon itself, or with an hour, the middle of the day.
    Noon,
    Midnight,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Word {
    Period(Period),
    /// Follows an hour of the 24-hour clock, as `h` and `Uhr` do.
    Hours,
    /// Follows an hour that may be in either half of the day, as `o'clock` and 点 do.
    OClock,
    Minutes,
    HalfPast,
    Filler,
}

/// Morning, afternoon, evening, night, noon, midnight, [`Word::Hours`], [`Word::OClock`] and fillers.
#[rustfmt::skip]
const WORDS: &[Row<9>] = &[
    ("en", ["morning", "afternoon", "evening", "night|tonight", "noon|midday", "midnight", "h|hrs", "o'clock|oclock", "at|in the|this|please"]),
    ("ar", ["صباحا|ص", "مساء|مساءا|م|عصرا", "", "ليلا", "ظهرا|الظهر", "منتصف الليل", "", "", "الساعة"]),
    ("cs", ["ráno|dopoledne", "odpoledne", "večer", "", "poledne", "půlnoc", "hod|hodin", "", "~v|~ve"]),
    ("da", ["om morgenen", "om eftermiddagen", "om aftenen", "", "", "midnat", "", "", "kl|klokken"]),
    ("de", ["morgens|früh|vormittags", "nachmittags|am nachmittag", "abends|am abend", "nachts", "mittag|mittags", "mitternacht", "uhr", "", "um|bitte"]),
    ("el", ["πμ|π.μ.|το πρωί", "μμ|μ.μ.|το απόγευμα", "", "το βράδυ", "μεσημέρι", "μεσάνυχτα", "", "", "στις"]),
    ("es", ["de la mañana|de la madrugada", "de la tarde", "", "de la noche", "mediodía|del mediodía", "medianoche", "hs", "horas|en punto", "a las|a la|las|al|por favor"]),
    ("fi", ["aamulla", "iltapäivällä", "illalla", "", "keskipäivä", "keskiyö", "", "", "klo|kello"]),
    ("fr", ["du matin", "de l'après-midi", "du soir", "", "midi", "minuit", "heure|heures", "", "à"]),
    ("he", ["בבוקר", "אחר הצהריים", "בערב", "בלילה", "בצהריים", "חצות", "", "", "בשעה"]),
    ("hi", ["सुबह", "शाम", "", "रात", "दोपहर", "आधी रात", "", "बजे", ""]),
    ("hr", ["ujutro", "popodne", "navečer", "", "podne", "ponoć", "sati", "", "~u"]),
    ("hu", ["reggel|délelőtt", "délután", "~este", "", "~dél|délben", "éjfél", "", "~óra|órakor", "kor"]),
    ("id", ["pagi", "sore", "", "malam", "tengah hari", "tengah malam", "", "", "jam|pukul"]),
    ("it", ["di mattina|del mattino", "del pomeriggio", "di sera", "di notte", "mezzogiorno", "mezzanotte", "", "", "alle|ore"]),
    ("ja", ["午前|朝", "午後|夕方", "", "夜", "正午|昼", "", "", "時", "の|に|です"]),
    ("ko", ["오전|아침|새벽", "오후", "저녁", "밤", "정오|낮", "자정", "", "시", "에"]),
    ("nb", ["om morgenen", "om ettermiddagen", "om kvelden", "", "", "midnatt", "", "", "kl|klokka"]),
    ("nl", ["'s ochtends|'s morgens", "'s middags", "'s avonds", "'s nachts", "", "middernacht", "uur|~u", "", "~om"]),
    ("pl", ["rano", "po południu", "wieczorem", "w nocy", "południe", "północ", "", "", "~o|~w|godz"]),
    ("pt", ["da manhã|da madrugada", "da tarde", "", "da noite", "meio-dia|meio dia", "meia-noite|meia noite", "hs", "horas", "às|ao"]),
    ("ro", ["dimineața", "după-amiaza", "seara", "", "amiază", "miezul nopții", "", "", "la ora|~la|~ora"]),
    ("ru", ["утра", "", "вечера", "ночи", "полдень|дня", "полночь", "ч", "час|часа|часов", "в"]),
    ("sv", ["på morgonen", "på eftermiddagen", "på kvällen", "", "", "midnatt", "", "", "kl|klockan"]),
    ("tr", ["sabah", "öğleden sonra", "akşam", "gece", "öğlen", "gece yarısı", "", "", "saat"]),
    ("uk", ["ранку", "", "вечора", "ночі", "опівдні|дня", "опівночі", "", "", "о|об"]),
    ("vi", ["sáng", "chiều", "", "tối|đêm", "trưa", "nửa đêm", "", "giờ", "lúc"]),
    ("zh", ["上午|早上|早晨|凌晨", "下午|傍晚", "", "晚上|今晚", "中午", "午夜", "", "点|點|点钟|點鐘|时", "整"]),
];

static ENTRIES: LazyLock<Vec<Entry<Word>>> = LazyLock::new(|| {
    let [am, pm, morning, afternoon, evening, night, noon, midnight] = {
        use Period::{Afternoon, Am, Evening, Midnight, Morning, Night, Noon, Pm};
        [Am, Pm, Morning, Afternoon, Evening, Night, Noon, Midnight].map(Word::Period)
    };
    let columns = [
        morning,
        afternoon,
        evening,
        night,
        noon,
        midnight,
        Word::Hours,
        Word::OClock,
        Word::Filler,
    ];
    let everywhere =
        ["am|a.m.|a. m.", "pm|p.m.|p. m.", "min|分|분", "半|반|y media|e meia|e mezza|et demie"];
    let mut all = entries(columns, WORDS);
    all.extend(entries([am, pm, Word::Minutes, Word::HalfPast], &[("en", everywhere)]));
    all
});

/// A time as it was written, before its half of the day is known.
struct Written {
    hour: i32,
    minute: i32,
    second: i32,
    /// Whether it uses the 24-hour clock. `None` means that this depends on the user's locale.
    is_24_hours: Option<bool>,
}

/// Reads the one time in an answer. With `may_use_12_hours`, `7:30` is ambiguous.
pub(super) fn read(text: &str, language: &str, may_use_12_hours: bool) -> Result<Time, Problem> {
    let invalid =
        || Problem::NotTime(if may_use_12_hours { "7:30 PM" } else { "19:30" }.to_owned());
    let tokens = prepared(text).and_then(|text| scan(&text, language, ENTRIES.iter()));
    // German `am 8` is a date.
    let tokens = tokens
        .filter(|all| language != "de" || all.first() != Some(&Phrase(Word::Period(Period::Am))));
    let (period, rest) = tokens.as_deref().and_then(split_period).ok_or_else(invalid)?;
    let Written { hour, minute, second, is_24_hours } = match (period, rest) {
        (Some(Period::Noon), []) => return Ok(jiff::civil::time(12, 0, 0, 0)),
        (Some(Period::Midnight), []) => return Ok(Time::midnight()),
        _ => written(rest).ok_or_else(invalid)?,
    };
    let at = |hour: i32| {
        Time::new(hour.try_into().ok()?, minute.try_into().ok()?, second.try_into().ok()?, 0).ok()
    };
    let ambiguous = || {
        let format = if may_use_12_hours { "%-I:%M %p" } else { "%H:%M" };
        let shown = |hour| at(hour).map(|time| time.strftime(format).to_string());
        let both = shown(hour % 12).zip(shown(hour % 12 + 12));
        both.map_or_else(invalid, |(early, late)| Problem::Ambiguous(early, late))
    };
    let hour = match (period, hour) {
        (None, 1..=11) if !is_24_hours.unwrap_or(!may_use_12_hours) => return Err(ambiguous()),
        // The words for these periods cover both readings.
        (Some(Period::Morning), 12)
        | (Some(Period::Evening), 1..=3)
        | (Some(Period::Night), 4..=5) => return Err(ambiguous()),
        (None, 24) if (minute, second) == (0, 0) => Some(0),
        (None, _) => Some(hour),
        (Some(period), _) => hour_in(period, hour),
    };
    hour.and_then(at).ok_or_else(invalid)
}

/// Removes the words and punctuation around the digits, and returns the period that they name.
fn split_period(mut tokens: &[Token<Word>]) -> Option<(Option<Period>, &[Token<Word>])> {
    let is_outer = |token: &Token<Word>| match token {
        Phrase(word) => matches!(word, Word::Period(_) | Word::Filler),
        Sign(sign) => is_punctuation(*sign) && !"-–:".contains(*sign),
        Number(..) => false,
    };
    let mut period = None;
    loop {
        let (outer, rest) = match tokens {
            [outer, rest @ ..] | [rest @ .., outer] if is_outer(outer) => (outer, rest),
            _ => return Some((period, tokens)),
        };
        if let Phrase(Word::Period(named)) = outer
            && period.replace(*named).is_some()
        {
            return None;
        }
        tokens = rest;
    }
}

fn written(tokens: &[Token<Word>]) -> Option<Written> {
    let (hour, digits, rest) = match *tokens {
        [Number(hour, digits @ 1..=2), ref rest @ ..] => (hour, digits, rest),
        [Number(all, digits @ 3..=4), ref rest @ ..]
            if matches!(rest, [] | [Phrase(Word::Hours)]) =>
        {
            return written(
                &[&[Number(all / 100, digits - 2), Sign(':'), Number(all % 100, 2)], rest].concat(),
            );
        }
        _ => return None,
    };
    let (minute, second, is_24_hours) = match *rest {
        [] | [Phrase(Word::OClock)] => (0, 0, Some(false)),
        [Phrase(Word::Hours)] => (0, 0, Some(true)),
        [Phrase(Word::HalfPast)] | [Phrase(Word::OClock), Phrase(Word::HalfPast)] => {
            (30, 0, Some(false))
        }
        [Phrase(Word::Hours), Phrase(Word::HalfPast)] => (30, 0, Some(true)),
        [Phrase(unit @ (Word::Hours | Word::OClock)), Number(minute, 2)]
        | [
            Phrase(unit @ (Word::Hours | Word::OClock)),
            Number(minute, 1..=2),
            Phrase(Word::Minutes),
        ] => (minute, 0, Some(unit == Word::Hours)),
        [Number(minute, 2)] => (minute, 0, None),
        [Sign(':' | '.' | ','), Number(minute, 2), ref end @ ..] => match *end {
            [] | [Phrase(Word::OClock)] => (minute, 0, None),
            [Phrase(Word::Hours)] => (minute, 0, Some(true)),
            [Sign(':'), Number(second, 2)] => (minute, second, None),
            _ => return None,
        },
        _ => return None,
    };
    let has_leading_zero = digits == 2 && hour < 10;
    Some(Written {
        hour,
        minute,
        second,
        is_24_hours: has_leading_zero.then_some(true).or(is_24_hours),
    })
}

/// Converts an hour to the 24-hour clock. Returns `None` if the period does not have that hour.
fn hour_in(period: Period, hour: i32) -> Option<i32> {
    use Period::{Afternoon, Am, Evening, Midnight, Morning, Night, Noon, Pm};
    match (period, hour) {
        (Am | Evening | Night | Midnight, 12) => Some(0),
        (Am | Morning, 0..=11) | (Pm | Afternoon, 12..=23) | (Noon, 11..=17) => Some(hour),
        (Night, 0..=3 | 17..=23) | (Evening, 16..=23) | (Midnight, 0) => Some(hour),
        (Pm, 1..=11)
        | (Afternoon, 0..=11)
        | (Evening, 4..=11)
        | (Night, 6..=11)
        | (Noon, 1..=5) => Some(hour + 12),
        _ => None,
    }
}
