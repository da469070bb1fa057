//! Answers that contain a valid value but mean something else.

use super::reported_answers::{AGAIN, answers, answers_under_buttons};

/// Checks that the bot asks again after each of the answers, which `|` separates.
async fn rejected(lang: &str, kind: &str, typed: &str) {
    let cases: Vec<(&str, &str)> = typed.split('|').map(|one| (one, AGAIN)).collect();
    answers(Some(lang), kind, &cases).await;
}

#[tokio::test]
async fn v10_a_negating_emoji_is_not_ignored() {
    rejected("en", "Keep|Refund", "refund ❌|👎 refund|2 🚫").await;
    rejected("en", "number", "4 🚫|4 🙅‍♀️").await;
    rejected("en", "date", "tomorrow ❌|👎 3 April 2027").await;
    rejected("en", "time", "7pm 👎|⛔ 19:30").await;
    answers(None, "✅ Keep|❌ Cancel", &[("cancel ❌", "❌ Cancel"), ("❌", "❌ Cancel")]).await;
    answers(None, "confirm", &[("No ❌", "false"), ("👎", "false")]).await;
}

#[tokio::test]
async fn v5_a_number_does_not_select_a_title_that_excludes_it() {
    answers_under_buttons("Under 18|Adult|Over 65", &[("18", AGAIN), ("65", AGAIN)]).await;
    answers_under_buttons("Über 10|< 5|Tisch 7", &[("10", AGAIN), ("5", AGAIN), ("7", "Tisch 7")])
        .await;
}

#[tokio::test]
async fn v12_a_word_that_changes_the_value_is_not_a_unit() {
    for (lang, typed) in [
        ("en", "2 doz|5 thousnd|2 couples|2 score|4 extra|4 pm|1O"),
        ("de-CH", "5 TEUR|50 Rappen|50 Rp"),
        ("fr", "3 dizaines|50 cts"),
        ("es", "2 lucas|3 palos"),
        ("ru", "5 тыщ|2 косаря|5тр"),
        ("hi", "2 hazar|50 पैसे"),
        ("vi", "2 củ|2 chục|2 rưỡi"),
        ("tr", "50 kuruş|2 buçuk"),
        ("pl", "5 stów"),
    ] {
        rejected(lang, "number", typed).await;
    }
}

#[tokio::test]
async fn v12_an_integer_with_three_zero_decimals_is_ambiguous() {
    answers(Some("en"), "integer", &[("1.000", AGAIN), ("1,000", "1000"), ("1.00", "1")]).await;
    answers(Some("de"), "integer", &[("1,000", AGAIN), ("1.000", "1000")]).await;
}

#[tokio::test]
async fn v14_an_evening_or_a_date_is_not_read_as_an_early_hour() {
    rejected("en", "time", "1 evening|3 in the evening").await;
    rejected("de", "time", "am 8|2 Uhr abends").await;
    answers(Some("en"), "time", &[("5 in the evening", "17:00:00"), ("2 at night", "02:00:00")])
        .await;
    answers(Some("de"), "time", &[("am Abend um 8", "20:00:00"), ("8 am", "08:00:00")]).await;
}
