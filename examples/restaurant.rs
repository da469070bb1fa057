//! A restaurant bot that takes bookings. The same code runs on every platform.
//!
//! Run `cargo run -p examples --example restaurant -- up`, open one of the printed URLs and type `book`. Add providers
//! in the configuration file. Set `STAFF_CHAT` to the key of the staff's chat, for example `telegram:-100123`.
//! Without it, the staff commands and the handoff are disabled.

use std::time::{Duration, SystemTime};

use botmesh::bot::{Access, BotBuilder, Convo, Ctx, Flow, FlowId, Next, Result, Route};
use botmesh::content::Button;
use botmesh::jiff::civil::{Date, Time};
use botmesh::jiff::{ToSpan, Zoned};
use botmesh::types::ChatKey;
use botmesh::{Content, steps};
use serde::{Deserialize, Serialize};

const ZONE: &str = "Europe/Vienna";

/// A booking. It is both the conversation's state and the record that the restaurant stores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Booking {
    day: Date,
    hour: i8,
    guests: u32,
    name: String,
    phone: String,
}

steps! { enum At { Day, Hour, Guests, Name, Phone, Check, Book } }

const BOOKING: FlowId<Booking> = FlowId::new("booking");

async fn booking(at: At, c: &mut Convo<Booking>) -> Result<Next<At>> {
    match at {
        At::Day => {
            let today = today()?;
            let is_ahead = move |day: &Date| {
                if *day > today {
                    Ok(())
                } else {
                    Err("We take bookings from tomorrow. Which day?")
                }
            };
            c.state.day = c.ask("Which day?").buttons(next_days()?).date().check(is_ahead).await?;
        }
        At::Hour => {
            let is_seating = |time: &Time| match (time.hour(), time.minute()) {
                (18..22, 0) => Ok(()),
                _ => Err("We seat guests on the hour, from 18:00 to 21:00. What time?"),
            };
            let hours = (18..22).map(|hour| format!("{hour}:00"));
            c.state.hour =
                c.ask("What time?").buttons(hours).time().check(is_seating).await?.hour();
        }
        At::Guests => {
            let fits = |guests: &u32| match guests {
                1..=8 => Ok(()),
                _ => Err("We have tables for one to eight. How many guests?"),
            };
            c.state.guests = c.ask("How many guests?").number().check(fits).await?;
        }
        At::Name => c.state.name = c.ask("What is your name?").await?,
        At::Phone => c.state.phone = c.ask("And your phone number?").await?,
        At::Check => {
            let summary = format!("{}. Is that right?", line(&c.state));
            let parts =
                [("Day", At::Day), ("Time", At::Hour), ("Guests", At::Guests), ("Name", At::Name)];
            return c.review(summary, parts).await;
        }
        At::Book => return book(c).await,
    }
    c.next()
}

/// Stores the booking and schedules a reminder. This step can run more than once, so it is idempotent.
async fn book(c: &mut Convo<Booking>) -> Result<Next<At>> {
    let (chat, booking) = (c.chat()?.to_string(), c.state.clone());
    let day = c.shared::<Vec<(String, Booking)>>(&booking.day.to_string())?;
    day.update(|all| {
        all.retain(|(guest, _)| *guest != chat);
        all.push((chat.clone(), booking.clone()));
    })
    .await?;
    let begins = SystemTime::from(booking.day.at(booking.hour, 0, 0, 0).in_tz(ZONE)?.timestamp());
    let text = format!("See you at {}:00, {}!", booking.hour, booking.name);
    c.remind("visit", begins - Duration::from_secs(3 * 3_600), text).await?;
    let plan = Content::photo(include_bytes!("plan.png")).file_name("plan.png");
    c.say(plan.caption("Booked. The green table is yours.")).await?;
    c.end()
}

pub(crate) fn today() -> Result<Date> {
    Ok(Zoned::now().in_tz(ZONE)?.date())
}

/// Returns the next seven days as buttons.
fn next_days() -> Result<Vec<Button>> {
    let today = today()?;
    let day = |n: i32| {
        let date = today.checked_add(n.days())?;
        Ok(Button::new(date.to_string(), date.strftime("%a %-d %b").to_string()))
    };
    (1..8).map(day).collect()
}

fn line(booking: &Booking) -> String {
    let Booking { day, hour, guests, name, phone } = booking;
    format!("{}, {hour}:00: {name}, {guests} guests, {phone}", day.strftime("%a %-d %b"))
}

/// Staff command that lists a day's bookings: `/list` or `/list 2027-01-31`.
async fn list(ctx: &mut Ctx) -> Result {
    let day = if ctx.args().is_empty() { today()? } else { ctx.args().parse()? };
    let all = ctx.shared::<Vec<(String, Booking)>>(&day.to_string()).get().await?;
    let lines: Vec<String> = all.iter().map(|(_, booking)| line(booking)).collect();
    Ok(ctx
        .reply(if lines.is_empty() { "No bookings.".to_owned() } else { lines.join("\n") })
        .await?)
}

/// Staff command that replies to a guest: `/answer telegram:4711 Yes, we do.`
async fn answer(ctx: &mut Ctx) -> Result {
    let args = ctx.args().to_owned();
    let (guest, text) = args.split_once(' ').ok_or("usage: /answer CHAT TEXT")?;
    Ok(ctx.post(&guest.parse()?, text).await?)
}

/// Staff command that returns a guest's chat to the bot: `/done telegram:4711`
async fn done(ctx: &mut Ctx) -> Result {
    Ok(ctx.handle().hand_back(&ctx.args().parse()?).await?)
}

async fn to_a_person(ctx: &mut Ctx) -> Result {
    ctx.hand_to_person().await?;
    Ok(ctx.reply("A member of our team will reply here.").await?)
}

