//! Builds the Slack provider from its table in the configuration file.

use super::{Arc, Made, ProviderTable, Secret, per_second};
use crate::provider::slack::Slack;

pub(super) fn slack(table: &mut ProviderTable) -> Made {
    let (id, token) = (table.id.clone(), table.need("token")?);
    let secrets = (table.take_nonempty("app_token")?, table.take_nonempty("signing_secret")?);
    let mut slack = match secrets {
        (Some(app_token), None) => Slack::socket_mode(id, token, app_token),
        (None, Some(secret)) => Slack::events_api(id, token, Secret::new(secret)),
        _ => {
            return Err(table.fault(
                "set exactly one of `app_token`, for Socket Mode, and `signing_secret`, for the \
                 Events API",
            ));
        }
    };
    if let Some(url) = table.take_nonempty("base_url")? {
        slack = slack.base_url(url);
    }
    if let Some(messages) = per_second(table)? {
        slack = slack.per_second(messages);
    }
    if table.is_on("threads")? {
        slack = slack.threads();
    }
    if table.is_on("agent")? {
        slack = slack.agent();
    }
    Ok(Arc::new(slack))
}
