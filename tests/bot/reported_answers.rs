//! Bug reports from other bot projects about taps, typed choices, numbers, dates, times, and yes or no.

use std::time::Duration;

use botmesh::bot::{BotBuilder, Convo, FlowId, Result, Route};
use botmesh::content::Button;
use botmesh::provider::telegram::Telegram;
use botmesh::testing::MemoryHub;
use botmesh::types::Message;

use super::support::{Bots, until};
use super::taps::{INACTIVE, wiping};
use support::bot_api::{BotApi, TOKEN};

/// The reply to an answer that is not accepted.
pub(super) const AGAIN: &str = "?";
/// Asks the kind of question that its state names, or offers the titles in it, and repeats the value.
const ASK: FlowId<String> = FlowId::new("ask");

async fn ask(c: &mut Convo<String>) -> Result {
    let kind = c.state.clone();
    let question = c.ask(AGAIN);
    let value = match kind.as_str() {
        "confirm" => question.confirm().await?.to_string(),
        "number" => question.number::<f64>().otherwise(AGAIN).await?.to_string(),
        "integer" => question.number::<u32>().otherwise(AGAIN).await?.to_string(),
        "date" => question.date().otherwise(AGAIN).await?.to_string(),
        "time" => question.time().otherwise(AGAIN).await?.to_string(),
        titles => {
            let choices: Vec<(String, String)> =
                titles.split('|').map(|title| (title.to_owned(), title.to_owned())).collect();
            question.one_of(choices).await?
        }
    };
    Ok(c.say(value).await?)
}

fn asking(bot: BotBuilder) -> BotBuilder {
    bot.time_zone("UTC")
        .conversation(ASK, ask)
        .on(Route::Any, async |ctx| Ok(ctx.enter(ASK, ctx.text().to_owned()).await?))
}

/// Asks a new user for each answer, and checks the reply.
pub(super) async fn answers(lang: Option<&str>, kind: &str, cases: &[(&str, &str)]) {
    let mut bots = Bots::new();
    let a = bots.start(asking).await;
    for (n, (typed, wanted)) in cases.iter().enumerate() {
        let user = a.provider.user(&format!("user{n}"));
        for (id, text, reply) in [("1", kind, AGAIN), ("2", *typed, *wanted)] {
            let mut message = Message::text(id, user.chat().clone(), text);
            message.lang = lang.map(str::to_owned);
            a.bot.link().deliver(vec![message]).await.unwrap();
            assert_eq!(user.hears_any().await.text, reply, "{text:?}");
        }
    }
}

/// Does the same on Telegram, whose buttons show no positions.
pub(super) async fn answers_under_buttons(titles: &str, cases: &[(&str, &str)]) {
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let _a = super::discord::start(&MemoryHub::new(), telegram, asking).await;
    for (user, (typed, wanted)) in (1_i64..).zip(cases) {
        api.says(user, titles);
        api.says(user, typed);
        until(typed, || api.sent_to(user).len() == 2).await;
        assert_eq!(api.sent_to(user), [AGAIN, *wanted], "{typed:?}");
    }
}

/// A double tap in a multiple selection added the letter twice.
/// <https://github.com/Studio-Yandex-Practicum/you_can_bot/pull/170>
#[tokio::test]
async fn report_a_double_tap_in_a_multiple_selection_counts_once() {
    const RANK: FlowId<()> = FlowId::new("rank");
    async fn rank(c: &mut Convo<()>) -> Result {
        let mut picked = String::new();
        for _ in 0..2 {
            let letter = c.ask("Next?").choice([("А", 'А'), ("Б", 'Б'), ("Д", 'Д')]).await?;
            picked.push(letter);
        }
        Ok(c.say(picked).await?)
    }
    fn ranking(bot: BotBuilder) -> BotBuilder {
        bot.conversation(RANK, rank).on(Route::Any, async |ctx| Ok(ctx.enter(RANK, ()).await?))
    }
    let mut bots = Bots::new();
    let a = bots.start(ranking).await;
    let ann = a.provider.user("ann");
    let first = ann.says("go").await.hears_any().await;
    ann.taps_in(&first, "А").await.taps_in(&first, "А").await;
    let second = ann.hears_any().await;
    ann.hears(INACTIVE).await.taps_in(&second, "Д").await.hears("АД").await;
}

