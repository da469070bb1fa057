//! Charges a customer once, then waits up to an hour for a manager's approval. Without the approval, the charge is
//! refunded. A crash at any point neither repeats nor loses a payment, as the tests at the end of this file show.
//!
//! Run `BOTMESH_SIGNAL_TOKEN=a-long-random-token cargo run -p examples --example payment -- up`, open one of the
//! printed URLs, type anything and tap "Pay". To approve the order, use that URL and the chat key and order id from the
//! bot's reply. The order id names the conversation, so a late approval cannot reach the customer's next order.
//!
//! ```sh
//! curl URL/signals/approved -H 'Authorization: Bearer a-long-random-token' \
//!   --json '{"chat": "CHAT", "conversation": "ORDER", "value": "Bob"}'
//! ```

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Result, Route};
use botmesh::content::{Button, Content};

const PAYMENT: FlowId<()> = FlowId::new("payment");
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Stands in for the client of a payment service. Its arguments are an idempotency key and the request.
type Bank = Arc<dyn Fn(&str, String) + Send + Sync>;

async fn payment(c: &mut Convo<()>, bank: Bank) -> Result {
    let euros: u32 = c.ask("How many euros?").number().await?;
    if !c.ask(format!("Charge {euros} EUR?")).confirm().await? {
        return Ok(c.say("Nothing was charged.").await?);
    }
    let charge = bank.clone();
    c.once("charge", async move |call| -> Result {
        charge(call.key(), format!("charge {euros} EUR"));
        Ok(())
    })
    .await?;
    let (chat, order) = (c.chat()?, c.conversation_id().to_owned());
    c.say(format!("Charged. A manager will approve order {order} of {chat}.")).await?;

    match c.wait_for::<String>("approved").within(APPROVAL_TIMEOUT).await? {
        Some(manager) => c.say(format!("{manager} approved your order.")).await?,
        None => {
            c.once("refund", async move |call| -> Result {
                bank(call.key(), format!("refund {euros} EUR"));
                Ok(())
            })
            .await?;
            c.say("Your order was not approved in time, so we refunded it.").await?;
        }
    }
    Ok(())
}

fn bot(builder: BotBuilder, bank: Bank) -> BotBuilder {
    let flow = Flow::from_fn(PAYMENT, async move |c| payment(c, bank).await);
    builder
        .flow(flow.persistent())
        .on(Route::choice("pay"), async |ctx| Ok(ctx.enter(PAYMENT, ()).await?))
        .on(Route::Any, async |ctx| {
            // A double tap starts only one payment.
            let pay = Button::new("pay", "Pay").single_use();
            Ok(ctx.reply(Content::text("Welcome!").buttons([pay])).await?)
        })
}

fn main() -> std::process::ExitCode {
    let bank: Bank = Arc::new(|key, request| println!("bank: {request} (idempotency key {key})"));
    botmesh::run(|builder| bot(builder, bank))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use botmesh::testing::CrashTest;

    fn charged() -> CrashTest {
        let test = CrashTest::new(|builder, calls| {
            super::bot(builder, Arc::new(move |key, request| calls.record_idempotent(key, request)))
        });
        test.says("ann", "hi").taps("ann", "Pay").says("ann", "20").taps("ann", "Yes")
    }

    #[test]
    fn an_approved_order_is_charged_once() {
        let report =
            charged().signal("ann", "approved", "Bob").advance(super::APPROVAL_TIMEOUT).run();
        assert_eq!(report.calls, ["charge 20 EUR"]);
        assert_eq!(report.replies.last().unwrap(), "Bob approved your order.");
    }

    #[test]
    fn an_order_without_approval_is_refunded_once() {
        let report = charged().advance(super::APPROVAL_TIMEOUT).run();
        assert_eq!(report.calls, ["charge 20 EUR", "refund 20 EUR"]);
    }
}
