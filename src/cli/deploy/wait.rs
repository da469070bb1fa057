//! `deploy wait`: waits until a restarted node works (guarantee OT2).

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::client::{Client, pretty};
use crate::cli::cluster_health;
use crate::cli::failure::Failure;
use crate::cli::node_args::CallArgs;
use crate::cli::nodes::{Waits, time};
use crate::config::Settings;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// How long to wait for the node at --cluster
    #[arg(long, value_name = "TIME", default_value = "60s")]
    wait: String,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

pub(crate) async fn wait(settings: &Settings, args: &WaitArgs) -> Result<String, Failure> {
    let (began, limit) = (Instant::now(), time("wait", &args.wait)?);
    let (client, mut waits) = (Client::new(settings)?, Waits::default());
    loop {
        match check(&client, args.call.json).await {
            Err(why) if began.elapsed() < limit => waits.say(why.to_string()),
            outcome => return outcome,
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn check(client: &Client, as_json: bool) -> Result<String, Failure> {
    let (status, _) = client.status().await?;
    let name = &status.name;
    let fails = |why: &str| Failure::Refused(format!("on {name}, {why}"));
    let id = status.node_id.ok_or_else(|| fails("the node has not joined a cluster yet"))?;
    let cluster = cluster_health::check(client, &status).await?;
    cluster.is_deployed(id).map_err(|why| fails(&why))?;
    if !client.is_ready().await {
        return Err(fails("the node is not ready; its /readyz gives the reason"));
    }
    if as_json {
        return Ok(pretty(&json!({ "node_id": id, "health": cluster.of(id) })));
    }
    let mut text = format!("{name} works");
    if let Some(health) = cluster.of(id) {
        text.extend(health.faults().iter().map(|why| format!("\nwarning: on all nodes, {why}")));
        text.extend(health.outages().map(|why| format!("\nwarning: {why}")));
    }
    Ok(text)
}