/// A tap on an approval that had timed out was shown as approved.
/// <https://github.com/NousResearch/hermes-agent/pull/60897>
#[tokio::test]
async fn report_a_tap_after_the_timeout_approves_nothing() {
    const APPROVE: FlowId<()> = FlowId::new("approve");
    async fn approve(c: &mut Convo<()>) -> Result {
        let answer = c.ask("Run it?").confirm().timeout(Duration::from_secs(2)).await?;
        Ok(c.say(format!("{answer:?}")).await?)
    }
    fn approving(bot: BotBuilder) -> BotBuilder {
        bot.conversation(APPROVE, approve)
            .on(Route::Any, async |ctx| Ok(ctx.enter(APPROVE, ()).await?))
    }
    let mut bots = Bots::new();
    let a = bots.start(approving).await;
    let ann = a.provider.user("ann");
    let expired = ann.says("rm a").await.hears_any().await;
    bots.pass(Duration::from_secs(4)).await;
    ann.hears("None").await.taps_in(&expired, "Yes").await.hears(INACTIVE).await;
    let open = ann.says("rm b").await.hears_any().await;
    ann.taps_in(&expired, "No").await.hears(INACTIVE).await;
    ann.taps_in(&open, "Yes").await.hears("Some(true)").await;
}

/// A double click caused two responses. A menu's button may be meant to be tapped repeatedly, so each tap is routed.
/// <https://github.com/davidmann4/botstack/issues/35>
#[tokio::test]
async fn report_a_double_tap_is_routed_twice_only_if_no_question_showed_the_button() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let (ann, hours) = (a.provider.user("ann"), "When are you open?");
    let menu = ann.says("menu").await.hears_any().await;
    ann.taps_in(&menu, hours).await.taps_in(&menu, hours).await;
    ann.hears("Always.").await.hears("Always.").await;
    let copy = ann.says("wipe").await.hears_any().await;
    ann.taps_in(&copy, "Yes").await.taps_in(&copy, "Yes").await;
    ann.hears("Delete?").await.hears(INACTIVE).await;
}

/// "cockpit 4" selected the fourth choice. <https://github.com/microsoft/botframework-sdk/issues/3115>
#[tokio::test]
async fn report_a_number_in_a_typed_title_is_no_position() {
    let cases = [("cockpit 4", "Cockpit 4"), ("cockpit 2", AGAIN), ("4", "Cockpit 4")];
    answers_under_buttons("Cockpit 1|Cockpit 3|Cockpit 4|Cabin", &cases).await;
}

/// "No start at 01.01.2022" and "Do 01" selected the first choice.
/// <https://github.com/microsoft/botbuilder-dotnet/issues/6010>
#[tokio::test]
async fn report_a_sentence_with_a_number_selects_no_choice() {
    let cases = [("No start at 01.01.2022", AGAIN), ("Do 01", AGAIN), ("02.02.2022", AGAIN)];
    answers(None, "Send|Cancel", &cases).await;
}

/// Typing 1 for the first button selected the second. <https://github.com/microsoft/botframework-sdk/issues/299>
#[tokio::test]
async fn report_typing_one_never_selects_the_second_button() {
    answers(None, "Q1|Q2", &[("1", "Q1")]).await;
    answers_under_buttons("Q1|Q2", &[("1", AGAIN), ("q1", "Q1")]).await;
    answers_under_buttons("Keep|Delete 1 file", &[("1", AGAIN)]).await;
    answers_under_buttons("Only 1 person|A group", &[("1", "Only 1 person")]).await;
    answers_under_buttons("2 people|4 people|More", &[("2", "2 people")]).await;
}

/// "si" and "donde" did not select "Sí" and "Dónde". <https://github.com/microsoft/botframework-sdk/issues/2772>
#[tokio::test]
async fn report_a_title_can_be_typed_without_its_accents() {
    answers(Some("es"), "Sí|No|Dónde", &[("si", "Sí"), ("¿donde?", "Dónde")]).await;
}

