//! How a user writes numbers, dates and times, from the GNU C Library's locale data.
//!
//! Most platforms report a language without a region, and some report nothing. A [`Locale`] therefore holds the
//! conventions of every region that the user may be in. A text is ambiguous if they disagree about it.

use pure_rust_locales::{Locale as Data, locale_match};

/// The languages whose month and weekday names are understood from every user, with the regions that represent them.
#[rustfmt::skip]
pub(super) const LANGUAGES: &[(&str, &str)] = &[
    ("en", "US GB"), ("ar", "EG SY"), ("cs", "CZ"), ("da", "DK"), ("de", "DE AT"), ("el", "GR"),
    ("es", "ES MX"), ("fi", "FI"), ("fr", "FR"), ("he", "IL"), ("hi", "IN"), ("hr", "HR"),
    ("hu", "HU"), ("id", "ID"), ("it", "IT"), ("ja", "JP"), ("ko", "KR"), ("nb", "NO"),
    ("nl", "NL"), ("pl", "PL"), ("pt", "BR PT"), ("ro", "RO"), ("ru", "RU"), ("sk", "SK"),
    ("sl", "SI"), ("sr", "RS"), ("sv", "SE FI"), ("tr", "TR"), ("uk", "UA"), ("vi", "VN"),
    ("zh", "CN TW"),
];

/// Regions that use a 12-hour clock in daily life, although the locale data has a 24-hour format for them.
const TWELVE_HOUR_REGIONS: &str =
    "AU BO CO CR DO EC GT HN IE KR MX NG NI NZ PA PE PK PR SA SG SV TW US VE";

/// The order of the numbers in a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Dmy,
    Mdy,
    Ymd,
}

/// Returns the lowercase language of a tag such as `de-AT`, or an empty string if there is no tag.
pub(super) fn language(tag: Option<&str>) -> String {
    let first = tag.and_then(|tag| tag.trim().split(['-', '_']).next()).unwrap_or_default();
    match first.to_ascii_lowercase().as_str() {
        "no" | "nn" => "nb".to_owned(),
        "iw" => "he".to_owned(),
        other => other.to_owned(),
    }
}

fn find(language: &str, region: &str) -> Option<Data> {
    format!("{language}_{}", region.to_ascii_uppercase()).parse().ok()
}

/// Returns the regions that a speaker of this language may be in.
fn regions(language: &str) -> Vec<Data> {
    if let Some((_, regions)) = LANGUAGES.iter().find(|(one, _)| *one == language) {
        return regions.split(' ').filter_map(|region| find(language, region)).collect();
    }
    if !(2..=3).contains(&language.len()) {
        return Vec::new();
    }
    // The library has no list of its locales.
    let codes = ('A'..='Z').flat_map(|one| ('A'..='Z').map(move |other| format!("{one}{other}")));
    codes.filter_map(|region| find(language, &region)).collect()
}

fn order(data: Data) -> Option<Order> {
    let format = locale_match!(data => LC_TIME::D_FMT);
    let mut fields = format.split('%').skip(1);
    fields.find_map(|field| match field.trim_start_matches(['-', 'E', 'O']).chars().next()? {
        'd' | 'e' => Some(Order::Dmy),
        'm' | 'b' | 'B' | 'D' => Some(Order::Mdy),
        'y' | 'Y' | 'F' => Some(Order::Ymd),
        _ => None,
    })
}

fn decimal_separator(data: Data) -> Option<char> {
    let plain = locale_match!(data => LC_NUMERIC::DECIMAL_POINT);
    let money = locale_match!(data => LC_MONETARY::MON_DECIMAL_POINT);
    // Switzerland groups digits with an apostrophe, and uses both decimal separators.
    let is_swiss = locale_match!(data => LC_NUMERIC::THOUSANDS_SEP) == "’";
    plain.chars().next().filter(|_| !is_swiss && (plain == money || !money.is_ascii()))
}

