//! The nemesis's payment flow: several answers in one step, recorded calls, timers and a signal.
//!
//! `BANK` is the address of the mock bank (`tests/cluster/nemesis/bank.rs`), and `BANK_CLIENT` is this cluster's name.
//! `tests/cluster/nemesis/payments.rs` has the user's side and the same durations.

use std::time::Duration;

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Next, Result};
use botmesh::clock::{BootInstant, Clock, SystemClock};
use botmesh::steps;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_millis(1_500);
/// A shorter sleep would not be a durable timer.
const SLEEP: Duration = Duration::from_secs(5);
/// Longer than any jump of the clocks.
const NEVER: Duration = Duration::from_secs(7 * 86_400);

/// The amount, the payee and the reference.
type Payment = (u32, String, String);

steps! { enum At { Charge, Settle } }

const PAYMENT: FlowId<Payment> = FlowId::new("payment");

async fn payment(at: At, c: &mut Convo<Payment>) -> Result<Next<At>> {
    match at {
        At::Charge => {
            let amount: u32 = c.ask("Amount?").parse("A number, please.").await?;
            let payee = c.ask("Payee?").await?;
            if c.ask(format!("Pay {amount} to {payee}?")).await? != "yes" {
                return c.end();
            }
            let receipt = once(c, "charge").await?;
            let reference = c.ask(format!("Reference? charge #{receipt}")).await?;
            let note = c.ask("A note?").timeout(TIMEOUT).await?;
            c.say(format!("Note: {note:?}")).await?;
            c.state = (amount, payee, reference);
            c.next()
        }
        At::Settle => {
            let (amount, payee, reference) = c.state.clone();
            // Only even amounts are approved, so a delayed signal never races with the timeout.
            let timeout = if amount % 2 == 0 { NEVER } else { TIMEOUT };
            let outcome = match c.wait_for::<u32>("approved").within(timeout).await? {
                Some(code) => format!("Approved {code}: payout #{}", at_most_once(c).await?),
                None => format!("Not approved: refund #{}", once(c, "refund").await?),
            };
            c.say(outcome).await?;
            c.user::<u32>()?.update(|payments| *payments += 1).await?;
            c.sleep(SLEEP).await?;
            let payments = c.user::<u32>()?.get().await?;
            c.say(format!("Done: {amount}, {payee}, {reference}, payment {payments}")).await?;
            c.end()
        }
    }
}

/// Makes a recorded call to the bank, and returns its receipt.
async fn once(c: &mut Convo<Payment>, name: &str) -> Result<u64> {
    let subject = subject(c, name)?;
    let request = request(&subject);
    let receipt = c.once(name, async move |call| pay(request, call.key().to_owned()).await).await?;
    report(c, &subject, receipt).await
}

/// Returns the receipt of the payout, or 0 if its outcome is unknown.
async fn at_most_once(c: &mut Convo<Payment>) -> Result<u64> {
    let subject = subject(c, "payout")?;
    let request = request(&subject);
    let call = c.once("payout", async move |call| pay(request, call.key().to_owned()).await);
    let receipt = call.at_most_once().await?.unwrap_or(0);
    report(c, &subject, receipt).await
}

fn subject(c: &Convo<Payment>, name: &str) -> Result<String> {
    Ok(format!("{} {} {name}", std::env::var("BANK_CLIENT")?, c.chat()?.chat))
}

/// Reads the machine's boot clock, which libfaketime leaves alone. This must happen before `once` is called.
fn request(subject: &str) -> String {
    format!("call {subject} {}", (SystemClock.now() - BootInstant::default()).as_nanos())
}

async fn pay(request: String, key: String) -> Result<u64> {
    let response = exchange(format!("{request} {key}\n")).await?;
    Ok(response.parse().map_err(|_| format!("the bank responded {response:?}"))?)
}

/// Reports the result of a call to the bank, and returns it.
async fn report(c: &mut Convo<Payment>, subject: &str, receipt: u64) -> Result<u64> {
    // A replica that has lost the turn may have seen a call that another replica has only begun.
    c.check()?;
    // A lost report only leaves the bank with less to check.
    let _ = exchange(format!("returned {subject} {receipt} -\n")).await;
    Ok(receipt)
}

async fn exchange(line: String) -> Result<String> {
    let address = std::env::var("BANK")?;
    // One fault uses up the node's file descriptors.
    let mut bank = loop {
        match TcpStream::connect(&address).await {
            Ok(bank) => break bank,
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    bank.write_all(line.as_bytes()).await?;
    let mut response = String::new();
    bank.read_to_string(&mut response).await?;
    Ok(response)
}

/// Adds the flow if there is a bank.
pub(crate) fn flows(bot: BotBuilder) -> BotBuilder {
    if std::env::var_os("BANK").is_none() {
        return bot;
    }
    bot.flow(Flow::new(PAYMENT, payment).persistent())
        .on("pay", async |ctx| Ok(ctx.enter(PAYMENT, Payment::default()).await?))
}
