//! Questions as people answer them: by tap, number and word, with a sticker, or with another question.

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Next, Result, Route};
use botmesh::content::{Choice, File, Location, MediaKind, Received};
use botmesh::testing::ScriptedUser;
use botmesh::{Content, steps};

use super::support::{Bots, until};

steps! { enum At { Name, Drink, Photo, Where, Sure } }

const ORDER: FlowId<Vec<String>> = FlowId::new("order");

async fn order(at: At, c: &mut Convo<Vec<String>>) -> Result<Next<At>> {
    let answer = match at {
        At::Name => c.ask("Your name?").await?,
        At::Drink => {
            let drinks = [("Green tea", 't'), ("Café", 'c')];
            c.ask("Which?")
                .choice(drinks)
                .attempts(3)
                .exhausted_message("Another time.")
                .await?
                .into()
        }
        At::Photo => c.ask_media("A picture?").await?.id,
        At::Where => c.ask_location("Where?").await?.latitude.to_string(),
        At::Sure => {
            let sure = c.ask("Sure?").confirm().await?;
            c.say(format!("{} {sure}", c.state.join(" "))).await?;
            return c.end();
        }
    };
    c.state.push(answer);
    c.next()
}

fn bot(bot: BotBuilder) -> BotBuilder {
    bot.flow(
        Flow::new(ORDER, order)
            .persistent()
            .cancel_on("cancel", "Bye.")
            .cancel_on("stopp", "Ciao."),
    )
    .on("order", async |ctx| Ok(ctx.enter(ORDER, Vec::new()).await?))
    .on(Route::command("help").anywhere(), async |ctx| Ok(ctx.reply("Just answer.").await?))
    .on(Route::Any, async |ctx| Ok(ctx.reply("?").await?))
}

#[tokio::test]
async fn o6_a_question_takes_a_tap_a_number_or_a_word() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    let sticker = || Received::File(File::new(MediaKind::Sticker, "s"));
    for (user, said, wanted) in [
        ("ann", "Green tea", "t"),
        ("ben", " cafe!", "c"),
        ("cid", "1", "t"),
        ("dan", "2.", "c"),
        ("eve", "tap", "c"),
    ] {
        let user = a.provider.user(user);
        user.says("Order ").await.hears("Your name?").await;
        // A sticker is no name.
        user.sends(sticker(), "").await.hears("Your name?").await;
        user.says("Me").await.hears("Which?").await;
        match said {
            "tap" => user.taps("Café").await,
            said => user.says("3").await.hears("Which?").await.says(said).await,
        };
        user.hears("A picture?").await.says("no").await.hears("A picture?").await;
        user.sends(sticker(), "").await.hears("Where?").await;
        user.sends(Received::Location(Location::at(47.5, 15.0)), "").await.hears("Sure?").await;
        user.says("YES").await.hears(&format!("Me {wanted} s 47.5 true")).await;
    }
    let fay = a.provider.user("fay");
    fay.says("order").await.says("Fay").await.hears("Your name?").await;
    for _ in 0..3 {
        fay.hears("Which?").await.says("beer").await;
    }
    fay.hears("Another time.").await.says("hi").await.hears("?").await;
    // A button of an older question is no answer to this one.
    fay.says("order").await.hears("Your name?").await.says("Fay").await.hears("Which?").await;
    let old = Received::Choice(Choice::new("1", "1"));
    fay.sends(old, "1").await.hears("Which?").await.says(" STOPP").await.hears("Ciao.").await;
}

#[tokio::test]
async fn o7_a_route_for_anywhere_answers_inside_a_conversation_which_then_asks_again() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    let ann = a.provider.user("ann");
    ann.says("order").await.hears("Your name?").await;
    ann.says("/help").await.hears("Just answer.").await.hears("Your name?").await;
    ann.says("Ann").await.hears("Which?").await;
    // The same at another replica, which has the conversation from the store alone.
    let b = bots.start(bot).await;
    bots.kill(a).await;
    let ann = b.provider.user("ann");
    ann.says("/HELP").await;
    while ann.heard_texts().len() < 6 {
        tokio::task::yield_now().await;
    }
    assert_eq!(ann.heard_texts()[4..], ["Just answer.", "Which?"]);
    ann.taps("Café").await;
    while ann.heard_texts().len() < 7 {
        tokio::task::yield_now().await;
    }
    assert_eq!(ann.heard_texts()[6], "A picture?");
}