/// An option with an empty value made Telegram reject the question. <https://github.com/HilelLustiger/max/issues/32>
#[tokio::test]
async fn report_a_choice_with_an_empty_id_is_shown_and_can_be_selected() {
    const DUE: FlowId<()> = FlowId::new("due");
    async fn due(c: &mut Convo<()>) -> Result {
        let choices = [(Button::new("today", "Today"), 1), (Button::new("", "No due date"), 0)];
        let days: u8 = c.ask("Due?").one_of(choices).await?;
        Ok(c.say(days.to_string()).await?)
    }
    fn planning(bot: BotBuilder) -> BotBuilder {
        bot.conversation(DUE, due).on(Route::Any, async |ctx| Ok(ctx.enter(DUE, ()).await?))
    }
    let api = BotApi::start().await;
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let _a = super::discord::start(&MemoryHub::new(), telegram, planning).await;
    api.says(7, "task");
    api.says(7, "2");
    until("the answer is repeated", || api.sent_to(7).len() == 2).await;
    assert_eq!(api.sent_to(7), ["Due?\n1. Today\n2. No due date", "0"]);
}

/// "3,14" became 314 in Dutch. <https://github.com/microsoft/botbuilder-dotnet/issues/2288>
#[tokio::test]
async fn report_a_decimal_comma_is_not_dropped() {
    answers(Some("nl-NL"), "number", &[("3,14", "3.14"), ("3,141", "3.141")]).await;
}

/// "10,5" became 10 in Spain and Brazil. <https://github.com/microsoft/botframework-sdk/issues/1577>
#[tokio::test]
async fn report_a_number_is_not_cut_at_its_separator() {
    for lang in [Some("es"), Some("pt-BR"), None] {
        answers(lang, "number", &[("10,5", "10.5"), ("1,283.38", "1283.38")]).await;
    }
}

/// 12AM and 12PM were swapped. <https://github.com/nyaruka/goflow/issues/711>
#[tokio::test]
async fn report_twelve_am_is_midnight() {
    let cases = [("12AM", "00:00:00"), ("12PM", "12:00:00"), ("12:30 a.m.", "00:30:00")];
    answers(Some("en"), "time", &cases).await;
}

/// "at 11:30", sent at night, was read as 11:30 AM. <https://github.com/seveneightn9ne/keybase-reminder-bot/issues/6>
#[tokio::test]
async fn report_a_time_without_am_or_pm_is_not_guessed() {
    answers(Some("en-US"), "time", &[("at 11:30", AGAIN), ("11:30 tonight", "23:30:00")]).await;
}

/// Times from 00:00 to 00:59 crashed the prompt. <https://github.com/microsoft/botbuilder-python/issues/1952>
#[tokio::test]
async fn report_the_first_hour_of_the_day_is_a_time() {
    answers(Some("en-US"), "time", &[("00:00", "00:00:00"), ("0:59", "00:59:00")]).await;
}

/// "at 16" was read as the year 2116. <https://github.com/anoadragon453/matrix-reminder-bot/issues/174>
#[tokio::test]
async fn report_a_bare_hour_is_a_time_and_no_year() {
    answers(None, "time", &[("at 16", "16:00:00")]).await;
    answers(None, "date", &[("at 16", AGAIN)]).await;
}

/// "19" was not understood as a date. It names no month, so the bot asks again.
/// <https://github.com/microsoft/botframework-solutions/pull/896>
#[tokio::test]
async fn report_a_day_without_a_month_is_asked_again() {
    let cases = [("19", AGAIN), ("the 19th", AGAIN), ("the 19th of March", "2026-03-19")];
    answers(Some("en"), "date", &cases).await;
}

/// "yep" and "yeaah" were rejected. <https://github.com/microsoft/botframework-sdk/issues/4124>
#[tokio::test]
async fn report_a_stretched_yes_or_no_is_understood() {
    let clear = [("yep", "true"), ("yeaah", "true"), ("Yesss!!", "true"), ("nooo", "false")];
    answers(None, "confirm", &clear).await;
    let unclear = [("yesss?", AGAIN), ("noon", AGAIN), ("nn", AGAIN), ("yesss 👎", AGAIN)];
    answers(None, "confirm", &unclear).await;
    answers(Some("es"), "confirm", &[("síííí", "true")]).await;
    answers(Some("pl"), "confirm", &[("nooo", AGAIN)]).await;
}