/// The names of a locale's months from January, or of its weekdays from Sunday.
pub(super) struct Names {
    pub(super) names: &'static [&'static str],
    pub(super) are_months: bool,
    pub(super) are_short: bool,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Locale {
    pub(super) language: String,
    /// Empty if the language is unknown.
    regions: Vec<Data>,
}

impl Locale {
    /// Returns the conventions for a BCP 47 tag.
    pub(super) fn new(tag: Option<&str>) -> Self {
        let language = language(tag);
        let mut subtags = tag.unwrap_or_default().trim().split(['-', '_', '.']).skip(1).take(3);
        let exact = subtags.find_map(|subtag| match subtag {
            "Hans" | "hans" => find(&language, "CN"),
            region => find(&language, region),
        });
        let regions = exact.map_or_else(|| regions(&language), |exact| vec![exact]);
        Self { language, regions }
    }

    /// Returns the decimal separator, if it is certain.
    pub(super) fn decimal_separator(&self) -> Option<char> {
        let first = decimal_separator(*self.regions.first()?)?;
        self.regions.iter().all(|data| decimal_separator(*data) == Some(first)).then_some(first)
    }

    /// Returns the orders in which the user may write a date.
    pub(super) fn orders(&self) -> Vec<Order> {
        let mut found: Vec<Order> = self.regions.iter().copied().filter_map(order).collect();
        // Austria and Canada prescribe ISO dates, but people also write them as their language does elsewhere.
        if found.contains(&Order::Ymd) {
            found.extend(regions(&self.language).into_iter().filter_map(order));
        }
        if self.is_in("US") {
            found.push(Order::Mdy);
        }
        let all = [Order::Dmy, Order::Mdy, Order::Ymd].into_iter();
        all.filter(|order| found.is_empty() || found.contains(order)).collect()
    }

    /// Returns `true` if the user may count years or months differently, as in Thailand and Iran.
    pub(super) fn has_other_calendar(&self) -> bool {
        let mut formats = self.regions.iter().map(|data| locale_match!(*data => LC_TIME::D_FMT));
        formats.any(|format| format.contains("%Ey") || format.contains("%Oy"))
    }

    /// Returns `true` if the user may write `7:30` for the evening.
    pub(super) fn may_use_12_hours(&self) -> bool {
        let mut formats = self.regions.iter().map(|data| locale_match!(*data => LC_TIME::T_FMT));
        self.regions.is_empty()
            || formats.any(|format| ["%I", "%l", "%r", "%p"].iter().any(|one| format.contains(one)))
            || self.is_in(TWELVE_HOUR_REGIONS)
    }

    fn is_in(&self, regions: &str) -> bool {
        let mut names = self.regions.iter().map(Data::to_string);
        names.any(|name| regions.split(' ').any(|region| name.ends_with(region)))
    }

    /// Returns all lists of month and weekday names. The first has the months as a date spells them.
    pub(super) fn names(&self) -> Vec<Names> {
        let lists = self.regions.iter().flat_map(|data| {
            [
                (locale_match!(*data => LC_TIME::MON), true, false),
                (locale_match!(*data => LC_TIME::ALT_MON).unwrap_or_default(), true, false),
                (locale_match!(*data => LC_TIME::ABMON), true, true),
                (locale_match!(*data => LC_TIME::DAY), false, false),
                (locale_match!(*data => LC_TIME::ABDAY), false, true),
            ]
        });
        lists.map(|(names, are_months, are_short)| Names { names, are_months, are_short }).collect()
    }

    /// Returns the codes and symbols of the user's currencies.
    pub(super) fn currencies(&self) -> impl Iterator<Item = &'static str> {
        self.regions.iter().flat_map(|data| {
            let code = locale_match!(*data => LC_MONETARY::INT_CURR_SYMBOL);
            [code.trim(), locale_match!(*data => LC_MONETARY::CURRENCY_SYMBOL)]
        })
    }
}