#[tokio::test]
async fn o7_who_writes_for_the_first_time_is_greeted_once() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        bot.on(Route::FirstContact, async |ctx| Ok(ctx.reply("Welcome!").await?))
            .on(Route::Any, async |ctx| Ok(ctx.reply(Content::text("Again?")).await?))
    };
    let a = bots.start(make).await;
    let ann = a.provider.user("ann");
    ann.says("hi").await.hears("Welcome!").await.says("hi").await.hears("Again?").await;
    let b = bots.start(make).await;
    a.bot.stop().await.unwrap();
    b.provider.user("ann").says("hi").await;
    b.provider.user("ben").says("hi").await.hears("Welcome!").await;
    b.provider.user("ann").hears("Again?").await;
}

steps! { enum Form { Name, Guests, Drinks, Check, Done } }
const FORM: FlowId<(String, u32, Vec<String>)> = FlowId::new("form");

async fn form(at: Form, c: &mut Convo<(String, u32, Vec<String>)>) -> Result<Next<Form>> {
    match at {
        Form::Name => {
            c.state.0 = c.ask("Name?").await?;
            c.next()
        }
        Form::Guests => {
            c.state.1 = c.ask("Guests?").parse("A number.").await?;
            c.next()
        }
        Form::Drinks => {
            let drink = c.ask("Drink?").await?;
            c.state.2.push(drink);
            c.next()
        }
        Form::Check => {
            let (name, guests, drinks) = &c.state;
            let summary = format!("{name}, {guests}, {}?", drinks.join("+"));
            c.review(summary, [("Name", Form::Name), ("Guests", Form::Guests)]).await
        }
        Form::Done => {
            c.say("Booked.").await?;
            c.end()
        }
    }
}

/// Says something at a replica that was not there before; the next thing that is heard.
async fn answered(user: &ScriptedUser, text: &str) -> String {
    let heard = user.heard().len();
    user.says(text).await;
    until("it is answered", || user.heard().len() > heard).await;
    user.heard()[heard].text.clone()
}

fn forms(bot: BotBuilder) -> BotBuilder {
    let flow = Flow::new(FORM, form).persistent().back_on("back").back_on("zurück");
    bot.flow(flow).on("form", async |ctx| Ok(ctx.enter(FORM, Default::default()).await?))
}

#[tokio::test]
async fn o6_a_user_goes_back_and_the_step_has_the_state_that_it_had() {
    let mut bots = Bots::new();
    let a = bots.start(forms).await;
    let ann = a.provider.user("ann");
    ann.says("form").await.hears("Name?").await;
    ann.says("Back").await.hears("Name?").await; // there is nothing before it
    ann.says("Ann").await.hears("Guests?").await.says("4").await.hears("Drink?").await;
    ann.says("tea").await.hears("Ann, 4, tea?").await;
    ann.says("Zuruck").await.hears("Drink?").await.says("BACK ").await.hears("Guests?").await;
    // Another replica goes back, too, from what is stored.
    let b = bots.start(forms).await;
    bots.kill(a).await;
    let ann = b.provider.user("ann");
    assert_eq!(answered(&ann, "back").await, "Name?");
    for text in ["Eve", "2", "mate"] {
        answered(&ann, text).await;
    }
    assert_eq!(ann.heard().last().unwrap().text, "Eve, 2, mate?", "one drink, not two");
}

#[tokio::test]
async fn o6_a_form_is_shown_and_corrected_until_it_is_right() {
    let mut bots = Bots::new();
    let a = bots.start(forms).await;
    let ann = a.provider.user("ann");
    ann.says("form").await.hears("Name?").await.says("Ann").await.hears("Guests?").await;
    ann.says("4").await.hears("Drink?").await.says("tea").await.hears("Ann, 4, tea?").await;
    ann.taps("Guests").await.hears("Guests?").await.says("5").await.hears("Ann, 5, tea?").await;
    ann.says("what?").await.hears("Ann, 5, tea?").await;
    ann.says("name").await.hears("Name?").await.says("back").await.hears("Ann, 5, tea?").await;
    ann.says("2").await.hears("Name?").await;
    // The correction returns there at another replica, too.
    let b = bots.start(forms).await;
    a.bot.stop().await.unwrap();
    let ann = b.provider.user("ann");
    assert_eq!(answered(&ann, "Eve").await, "Eve, 5, tea?");
    assert_eq!(answered(&ann, "yes").await, "Booked.");
}
