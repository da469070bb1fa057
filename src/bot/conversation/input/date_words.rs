//! The words in a date: months, weekdays, "tomorrow" and the small words between them.

use std::sync::LazyLock;

use super::locale::{LANGUAGES, Locale};
use super::scan::{Entry, Row, Token, entries, prepared, scan};
use crate::content::simplified;

/// What a word in a date means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DateWord {
    Month(i32),
    /// Days since Sunday.
    Weekday(i8),
    DaysFromToday(i8),
    /// "Next", with a weekday.
    Next,
    /// Follows the number of a year, as 年 does.
    YearSuffix,
    MonthSuffix,
    Filler,
}

/// Yesterday, today, tomorrow, the day after tomorrow, "next", and fillers. Hindi has one word for yesterday and
/// tomorrow, so it is left out.
#[rustfmt::skip]
const WORDS: &[Row<6>] = &[
    ("en", ["yesterday", "today|tonight", "tomorrow|tmrw", "day after tomorrow", "next", "on|the|of|this|st|nd|rd|th|please"]),
    ("ar", ["أمس|امس", "اليوم", "غدا|بكرة", "بعد غد", "", "يوم"]),
    ("cs", ["včera", "dnes", "zítra", "pozítří", "příští", "~v|~ve"]),
    ("da", ["i går", "i dag", "i morgen", "i overmorgen", "næste", "den|på"]),
    ("de", ["gestern", "heute", "morgen", "übermorgen", "nächsten|nächster", "~am|den|der|diesen|bitte"]),
    ("el", ["χθες", "σήμερα", "αύριο", "μεθαύριο", "", "στις|την"]),
    ("es", ["ayer", "hoy", "mañana", "pasado mañana", "próximo", "el|de|del|este|~o|por favor"]),
    ("fi", ["eilen", "tänään", "huomenna", "ylihuomenna", "", ""]),
    ("fr", ["hier", "aujourd'hui", "demain", "après-demain|après demain", "prochain", "le|er|ce"]),
    ("he", ["אתמול", "היום", "מחר", "מחרתיים", "", "יום|ביום"]),
    ("hi", ["", "आज", "", "", "", ""]),
    ("hr", ["jučer", "danas", "sutra", "prekosutra", "", ""]),
    ("hu", ["tegnap", "~ma", "holnap", "holnapután", "", ""]),
    ("id", ["kemarin", "hari ini", "besok", "lusa", "", "hari|tanggal"]),
    ("it", ["ieri", "oggi", "domani", "dopodomani", "prossimo|prossima", "il"]),
    ("ja", ["昨日", "今日|本日|きょう", "明日|あした", "明後日|あさって", "", "日|です"]),
    ("ko", ["어제", "오늘", "내일", "모레", "", "일"]),
    ("nb", ["i går", "i dag", "i morgen", "i overmorgen", "neste", "den|på"]),
    ("nl", ["gisteren", "vandaag", "morgen", "overmorgen", "volgende", "op"]),
    ("pl", ["wczoraj", "dziś|dzisiaj", "~jutro", "pojutrze", "", "~w|~r|roku"]),
    ("pt", ["ontem", "hoje", "amanhã", "depois de amanhã", "próximo|próxima", "dia|de|feira|~o|~na|~no"]),
    ("ro", ["ieri", "azi|astăzi", "mâine", "poimâine", "", "~pe"]),
    ("ru", ["вчера", "сегодня", "завтра", "послезавтра", "", "в|во|г|года|го"]),
    ("sk", ["včera", "dnes", "zajtra", "pozajtra", "", "~v"]),
    ("sl", ["včeraj", "danes", "jutri", "pojutrišnjem", "", "~v"]),
    ("sr", ["јуче|juče", "данас|danas", "сутра|sutra", "прекосутра", "", ""]),
    ("sv", ["igår|i går", "idag|i dag", "imorgon|i morgon", "i övermorgon", "nästa", "den|på"]),
    ("tr", ["dün", "bugün", "yarın", "", "", ""]),
    ("uk", ["вчора", "сьогодні", "завтра", "післязавтра", "", "р|року"]),
    ("vi", ["hôm qua", "hôm nay", "ngày mai", "", "", "ngày|năm"]),
    ("zh", ["昨天", "今天", "明天", "后天|後天", "", "日|号|號"]),
];

static ENTRIES: LazyLock<Vec<Entry<DateWord>>> = LazyLock::new(|| {
    use DateWord::{DaysFromToday as Days, Filler, Month, MonthSuffix, Next, Weekday, YearSuffix};
    let mut all = entries([Days(-1), Days(0), Days(1), Days(2), Next, Filler], WORDS);
    all.extend(entries([YearSuffix, MonthSuffix], &[("zh", ["年|년", "月|월"])]));
    // Common forms that the locale data lacks.
    let short = [Month(9), Weekday(2), Weekday(4)];
    all.extend(entries(short, &[("en", ["sept", "tues", "thur|thurs"])]));
    let inflected = [Weekday(3), Weekday(5), Weekday(6), Weekday(0)];
    let rows = [("ru", ["среду", "пятницу", "субботу", ""]), ("zh", ["", "", "", "星期天|周天"])];
    all.extend(entries(inflected, &rows));
    all.extend(LANGUAGES.iter().flat_map(|(language, _)| names(&Locale::new(Some(language)))));
    all
});

/// Returns the names of a locale's months and weekdays.
fn names(locale: &Locale) -> Vec<Entry<DateWord>> {
    let (lists, mut all) = (locale.names(), Vec::new());
    let months = lists.iter().filter(|list| list.are_months).flat_map(|list| list.names);
    let months: Vec<String> = months.map(|name| simplified(name)).collect();
    for list in &lists {
        for (name, at) in list.names.iter().map(|name| name.trim()).zip(0..) {
            // Spanish `mar` is both March and Tuesday. Names such as `3月` are read as a number and a suffix.
            let is_unclear = name.chars().count() < 2
                || name.starts_with(|c: char| c.is_ascii_digit())
                || (!list.are_months && months.contains(&simplified(name)));
            if is_unclear {
                continue;
            }
            let meaning = if list.are_months {
                DateWord::Month(i32::from(at) + 1)
            } else {
                DateWord::Weekday(at)
            };
            let variant = match locale.language.as_str() {
                "fi" if list.are_months => Some(format!("{name}ta")),
                "he" if list.are_months => Some(format!("ב{name}")),
                "zh" => Some(name.replace("星期", "周")),
                _ => None,
            };
            let spellings = [Some(name), variant.as_deref()].into_iter().flatten();
            all.extend(
                spellings.map(|one| Entry::new(&locale.language, one, meaning, list.are_short)),
            );
        }
    }
    all
}

/// Splits an answer into the parts of a date.
pub(super) fn tokens(text: &str, locale: &Locale) -> Option<Vec<Token<DateWord>>> {
    let text = prepared(text)?;
    scan(&text, &locale.language, ENTRIES.iter().chain(&names(locale)))
}