pub(crate) fn restaurant(builder: BotBuilder, staff: Option<ChatKey>) -> BotBuilder {
    let has_staff = staff.is_some();
    let (in_staff, to_staff) = (staff.clone(), staff);
    let flow =
        Flow::new(BOOKING, booking).persistent().back_on("back").cancel_on("stop", "Maybe later.");
    let staffed = move |command: &'static str| {
        let staff = in_staff.clone();
        Route::when(move |message| {
            // In a group, Telegram appends the bot's name: `/list@restaurant_bot`.
            let said = message.text.split(|c: char| c == '@' || c.is_whitespace()).next();
            // A chat id is unique only within its channel. A visitor on another channel could choose the same
            // id.
            let is_from = |staff: &ChatKey| {
                staff.channel == message.chat.channel && staff.chat == message.chat.chat
            };
            staff.as_ref().is_some_and(is_from) && said == Some(command)
        })
    };
    builder
        .time_zone(ZONE)
        .flow(flow)
        .access(Access::everybody().rate_limit(30, Duration::from_secs(60)))
        .failure_message("Something went wrong. Please call us.")
        .on(Route::words(["book", "table"]), async |ctx| {
            Ok(ctx.enter(BOOKING, Booking::default()).await?)
        })
        .on(Route::words(["human", "person"]).anywhere(), async move |ctx| {
            if has_staff {
                to_a_person(ctx).await
            } else {
                Ok(ctx.reply("Please call us.").await?)
            }
        })
        .on(Route::WithPerson, async move |ctx| {
            let Some(staff) = &to_staff else { return Ok(()) };
            let said = format!("{}: {}", ctx.chat(), ctx.text());
            Ok(ctx.post(staff, said).await?)
        })
        .on(staffed("/list"), list)
        .on(staffed("/answer"), answer)
        .on(staffed("/done"), done)
        .on(Route::Any, async |ctx| {
            let text = "I book tables. For anything else, ask for a person.";
            Ok(ctx.reply(Content::text(text).buttons(["Book", "Person"])).await?)
        })
}

fn main() -> std::process::ExitCode {
    // There is no default: anyone could open a well-known chat id in the chat page.
    let staff = std::env::var("STAFF_CHAT").ok();
    let staff =
        staff.map(|chat| chat.parse().expect("STAFF_CHAT names a chat, as telegram:-100123 does"));
    botmesh::run(|builder| restaurant(builder, staff))
}

#[cfg(test)]
mod tests {
    use botmesh::Bot;
    use botmesh::testing::{ScriptedProvider, ScriptedUser};
    use botmesh::types::ChatKey;

    async fn start() -> (Bot, ScriptedUser, ScriptedUser) {
        let chat = ScriptedProvider::new("chat");
        let bot = super::restaurant(Bot::builder(), Some(ChatKey::new("chat", "staff")));
        let bot = bot.provider(chat.clone()).build().await.unwrap();
        bot.start().await.unwrap();
        (bot, chat.user("ann"), chat.user("staff"))
    }

    #[tokio::test]
    async fn a_table_is_booked_corrected_and_listed() {
        let (_bot, ann, staff) = start().await;
        ann.says("hello").await.hears_any().await;
        ann.taps("Book").await;
        let asked = ann.hears_any().await;
        let days = ann.content_of(&asked);
        let (id, title) = days.choices()[2];
        ann.taps(title).await.hears("What time?").await.says("7pm").await;
        ann.hears("How many guests?").await.says("40").await;
        ann.hears("We have tables for one to eight. How many guests?").await.says("4 people").await;
        ann.hears("What is your name?").await.taps_in(&asked, title).await;
        ann.hears("This button is no longer active.").await.says("Ann").await;
        ann.hears("And your phone number?").await.says("+43 1").await;
        ann.hears(&format!("{title}, 19:00: Ann, 4 guests, +43 1. Is that right?")).await;
        ann.taps("Time").await.hears("What time?").await.taps("20:00").await;
        ann.hears(&format!("{title}, 20:00: Ann, 4 guests, +43 1. Is that right?")).await;
        ann.says("yes").await;
        let booked = ann.hears_any().await;
        assert!(ann.content_of(&booked).media.is_some(), "the floor plan is attached");
        staff.says(&format!("/list@restaurant_bot {id}")).await;
        staff.hears(&format!("{title}, 20:00: Ann, 4 guests, +43 1")).await;
        ann.says("/list").await.hears_any().await;
        assert!(
            ann.heard().last().unwrap().text.starts_with("I book tables"),
            "guests cannot use staff commands"
        );
    }

    #[tokio::test]
    async fn a_visitor_with_the_staffs_chat_id_on_another_channel_is_not_staff() {
        for staff in [Some(ChatKey::new("telegram", "staff")), None] {
            let web = ScriptedProvider::new("webchat");
            let bot = super::restaurant(Bot::builder(), staff).provider(web.clone());
            let bot = bot.build().await.unwrap();
            bot.start().await.unwrap();
            let visitor = web.user("staff");
            let reply = visitor.says("/list").await.hears_any().await;
            assert!(reply.text.starts_with("I book tables"), "{}", reply.text);
        }
    }

    #[tokio::test]
    async fn a_person_takes_over_and_hands_back() {
        let (_bot, ann, staff) = start().await;
        ann.says("Person").await.hears("A member of our team will reply here.").await;
        ann.says("Do you have a terrace?").await;
        staff.hears("chat:ann: Do you have a terrace?").await;
        staff.says("/answer chat:ann Yes, we do.").await;
        ann.hears("Yes, we do.").await;
        staff.says("/done chat:ann").await.says("/list").await.hears("No bookings.").await;
        ann.says("table").await.hears("Which day?").await;
    }
}
