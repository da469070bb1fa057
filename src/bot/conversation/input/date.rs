//! Reads a date as people type it: `2027-04-03`, `3.4.`, `April 3rd`, `4月3日`, `Friday`, `tomorrow`.

use jiff::ToSpan;
use jiff::civil::{Date, Weekday};

use super::date_words::{DateWord, tokens};
use super::locale::{Locale, Order};
use super::problem::Problem;
use super::scan::Token;
use crate::content::characters::is_punctuation;

/// Other years are typos, or belong to another calendar: 1405 in Iran and 2570 in Thailand.
const YEARS: std::ops::RangeInclusive<i32> = 1900..=2199;
/// How far a two-digit year may be from the current one.
const SHORT_YEARS: std::ops::RangeInclusive<i32> = -80..=10;
/// A date without a year that has passed is next year's, if that is at most this many days away.
const NEXT_YEAR_DAYS_MAX: i32 = 183;

/// The day on which the answer was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Today {
    pub(super) date: Date,
    /// Without a time zone, the date may be off by a day.
    pub(super) is_exact: bool,
}

/// A year and its number of digits, a month and a day.
type Fields = (Option<(i32, usize)>, i32, i32);

#[derive(Clone, Copy, Debug)]
enum Part {
    Number(i32, usize),
    Year(i32, usize),
    Month(i32),
}

/// The parts of an answer, by their role.
#[derive(Debug, Default)]
struct Written {
    parts: Vec<Part>,
    /// The signs between the parts.
    separators: Vec<char>,
    weekday: Option<Weekday>,
    days_from_today: Option<i8>,
    is_next: bool,
}

impl Written {
    fn new(tokens: &[Token<DateWord>]) -> Option<Self> {
        let (mut written, mut signs) = (Self::default(), Vec::new());
        for token in tokens {
            let part = match *token {
                Token::Number(value, digits) => Part::Number(value, digits),
                Token::Phrase(DateWord::Month(month)) => Part::Month(month),
                Token::Phrase(suffix @ (DateWord::YearSuffix | DateWord::MonthSuffix)) => {
                    match written.parts.pop()? {
                        Part::Number(value, _) if suffix == DateWord::MonthSuffix => {
                            Part::Month(value)
                        }
                        Part::Number(value, digits) => Part::Year(value, digits),
                        _ => return None,
                    }
                }
                Token::Phrase(word) => {
                    written.add(word)?;
                    continue;
                }
                Token::Sign(sign) => {
                    signs.push(is_punctuation(sign).then_some(sign)?);
                    continue;
                }
            };
            if !written.parts.is_empty() {
                written.separators.extend(&signs);
            }
            signs.clear();
            written.parts.push(part);
        }
        Some(written)
    }

    /// Returns `None` for a second weekday or a second relative day.
    fn add(&mut self, word: DateWord) -> Option<()> {
        let is_first = match word {
            DateWord::Weekday(day) => {
                self.weekday.replace(Weekday::from_sunday_zero_offset(day).ok()?).is_none()
            }
            DateWord::DaysFromToday(days) => self.days_from_today.replace(days).is_none(),
            DateWord::Next => !std::mem::replace(&mut self.is_next, true),
            _ => true,
        };
        is_first.then_some(())
    }

    /// Returns every way to read the parts as a date.
    fn readings(&self, locale: &Locale) -> Vec<Fields> {
        use Part::{Month, Number, Year};
        let one = match self.parts[..] {
            [Number(day, 1..=2), Month(month)] | [Month(month), Number(day, 1..=2)] => {
                (None, month, day)
            }
            [Number(day, 1..=2), Month(month), Number(year, digits @ (2 | 4))]
            | [Month(month), Number(day, 1..=2), Number(year, digits @ 4)]
            | [Number(year, digits @ 4) | Year(year, digits), Month(month), Number(day, 1..=2)] => {
                (Some((year, digits)), month, day)
            }
            [Number(all, 8)] if YEARS.contains(&(all / 10_000)) => {
                (Some((all / 10_000, 4)), all / 100 % 100, all % 100)
            }
            _ => return self.numeric_readings(locale),
        };
        vec![one]
    }

    fn numeric_readings(&self, locale: &Locale) -> Vec<Fields> {
        use Part::Number;
        let separator = match self.separators[..] {
            [one] if self.parts.len() == 2 => one,
            [one, other] if self.parts.len() == 3 && one == other => one,
            [] if self.parts.len() == 3 => ' ',
            _ => return Vec::new(),
        };
        let (first, second, year) = match self.parts[..] {
            _ if !"./-–‐ ".contains(separator) => return Vec::new(),
            [Number(year, 4), Number(month, 1..=2), Number(day, 1..=2)] => {
                return vec![(Some((year, 4)), month, day)];
            }
            [Number(first, 1..=2), Number(second, 1..=2)] => (first, second, None),
            [Number(first, 1..=2), Number(second, 1..=2), Number(year, digits @ (2 | 4))] => {
                (first, second, Some((year, digits)))
            }
            _ => return Vec::new(),
        };
        let (day_first, month_first) = ((year, second, first), (year, first, second));
        let orders = locale.orders();
        let readings = orders.iter().flat_map(|order| match (order, year) {
            (_, None | Some((_, 2))) if locale.has_other_calendar() => vec![],
            (Order::Dmy, _) => vec![day_first],
            (Order::Mdy, _) => vec![month_first],
            (Order::Ymd, Some((day, 2))) if orders.len() == 1 || separator == '-' => {
                vec![(Some((first, 2)), second, day)]
            }
            (Order::Ymd, _) if orders.len() > 1 => vec![],
            (Order::Ymd, None) => vec![month_first],
            (Order::Ymd, Some(_)) => vec![day_first, month_first],
        });
        readings.collect()
    }
}

