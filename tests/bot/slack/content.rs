//! What Slack receives for each kind of content, and for edits and reactions.

use botmesh::content::{Row, Section};
use botmesh::markup;

use super::*;

/// Returns content that uses each block and element that the provider writes.
pub(super) fn samples() -> Vec<Content> {
    let tea = Row::new("t", "Tea").description("green ".repeat(30));
    vec![
        markup!("**Hi** {}, see [the menu](https://a.example)", "<!channel> *you*"),
        Content::markdown(
            "# Title\n~~old~~ `code`\n\n> quoted\n\n```rust\nlet a = 1;\n```\n\n<@U1> end",
        ),
        Content::text("(see https://a.example/a_(b), https://a.example/c)."),
        Content::photo("https://a.example/p.png").caption("photo"),
        Content::text("buttons").buttons(["Yes", "No"]).link("Shop", "https://a.example"),
        Content::text("list")
            .list("Menu", [Section::new("", ["Bill"]), Section::new("Drinks", [tea])]),
        Content::text("many").buttons((0..100).map(|n| n.to_string())),
        Content::video("https://a.example/v.mp4"),
    ]
}

#[tokio::test]
async fn sl5_each_kind_of_content_becomes_valid_blocks() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    for content in samples() {
        replica.post("D1", content).await;
    }
    world.until("all arrive", || api.sent_to("D1").len() == 8).await;
    assert_eq!(api.calls("chat.postMessage").len(), 8, "nothing was rejected");
    assert_eq!(api.workspace().notified, [""; 0]);
    let bodies: Vec<Value> = api.messages("D1").into_iter().map(|posted| posted.body).collect();
    let parts = |n: usize| bodies[n]["blocks"][0]["elements"].as_array().unwrap().clone();
    assert_eq!(
        parts(0)[0]["elements"],
        json!([
            { "type": "text", "text": "Hi", "style": { "bold": true } },
            { "type": "text", "text": " <!channel> *you*, see " },
            { "type": "link", "text": "the menu", "url": "https://a.example" },
        ])
    );
    let kinds: Vec<Value> = parts(1).iter().map(|part| part["type"].clone()).collect();
    let kinds = Value::from(kinds).to_string().replace("rich_text_", "");
    assert_eq!(kinds, r#"["section","quote","preformatted","section"]"#);
    assert!(bodies[1].to_string().contains(r#"{"style":{"strike":true},"text":"old""#));
    assert_eq!(
        (&bodies[1]["unfurl_links"], &bodies[1]["unfurl_media"]),
        (&json!(false), &json!(false))
    );
    let urls = &parts(2)[0]["elements"];
    assert_eq!(
        (&urls[1]["url"], &urls[3]["url"]),
        (&json!("https://a.example/a_(b)"), &json!("https://a.example/c"))
    );
    assert_eq!(bodies[3]["blocks"][1]["image_url"], "https://a.example/p.png");
    let actions = |n: usize| &bodies[n]["blocks"][1]["elements"];
    assert_eq!(
        (&actions(4)[1]["value"], &actions(4)[2]["url"]),
        (&json!("No"), &json!("https://a.example"))
    );
    assert_eq!(actions(5)[0]["option_groups"][1]["options"][0]["value"], "t");
    assert_eq!(actions(6)[0]["options"][99]["value"], "99");
    assert_eq!(parts(7)[0]["elements"][0]["url"], "https://a.example/v.mp4");
}

#[tokio::test]
async fn sl5_only_a_native_payload_can_mention_a_user() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    replica.post("C1", "<@U1> plain").await;
    replica
        .post("C1", Content::native("Slack", json!({ "text": "<@U1> hi", "channel": "C2" })))
        .await;
    world.shows("C1", &["<@U1> plain", "<@U1> hi"]).await;
    assert_eq!(api.workspace().notified, ["<@U1> hi"]);
}

#[tokio::test]
async fn sl5_an_image_that_slack_cannot_load_becomes_a_link() {
    let world = World::new().await;
    let replica = world.start_echo().await;
    replica.post("D1", Content::photo("https://missing.example/p.png").caption("Plan")).await;
    world.shows("D1", &["Plan\nhttps://missing.example/p.png"]).await;
}

#[tokio::test]
async fn sl5_long_texts_are_split_edited_and_deleted() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    // Slack sends a message for a user to their direct message channel.
    replica.post("U1", Content::text("Looking…").buttons(["Cancel"]).tagged("t")).await;
    world.shows("D1", &["Looking…"]).await;
    let (first, long) = (api.messages("D1").remove(0).ts, "<&>grün ".repeat(700) + "end");
    replica.post("U1", Content::text(&*long).replacing("t")).await;
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    world.until("all of it is shown", || words(&api.sent_to("D1").join(" ")) == long).await;
    let edited = api.messages("D1").remove(0);
    assert_eq!((edited.ts, edited.body["blocks"].as_array().unwrap().len()), (first, 1));
    // An administrator deletes the first part.
    api.workspace().messages.remove(0);
    replica.post("U1", Content::text("Done").replacing("t")).await;
    world.shows("D1", &["Done"]).await;
    replica.post("U1", Content::deleting("t")).await;
    world.shows("D1", &[]).await;
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl5_reactions_are_sent_by_name() {
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| {
            for emoji in ["👍", "👍", "❤️", "👋🏽", ":party-parrot:", "🦩"] {
                ctx.react(emoji).await?;
            }
            Ok(ctx.reply("done").await?)
        })
    };
    let (api, _replica) = (&world.api, world.start(world.socket_mode(), routes).await);
    let ts = api.says("C1/17.1", "U1", "hi");
    world.shows("C1/17.1", &["done"]).await;
    let wanted = ["+1", "heart", "wave::skin-tone-4", "party-parrot"];
    assert_eq!(api.workspace().reactions, wanted.map(|name| (ts.clone(), name.to_owned())));
}
