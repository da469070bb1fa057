//! A survey with six questions. The question about pets times out after two seconds and is then rephrased.
//!
//! Run `cargo run -p examples --example survey -- up`, open one of the printed URLs and type `survey`.
//!
//! This example uses `main_with`, which adds the unauthenticated `demo` webhook so that scripts can drive the bot.
//! Use `botmesh::run` for a bot that you deploy.

use std::time::Duration;

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Next, Result, Route};
use botmesh::steps;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Survey {
    name: String,
    city: String,
    age: u32,
    color: String,
    pet: String,
}

steps! { enum At { Name, City, Age, Color, Pet, PetAgain, Confirm } }

const SURVEY: FlowId<Survey> = FlowId::new("survey");

/// How long the question about pets waits for an answer.
const PET_TIMEOUT: Duration = Duration::from_secs(2);

async fn survey(at: At, c: &mut Convo<Survey>) -> Result<Next<At>> {
    match at {
        At::Name => {
            c.state.name = c.ask("1. What is your name?").await?;
            c.next()
        }
        At::City => {
            c.state.city = c.ask("2. Where do you live?").await?;
            c.next()
        }
        At::Age => {
            c.state.age = c.ask("3. How old are you?").parse("3. A number, please.").await?;
            c.next()
        }
        At::Color => {
            c.state.color = c.ask("4. Which color?").await?;
            c.next()
        }
        At::Pet => match c.ask("5. Which pet?").timeout(PET_TIMEOUT).await? {
            Some(pet) => {
                c.state.pet = pet;
                c.goto(At::Confirm)
            }
            None => c.next(),
        },
        At::PetAgain => {
            c.state.pet = c.ask("5. Take your time: which pet?").await?;
            c.next()
        }
        At::Confirm => {
            let yes = c.ask("6. Is that all right? (yes/no)");
            let yes = yes.choice([("yes", true), ("no", false)]).await?;
            let Survey { name, city, age, color, pet } = &c.state;
            let text = if yes {
                format!("Summary: {name}, {city}, {age}, {color}, {pet}.")
            } else {
                "Your answers were discarded.".to_owned()
            };
            c.say(text).await?;
            c.end()
        }
    }
}

pub(crate) fn flows(bot: BotBuilder) -> BotBuilder {
    bot.flow(Flow::new(SURVEY, survey).persistent().cancel_on("cancel", "Cancelled."))
        .on("survey", async |ctx| Ok(ctx.enter(SURVEY, Survey::default()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("Type `survey` to start.").await?))
}

fn main() -> std::process::ExitCode {
    botmesh::cli::main_with(flows)
}