/// Reads the one date in an answer.
pub(super) fn read(text: &str, locale: &Locale, today: Today) -> Result<Date, Problem> {
    let example = || shown(today.date, locale);
    let written = tokens(text, locale).and_then(|tokens| Written::new(&tokens));
    let written = written.ok_or_else(|| Problem::NotDate(example()))?;
    let after = |days: i8| today.date.saturating_add(days.days());
    let mut dates = match (&written.parts[..], written.days_from_today, written.weekday) {
        (_, _, None) if written.is_next => Vec::new(),
        ([], Some(_), _) | ([], _, Some(_)) if !today.is_exact => {
            tracing::warn!(
                "cannot parse a relative date such as \"tomorrow\" without a time zone; \
                 call time_zone(..) on the bot builder"
            );
            return Err(Problem::NeedsFullDate(example()));
        }
        ([], Some(days), _) => vec![after(days)],
        ([], None, Some(weekday)) => {
            let days = today.date.weekday().until(weekday);
            // "Next Friday" is the coming one to some people, and the one in the next week to others.
            let is_next_week = weekday.to_monday_one_offset()
                <= today.date.weekday().to_monday_one_offset()
                && today.date.weekday() != Weekday::Sunday;
            match (days, written.is_next) {
                (0, true) => vec![after(7)],
                (1.., false) => vec![after(days)],
                (1.., true) if is_next_week => vec![after(days)],
                _ => vec![after(days), after(days + 7)],
            }
        }
        _ => existing(&written.readings(locale), today.date, example)?,
    };
    dates.dedup();
    let is_any_date = !dates.is_empty();
    dates.retain(|date| {
        written.weekday.is_none_or(|weekday| weekday == date.weekday())
            && written.days_from_today.is_none_or(|days| after(days) == *date)
    });
    match dates[..] {
        [] if is_any_date => Err(Problem::NoSuchDate(example())),
        [] => Err(Problem::NotDate(example())),
        [only] => Ok(only),
        [one, other, ..] => Err(Problem::Ambiguous(shown(one, locale), shown(other, locale))),
    }
}

/// Returns the readings that are real dates. Fails if there is none, or if the only one has an unclear year.
fn existing(
    readings: &[Fields],
    today: Date,
    example: impl Fn() -> String,
) -> Result<Vec<Date>, Problem> {
    let found: Vec<(Date, bool)> =
        readings.iter().filter_map(|fields| resolve(*fields, today)).collect();
    match found[..] {
        [] if !readings.is_empty() => Err(Problem::NoSuchDate(example())),
        [(first, _), ..] if found.iter().all(|(date, is_clear)| *date == first && !is_clear) => {
            Err(Problem::NeedsFullDate(example()))
        }
        // If several remain, the user chooses one, or a weekday in the answer confirms one.
        _ => Ok(found.into_iter().map(|(date, _)| date).collect()),
    }
}

/// Returns the date, and whether its year is clear.
fn resolve((year, month, day): Fields, today: Date) -> Option<(Date, bool)> {
    let date = |year: i32| {
        Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()
    };
    let now = i32::from(today.year());
    match year {
        Some((year, 2)) => {
            let latest = now + SHORT_YEARS.end();
            let year = latest - (latest - year).rem_euclid(100);
            Some((date(year)?, SHORT_YEARS.contains(&(year - now))))
        }
        Some((year, _)) => Some((date(year)?, YEARS.contains(&year))),
        None => {
            // February 29 can be up to eight years away.
            let next = (now..=now + 8).filter_map(date).find(|date| *date >= today)?;
            Some((
                next,
                next.year() == today.year() || (next - today).get_days() <= NEXT_YEAR_DAYS_MAX,
            ))
        }
    }
}

/// Writes a date in a form that this user cannot misread, and that [`read`] accepts.
fn shown(date: Date, locale: &Locale) -> String {
    let names = locale.names();
    let name = names
        .first()
        .and_then(|months| months.names.get(usize::from(date.month().unsigned_abs()) - 1));
    match name {
        _ if locale.orders() == [Order::Ymd] => date.to_string(),
        Some(name) => format!("{} {name} {}", date.day(), date.year()),
        None => date.strftime("%-d %B %Y").to_string(),
    }
}
