//! A shop assistant on any OpenAI-compatible endpoint. It streams its answers, and refunds an order after the customer
//! has confirmed. A large refund also needs a manager's approval. docs/guide/assistants.md explains the code.
//!
//! Set `MODEL_URL`, `MODEL_NAME`, `MODEL_KEY` and `BOTMESH_SIGNAL_TOKEN`, then run
//! `cargo run -p examples --example assistant -- up`.

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{
    BotBuilder, Convo, Ctx, Flow, FlowId, HistoryEntry, PastMessage, Result, Route,
};
use serde_json::{Value, json};

#[path = "assistant/openai.rs"]
pub(crate) mod openai;
use openai::{Model, ToolCall, ToolSlot};

const SYSTEM: &str = "You are the assistant of a tea shop. Answer briefly. The customer's orders are \
                      A17 (a teapot, 20 EUR) and B42 (a samovar, 500 EUR).";
const REFUND: FlowId<ToolCall> = FlowId::new("refund");
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(48 * 3_600);

/// Stands in for the shop's own system. Its arguments are an idempotency key and the request.
pub(crate) type Shop = Arc<dyn Fn(&str, String) + Send + Sync>;

fn prompt(history: Vec<PastMessage>) -> Vec<Value> {
    let past = PastMessage::for_prompt(history).into_iter().map(|past| match past.entry {
        Some(HistoryEntry::ToolCall { data, .. } | HistoryEntry::ToolResult { data, .. }) => data,
        _ => json!({ "role": past.role(), "content": past.text }),
    });
    [json!({ "role": "system", "content": SYSTEM })].into_iter().chain(past).collect()
}

async fn answer(ctx: &mut Ctx, model: Model) -> Result {
    let mut messages = prompt(ctx.history().await?);
    messages.push(json!({ "role": "user", "content": ctx.text() }));
    let order = json!({ "type": "object", "properties": { "order": { "type": "string" } } });
    let refund =
        json!({ "name": "refund", "description": "Refunds an order.", "parameters": order });
    let tools = json!([{ "type": "function", "function": refund }]);
    let request = json!({ "messages": messages, "tools": tools, "parallel_tool_calls": false });

    let tool = ToolSlot::default();
    let answer = ctx.stream("answer", |_| model.chat(request, &tool)).with_data(|| tool.take());
    // There is no data if the user stopped the answer.
    if let Some(call) = answer.await?.data.flatten() {
        ctx.enter(REFUND, call).await?;
    }
    Ok(())
}

/// Runs the tool that the model called, and lets the model report the result.
async fn run_tool(c: &mut Convo<ToolCall>, model: Model, shop: Shop) -> Result {
    let result = refund(c, &shop).await?;
    let [call, result] = c.state.with_result(result);
    c.add_to_history(HistoryEntry::tool_call(&c.state.id, call.clone()))?;
    c.add_to_history(HistoryEntry::tool_result(&c.state.id, result.clone()))?;
    let mut messages = prompt(c.history().await?);
    messages.extend([call, result]);
    let (request, tool) = (json!({ "messages": messages }), ToolSlot::default());
    c.stream("report", |_| model.chat(request, &tool)).await?;
    Ok(())
}

/// The model only proposes a refund. The price comes from the shop, and people decide.
async fn refund(c: &mut Convo<ToolCall>, shop: &Shop) -> Result<&'static str> {
    let arguments: Value = serde_json::from_str(&c.state.arguments)?;
    let (order, euros) = match (&*c.state.name, arguments["order"].as_str()) {
        ("refund", Some("A17")) => ("A17", 20),
        ("refund", Some("B42")) => ("B42", 500),
        _ => return Ok("There is no such tool or order."),
    };
    if !c.ask(format!("Refund {euros} EUR for order {order}?")).confirm().await? {
        return Ok("The customer declined the refund.");
    }
    if euros > 100 {
        let request = format!("review {order} for {}", c.chat()?);
        c.once("review", async |call| send(shop, call.key(), request).await).await?;
        c.say("A manager will review your refund.").await?;
        let approval = c.wait_for::<bool>(format!("approved-{order}")).within(APPROVAL_TIMEOUT);
        if approval.await? != Some(true) {
            return Ok("The manager did not approve the refund.");
        }
    }
    let request = format!("refund {euros} EUR for {order}");
    c.once("refund", async |call| send(shop, call.key(), request).await).await?;
    Ok("The order was refunded.")
}

async fn send(shop: &Shop, idempotency_key: &str, request: String) -> Result {
    shop(idempotency_key, request);
    Ok(())
}

pub(crate) fn bot(builder: BotBuilder, model: Model, shop: Shop) -> BotBuilder {
    let route = Route::Any.gather(Duration::from_millis(800)).stop_on("stop");
    let reporter = model.clone();
    let flow = Flow::from_fn(REFUND, async move |c| run_tool(c, reporter, shop).await);
    let flow = flow.persistent().cancel_on("cancel", "Canceled.");
    builder
        .keep_history(40)
        .failure_message("Sorry, I cannot answer right now.")
        .flow(flow.busy_message("Your refund is being reviewed. Send `cancel` to withdraw it."))
        .on(route, async move |ctx| answer(ctx, model).await)
}

fn main() -> std::process::ExitCode {
    let shop: Shop = Arc::new(|key, request| println!("shop: {request} (idempotency key {key})"));
    botmesh::run(|builder| bot(builder, Model::from_env(), shop))
}
