//! What each reader makes of typed answers. An empty tag is a user whose language is unknown.

use jiff::civil::date as ymd;

use super::date::{self, Today};
use super::locale::{LANGUAGES, Locale};
use super::problem::Problem;
use super::{number, time, yes_and_no};

/// A Wednesday.
const TODAY: Today = Today { date: ymd(2026, 12, 23), is_exact: true };

fn locale(tag: &str) -> Locale {
    Locale::new(Some(tag).filter(|tag| !tag.is_empty()))
}

/// Checks rows of a tag, answers separated by `|`, and the value or the name of the problem.
fn check<T: ToString>(
    rows: &[(&str, &str, &str)],
    read: impl Fn(&str, &Locale) -> Result<T, Problem>,
) {
    let mut wrong = Vec::new();
    for (tag, answers, expected) in rows {
        let locale = locale(tag);
        for answer in answers.split('|') {
            let result = read(answer, &locale);
            // The user must be able to answer with each example.
            match &result {
                Err(Problem::Ambiguous(one, other)) => {
                    let [one, other] =
                        [one, other].map(|text| read(text, &locale).map(|v| v.to_string()));
                    assert!(
                        one.is_ok() && other.is_ok() && one != other,
                        "{tag} {answer}: {one:?} {other:?}"
                    );
                }
                Err(Problem::NotWhole(one) | Problem::NotDate(one) | Problem::NotTime(one)) => {
                    assert!(read(one, &locale).is_ok(), "{tag} {answer}: {one}");
                }
                _ => {}
            }
            let found =
                result.map_or_else(|problem| format!("{problem:?}"), |value| value.to_string());
            if found.split('(').next() != Some(expected) {
                wrong.push(format!("{tag} {answer:?}: {found}, expected {expected}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn read_time(text: &str, locale: &Locale) -> Result<jiff::civil::Time, Problem> {
    time::read(text, &locale.language, locale.may_use_12_hours())
}

#[test]
fn v10_parse_accepts_other_digits_and_rejects_what_is_not_finite() {
    for four in ["４", "٤", "۴", "४", "๔", "\u{200f}4", "4️⃣", " 4 "] {
        assert_eq!(number::parse::<u32>(four), Some(4), "{four:?}");
    }
    assert_eq!(number::parse::<f64>("−١٫٥"), Some(-1.5));
    assert_eq!(number::parse::<String>(" ٤ 4️⃣ ").as_deref(), Some("٤ 4️⃣"));
    assert_eq!(number::parse::<char>("٤"), Some('٤'));
    for wrong in ["NaN", "inf", "-Infinity", "1e999", "2²", "1½", "1,5"] {
        assert_eq!(
            (number::parse::<f64>(wrong), number::parse::<f32>(wrong)),
            (None, None),
            "{wrong}"
        );
    }
}

#[test]
#[rustfmt::skip]
fn v11_yes_and_no_are_understood_unless_they_are_in_doubt() {
    let rows = [
        ("", "Yes!|👍|👍🏽|👍👍|Yes 👍|✅|✔️|yes please|Yes, thanks 😊|*yes*|ok ok|是的|好的，谢谢|はい。|Sí|si|sim|Ja|да|có|نعم", "true"),
        ("", "No.|👎🏿|❌|🙅‍♀️|no thanks|No, thank you|não|nein danke|нет|不是|不要|of course not|no, gracias", "false"),
        ("", "yes no|no problem|not sure|not ok|yes but not now|yes?|¿sí?|yes 👎|yes 🤔|是不是|да нет|thanks|🙂|~yes~|jaja|s|vale|tak|ne|co|", "NotNumber"),
        ("en-US", "sí|oui merci", "true"),
        ("de-AT", "ja|j|yes|Ja, bitte", "true"),
        ("de", "NEIN|nö|ne|no", "false"),
        ("pl", "tak|Tak, proszę", "true"),
        ("pl", "no|ja|no tak", "NotNumber"),
        ("id", "tak|tidak", "false"),
        ("da", "nej tak", "false"),
        ("da", "tak", "NotNumber"),
        ("cs", "ne", "false"),
        ("el", "ne", "NotNumber"),
        ("pt_BR", "nao|Não, obrigada", "false"),
        ("pt", "já", "NotNumber"),
        ("fr", "peut-être", "NotNumber"),
    ];
    check(&rows, |text, locale| yes_and_no::of(Some(&locale.language)).read(text).ok_or(Problem::NotNumber));
    for (language, _) in LANGUAGES {
        let words = yes_and_no::of(Some(language));
        assert!(*language == "en" || words.title(true) != "Yes", "{language}");
        assert_eq!([true, false].map(|answer| words.read(words.title(answer))), [Some(true), Some(false)], "{language}");
    }
}

#[test]
#[rustfmt::skip]
fn v12_numbers_follow_the_users_locale() {
    check(&[
        ("", "1,5|1.5|1.50|١٫٥|１．５|+1.5|1,5 kg|$1.50|R$ 1,50|1.5%", "1.5"),
        ("", "4|4.|4!|4 people|4 Personen|4人|4个人|4명|٤|4️⃣|4 👍|€4|4€|4,-|4,- €|EUR 4|Rs.4|4 please|4 people, please|4x|4 m²|4 km/h|4°C|004", "4"),
        ("", ".5|,5|0,500|0.5", "0.5"),
        ("", "-5|−5|-€5|€-5|-5°", "-5"),
        ("", "1.000|1,000|12,345|-1.500 €", "Ambiguous"),
        ("", "1,234,567|1.234.567|1 234 567|1\u{202f}234\u{a0}567|12,34,567|1’234’567|١٬٢٣٤٬٥٦٧", "1234567"),
        ("", "1,234.5|1.234,5|1 234,5|1'234.5|1234.500", "1234.5"),
        ("de", "1.000|1.000,00", "1000"),
        ("de", "1,000", "1"),
        ("de-CH", "1’000", "1000"),
        ("de-CH", "1.000|1,000", "Ambiguous"),
        ("en", "1,000", "1000"),
        ("en", "1.000", "1"),
        ("en-IN", "1,00,000", "100000"),
        ("es", "1.000|1,000", "Ambiguous"),
        ("es-MX", "1,000", "1000"),
        ("es-AR", "1.000", "1000"),
        ("pt-br", "1.000", "1000"),
        ("bg", "1,000", "1"),
        ("zh-hans", "1,0000|4万|4万人|4个半|4人以上|4十", "NotNumber"),
        ("", "|NaN|inf|many|5k|5 K|5m|2 million|2 Mio.|2 mil|2 lakh|3 тыс|2 dozen|4 Tausend|50 cents|50¢|5만|1e3|0x10", "NotNumber"),
        ("", "3-4|3 or 4|3 4|3, 4|1/2|1½|2²|not 4|under 4|5 below|<4|~4|4+|4 or more|4 max|5-|- 5|--5|(5)|1..5|1.2.3|1,23,4|1.000.00|7:30|4 👎", "NotNumber"),
    ], number::read::<f64>);
    check(&[
        ("", "4.0|4,00", "4"),
        ("", "-0", "0"),
        ("", "4.5|1,5|1,500", "NotWhole"),
        ("", "1.000", "Ambiguous"),
        ("", "-1|65536|99999999999999999999999", "OutOfRange"),
    ], number::read::<u16>);
    assert_eq!(number::read::<f32>(&"9".repeat(39), &locale("")), Err(Problem::OutOfRange));
}

#[test]
#[rustfmt::skip]
fn v13_dates_follow_the_users_locale() {
    check(&[
        ("", "2027-04-03|2027/4/3|20270403|٢٠٢٧-٠٤-٠٣|3 April|April 3rd|the 3rd of April, 2027|Apr 3, 2027|3-Apr-27|Sat 3 Apr|3 de abril|3 апреля 2027 г.|2027年4月3日|4月3号|四月三日|二〇二七年四月三日|2027년 4월 3일", "2027-04-03"),
        ("", "03/04|03/04/2027|3.4.27|Wednesday|next Friday", "Ambiguous"),
        ("", "24/12|12/24|24.12.26|24 12 2026|tomorrow|Tomorrow!|morgen|mañana|明天|Thursday|thu|Dec 24|tomorrow, 24 Dec", "2026-12-24"),
        ("", "today|Aujourd’hui|23 Dec", "2026-12-23"),
        ("", "Monday|next Monday|lundi prochain|星期一|周一|segunda-feira", "2026-12-28"),
        ("", "4/4|4.4.2027", "2027-04-04"),
        ("", "14 July 99", "1999-07-14"),
        ("", "29 Feb 2028", "2028-02-29"),
        ("", "20 Dec|1 September|29 Feb|14 July 45|1405/10/05|3 April 0027", "NeedsFullDate"),
        ("", "31 April|2027-02-29|30/02/2027|13/13/2027|0 May|13月1日|Monday 3 April 2027|today 3 April", "NoSuchDate"),
        ("", "|15|April|April 2027|12-14 April|April 12-14|3 or 4 April|not tomorrow|before Friday|next week|next|Monday Tuesday|19:30|3/4-5|tomorrow at 8pm|listopad 3|<3 April|99999999999", "NotDate"),
        ("en", "03/04", "Ambiguous"),
        ("en-CA", "03/04/2027", "Ambiguous"),
        ("en-US", "4/3|04/03/2027|4-3-27", "2027-04-03"),
        ("en-US", "13/01/2027", "NoSuchDate"),
        ("en-GB", "3/4|03/04/27", "2027-04-03"),
        ("de", "3.4.|03.04.2027|3. April|Sa., 3.4.27|am 3. Apr. 2027", "2027-04-03"),
        ("de", "übermorgen|Freitag|в пятницу", "2026-12-25"),
        ("de-AT", "3.4.2027", "2027-04-03"),
        ("es", "3 mar|3/3", "2027-03-03"),
        ("ja", "4/3|27/04/03|4月3日です", "2027-04-03"),
        ("hu", "2027. április 3.|2027. 04. 03.", "2027-04-03"),
        ("sv", "3/4", "2027-04-03"),
        ("sv", "27-04-03", "Ambiguous"),
        ("fi", "3. huhtikuuta", "2027-04-03"),
        ("vi", "ngày 3 tháng 4 năm 2027", "2027-04-03"),
        ("cs", "3. listopadu 2027", "2027-11-03"),
        ("hr", "3. listopada 2027.", "2027-10-03"),
        ("bg", "3 април", "2027-04-03"),
        ("th", "3/4/70", "NotDate"),
        ("th", "3/4/2570", "NeedsFullDate"),
    ], |text, locale| date::read(text, locale, TODAY));
    let without_zone = Today { is_exact: false, ..TODAY };
    check(&[("", "tomorrow|Friday", "NeedsFullDate"), ("", "24 Dec", "2026-12-24")], |text, locale| date::read(text, locale, without_zone));
}

#[test]
fn v13_the_example_date_is_accepted_in_every_language_and_month() {
    for tag in LANGUAGES.iter().map(|(language, _)| *language).chain(["", "th", "fa", "bn", "ca"]) {
        for month in 1..=12 {
            let (locale, today) = (locale(tag), Today { date: ymd(2027, month, 5), ..TODAY });
            let Err(Problem::NotDate(example)) = date::read("?", &locale, today) else { panic!() };
            assert_eq!(date::read(&example, &locale, TODAY), Ok(today.date), "{tag} {example}");
        }
    }
}

#[test]
#[rustfmt::skip]
fn v14_times_follow_the_users_locale() {
    check(&[
        ("", "19:30|19.30|1930|19h30|19.30 Uhr|19 Uhr 30|7:30pm|7.30 P.M.|7:30\u{202f}PM|730pm|at 7:30 in the evening|١٩:٣٠|１９：３０|晚上7点半|午後7時30分|오후 7시 30분|7 y media de la tarde|19:30:00|19:30 pm", "19:30:00"),
        ("", "7pm|19|19h|7 o'clock in the evening|в 7 вечера|🕖 19:00", "19:00:00"),
        ("", "07:30|7:30 am|7h30|0730|7:30 Uhr", "07:30:00"),
        ("", "下午3点|下午三点|3 pm", "15:00:00"),
        ("", "noon|12 noon|12 pm|12|中午12点|midi", "12:00:00"),
        ("", "midnight|12 am|0:00|24:00|12 midnight|晚上12点", "00:00:00"),
        ("", "7|7:30|11:59|7 o'clock|3点|12 in the morning", "Ambiguous"),
        ("", "|25:00|24:01|7:60|7:3|7.5|19 am|0 pm|7-8pm|7 or 8|10h à 11h|not 7pm|before 19:00|7pm EST|half past 7|am 7 pm|evening|-19|19:30:61", "NotTime"),
        ("en-US", "7:30", "Ambiguous"),
        ("en-AU", "7:30", "Ambiguous"),
        ("en", "7:30", "Ambiguous"),
        ("es-MX", "7:30", "Ambiguous"),
        ("en-GB", "7:30", "07:30:00"),
        ("de", "7:30|um 7.30 Uhr", "07:30:00"),
        ("de", "7|10", "Ambiguous"),
        ("de", "7 Uhr abends", "19:00:00"),
        ("de", "halb 8", "NotTime"),
        ("ru", "11 дня", "11:00:00"),
        ("ja", "午後0時", "12:00:00"),
        ("fr", "à 7 heures du soir", "19:00:00"),
    ], read_time);
}

#[test]
fn v12_a_long_answer_is_rejected_without_being_read() {
    let (long, locale) = (format!("1{}", " ".repeat(4 << 20) + "."), locale(""));
    assert_eq!(number::read::<u32>(&long, &locale), Err(Problem::NotNumber));
    assert!(date::read(&long, &locale, TODAY).is_err() && read_time(&long, &locale).is_err());
    assert_eq!(yes_and_no::of(None).read(&"yes ".repeat(1 << 20)), None);
}

proptest::proptest! {
    #[test]
    fn v12_no_answer_causes_a_panic(
        text in "([0-9]{1,5}|[-+.,:/' ٫−€年月点十hé👍]|pm|may|next|friday|\\PC){0,8}",
        tag in "|de|en-US|ja|sv|\\PC{0,4}",
    ) {
        let locale = locale(&tag);
        let problems = [
            number::read::<f32>(&text, &locale).err(),
            date::read(&text, &locale, TODAY).err(),
            read_time(&text, &locale).err(),
        ];
        for problem in problems.into_iter().flatten() {
            proptest::prop_assert!(!problem.text(&locale.language).contains("{}"), "{:?}", problem);
        }
    }
}
