//! Typing indicators and read receipts.

use botmesh::bot::{BotBuilder, Route};
use support::whatsapp_people::text;

use super::setup::{ANN, ANN_LID, ANN_NUMBER, GROUP, World, until};

fn attentive(bot: BotBuilder) -> BotBuilder {
    bot.on("ignore", async |_| Ok(())).on(Route::Any, async |ctx| {
        ctx.mark_read().await?;
        Ok(ctx.typing().await?)
    })
}

/// Sends a message with these addresses, and checks where its receipt and the typing indicator go.
async fn check(from: &[(&'static str, &str)], receipt: (&str, &str), typing: &str) {
    let (world, _a) = World::linked(attentive).await;
    world.api.says_as(ANN, from, "A1", &text("ignore")).await;
    world.api.says_as(ANN, from, "A/2", &text("hi")).await;
    until("the bot types", async || world.api.typing() > 0).await;
    let receipt = (receipt.0.to_owned(), receipt.1.to_owned(), "A/2".to_owned());
    assert_eq!(world.api.read_receipts(), [receipt]);
    assert_eq!(world.api.typing_to(), [typing]);
}

#[tokio::test]
async fn ww4_a_message_is_marked_as_read_only_if_the_handler_asks() {
    check(&[("from", ANN_NUMBER)], (ANN_NUMBER, ""), ANN_NUMBER).await;
}

/// rmyndharis/OpenWA#582: the typing indicator goes to the phone number of a contact who uses a LID.
#[tokio::test]
async fn ww4_gestures_go_to_the_address_that_the_message_came_from() {
    check(&[("from", ANN_LID), ("sender_pn", ANN_NUMBER)], (ANN_LID, ""), ANN_LID).await;
}

/// automagik-dev/omni#78: WhatsApp ignores a receipt in a group if it does not name the sender.
#[tokio::test]
async fn ww4_a_receipt_in_a_group_names_the_sender() {
    let from = [("from", GROUP), ("participant", ANN_LID), ("participant_pn", ANN_NUMBER)];
    check(&from, (GROUP, ANN_LID), GROUP).await;
}

#[tokio::test]
async fn ww4_a_message_to_a_broadcast_list_is_read_there_and_answered_in_private() {
    let list = "1700000000@broadcast";
    check(&[("from", list), ("participant", ANN_NUMBER)], (list, ANN_NUMBER), ANN_NUMBER).await;
}
