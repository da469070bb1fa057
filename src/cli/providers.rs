//! Providers as the configuration file names them.
//!
//! The table's name is the provider's id; `kind` says what it is, where that is not the name itself.

mod reload;

use std::sync::Arc;

use crate::bot::BotBuilder;
use crate::config::{Error, Layers, ProviderTable};
use crate::provider::webhook::{Signing, WebhookProvider};
use crate::provider::{Provider, Secret};

type Made = Result<Arc<dyn Provider>, Error>;
type Make = fn(&mut ProviderTable) -> Made;

/// Every kind, and what makes it.
const KINDS: [(&str, Make); 10] = [
    ("telegram", telegram),
    ("discord", discord),
    ("slack", slack),
    ("matrix", matrix),
    ("whatsapp", whatsapp),
    ("messenger", messenger),
    ("instagram", instagram),
    ("whatsapp-web", whatsapp_web),
    ("email", email),
    ("webhook", webhook),
];

/// The providers of the file, each made.
pub(crate) fn of(layers: &Layers) -> Result<Vec<Arc<dyn Provider>>, Error> {
    layers.providers().iter().cloned().map(made).collect()
}

/// Like [`of`], but each provider is built again when one of its files changes.
pub(crate) fn watched(layers: &Layers) -> Result<Vec<Arc<dyn Provider>>, Error> {
    layers.providers().iter().map(|table| reload::watched(table.clone(), made)).collect()
}

fn made(mut table: ProviderTable) -> Made {
    let kind = table.take("kind")?.unwrap_or_else(|| table.id.clone());
    let Some((_, make)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        let known = KINDS.map(|(name, _)| name).join(", ");
        return Err(table.fault(format!("unknown kind `{kind}`; set `kind` to one of {known}")));
    };
    let provider = make(&mut table)?;
    provider.validate().map_err(|why| table.fault(why))?;
    table.finish()?;
    Ok(provider)
}

/// Adds them to a bot.
pub(crate) fn adding(
    providers: Vec<Arc<dyn Provider>>,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
) -> impl FnOnce(BotBuilder) -> BotBuilder {
    move |bot| providers.into_iter().fold(flows(bot), BotBuilder::provider)
}

/// What a program says that was built without the provider.
#[cfg(not(all(
    feature = "discord",
    feature = "email",
    feature = "matrix",
    feature = "meta",
    feature = "slack",
    feature = "telegram",
    feature = "whatsapp-web"
)))]
fn absent(table: &ProviderTable, feature: &str) -> Made {
    Err(table.fault(format!(
        "this provider is not compiled in; enable the `{feature}` feature of botmesh and rebuild"
    )))
}

/// Reads the account's rate limit.
#[cfg(any(
    feature = "discord",
    feature = "matrix",
    feature = "meta",
    feature = "slack",
    feature = "telegram"
))]
fn per_second(table: &mut ProviderTable) -> Result<Option<u32>, Error> {
    let Some(text) = table.take("per_second")? else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        table.fault(format!("`per_second` is {text:?}; use a whole number of messages, such as 20"))
    })
}

#[cfg(feature = "telegram")]
fn telegram(table: &mut ProviderTable) -> Made {
    let mut telegram =
        crate::provider::telegram::Telegram::new(table.id.clone(), table.need("token")?);
    if let Some(url) = table.take_nonempty("base_url")? {
        telegram = telegram.base_url(url);
    }
    if let Some(messages) = per_second(table)? {
        telegram = telegram.per_second(messages);
    }
    if table.is_on("channel_posts")? {
        telegram = telegram.channel_posts();
    }
    if table.is_on("drafts")? {
        telegram = telegram.drafts();
    }
    if let Some(url) = table.take_nonempty("webhook")? {
        telegram = telegram.webhook(url, Secret::new(table.need("secret")?));
    }
    table.reject("secret", "has no effect without `webhook`")?;
    Ok(Arc::new(telegram))
}

#[cfg(not(feature = "telegram"))]
fn telegram(table: &mut ProviderTable) -> Made {
    absent(table, "telegram")
}

#[cfg(feature = "discord")]
fn discord(table: &mut ProviderTable) -> Made {
    let mut discord =
        crate::provider::discord::Discord::new(table.id.clone(), table.need("token")?);
    if let Some(url) = table.take_nonempty("base_url")? {
        discord = discord.base_url(url);
    }
    if let Some(messages) = per_second(table)? {
        discord = discord.per_second(messages);
    }
    Ok(Arc::new(discord))
}

#[cfg(not(feature = "discord"))]
fn discord(table: &mut ProviderTable) -> Made {
    absent(table, "discord")
}

#[cfg(feature = "slack")]
mod slack;
#[cfg(feature = "slack")]
use slack::slack;

#[cfg(not(feature = "slack"))]
fn slack(table: &mut ProviderTable) -> Made {
    absent(table, "slack")
}

#[cfg(feature = "matrix")]
mod matrix;
#[cfg(feature = "matrix")]
use matrix::matrix;

#[cfg(not(feature = "matrix"))]
fn matrix(table: &mut ProviderTable) -> Made {
    absent(table, "matrix")
}

#[cfg(feature = "meta")]
mod meta {
    use super::{Arc, Made, ProviderTable, Secret};
    use crate::provider::meta::Meta;

    fn made(table: &mut ProviderTable, new: fn(String, Secret, Secret) -> Meta) -> Made {
        let (app, verify) = (table.need("app_secret")?, table.need("verify_token")?);
        let mut meta = new(table.id.clone(), Secret::new(app), Secret::new(verify));
        meta = meta.account(table.need("account")?, table.need("access_token")?);
        if let Some(url) = table.take_nonempty("base_url")? {
            meta = meta.base_url(url);
        }
        if let Some(messages) = super::per_second(table)? {
            meta = meta.per_second(messages);
        }
        Ok(Arc::new(meta))
    }

    pub(super) fn whatsapp(table: &mut ProviderTable) -> Made {
        made(table, Meta::whatsapp)
    }

    pub(super) fn messenger(table: &mut ProviderTable) -> Made {
        made(table, Meta::messenger)
    }

    pub(super) fn instagram(table: &mut ProviderTable) -> Made {
        made(table, Meta::instagram)
    }
}

#[cfg(not(feature = "meta"))]
mod meta {
    use super::{Made, ProviderTable, absent};

    pub(super) fn whatsapp(table: &mut ProviderTable) -> Made {
        absent(table, "meta")
    }

    pub(super) use self::whatsapp as instagram;
    pub(super) use self::whatsapp as messenger;
}

use meta::{instagram, messenger, whatsapp};

#[cfg(feature = "whatsapp-web")]
fn whatsapp_web(table: &mut ProviderTable) -> Made {
    let mut device = crate::provider::whatsapp_web::WhatsAppWeb::new(table.id.clone());
    if let Some(number) = table.take("link_number")? {
        device = device.link_number(number);
    }
    if let Some(text) = table.take("per_minute")? {
        device = device.per_minute(text.parse().map_err(|_| {
            let fix = "use a whole number of messages, such as 30";
            table.fault(format!("`per_minute` is {text:?}; {fix}"))
        })?);
    }
    table.reject("per_second", "is not supported by WhatsApp Web; use `per_minute`")?;
    Ok(Arc::new(device))
}

#[cfg(not(feature = "whatsapp-web"))]
fn whatsapp_web(table: &mut ProviderTable) -> Made {
    absent(table, "whatsapp-web")
}

#[cfg(feature = "email")]
fn email(table: &mut ProviderTable) -> Made {
    use crate::config::HostPort;
    use crate::provider::email::{Email, Server};

    let address = table.need("address")?;
    let user = table.take_nonempty("user")?.unwrap_or_else(|| address.clone());
    // A token lives an hour, so there is a program that prints one, as other mail programs have it.
    let token = table.take_nonempty("token_command")?;
    let password = if token.is_some() { String::new() } else { table.need("password")? };
    table.reject("password", "conflicts with `token_command`; set only one of them")?;
    let mut server = |name: &str, starttls: u16| {
        let given = table.need(name)?;
        let found = HostPort::parse(&given);
        let HostPort { host, port } =
            found.map_err(|why| table.fault(format!("`{name}`: {why}")))?;
        let server = match port == starttls {
            true => Server::starttls(host, port),
            false => Server::tls(host, port),
        };
        Ok::<_, Error>(match token.clone() {
            Some(command) => server.login_with(user.clone(), move || printed(command.clone())),
            None => server.login(user.clone(), password.clone()),
        })
    };
    let (imap, smtp) = (server("imap", 143)?, server("smtp", 587)?);
    let email = Email::new(table.id.clone(), &address);
    let mut email = email.map_err(|error| table.fault(error.to_string()))?;
    email =
        email.imap(imap, table.take("mailbox")?.unwrap_or_else(|| "INBOX".to_owned())).smtp(smtp);
    if let Some(name) = table.take("name")? {
        email = email.name(name);
    }
    Ok(Arc::new(email))
}

/// What a command of the shell prints.
#[cfg(feature = "email")]
async fn printed(command: String) -> Result<String, crate::bot::error::BoxError> {
    let run =
        tokio::process::Command::new("sh").arg("-c").arg(&command).kill_on_drop(true).output();
    let output = run.await?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`token_command` failed ({}): {}", output.status, said.trim()).into());
    }
    let token = String::from_utf8(output.stdout)?.trim().to_owned();
    if token.is_empty() {
        return Err("`token_command` printed an empty token".into());
    }
    Ok(token)
}

#[cfg(not(feature = "email"))]
fn email(table: &mut ProviderTable) -> Made {
    absent(table, "email")
}

/// The parts of a list.
fn listed(text: Option<String>) -> Vec<String> {
    let text = text.unwrap_or_default();
    text.split(',').map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

fn webhook(table: &mut ProviderTable) -> Made {
    let mut webhook = WebhookProvider::new(table.id.clone());
    if let Some(token) = table.take_nonempty("token")? {
        webhook = webhook.token(Secret::new(token));
    }
    if let Some(secret) = table.take_nonempty("secret")? {
        let signing = match table.take("signing")? {
            None => Signing::Hex(table.take_nonempty("signature_header")?.ok_or_else(|| {
                table.fault("`secret` needs `signing` or `signature_header`")
            })?),
            Some(text) => Signing::parse(&text).ok_or_else(|| {
                let known = "github, slack, stripe, standard-webhooks, `hex HEADER`, `base64 HEADER` or \
                             `token HEADER`";
                table.fault(format!("`signing` is {text:?}; use {known}"))
            })?,
        };
        table.reject("signature_header", "conflicts with `signing`; set only one of them")?;
        webhook = webhook.signed_as(signing, Secret::new(secret));
    }
    for name in ["signing", "signature_header"] {
        table.reject(name, "needs a secret; set `secret`, `secret_file` or `secret_env`")?;
    }
    if let Some(secret) = table.take_nonempty("reply_secret")? {
        webhook = webhook.sign_replies(Secret::new(secret));
    }
    for url in listed(table.take("files_from")?) {
        let added = webhook.files_from(&url);
        webhook = added.map_err(|error| table.fault(error.to_string()))?;
    }
    // The second is the former name of the first. Both are lists, so they add up.
    for name in ["files_from_private", "files_from_inside"] {
        for url in listed(table.take(name)?) {
            let added = webhook.files_from_private(&url);
            webhook = added.map_err(|error| table.fault(error.to_string()))?;
        }
    }
    if let Some(url) = table.take("reply_url")? {
        let set = webhook.reply_url(&url);
        webhook = set.map_err(|error| table.fault(error.to_string()))?;
    }
    Ok(Arc::new(webhook))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn read(text: &str) -> Result<Vec<Arc<dyn Provider>>, Error> {
        let mut layers = Layers::default();
        layers.text(Path::new("botmesh.toml"), text)?;
        of(&layers)
    }

    #[test]
    fn o10_providers_come_from_the_file_and_secrets_from_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let token = dir.path().join("token");
        std::fs::write(&token, "123:abc\n").unwrap();
        let text = format!(
            "name = \"n1\"\n[providers.telegram]\ntoken_file = {:?}\n[providers.shop]\nkind = \"email\"\n\
             address = \"shop@example.org\"\npassword_env = \"PATH\"\nimap = \"imap.example.org:993\"\n\
             smtp = \"smtp.example.org:587\"\n[providers.hook]\nkind = \"webhook\"\nsecret = \"s\"\nsigning = \"base64 X-Line-Signature\"\n",
            token.display().to_string()
        );
        let ids: Vec<String> =
            read(&text).unwrap().iter().map(|provider| provider.id().to_owned()).collect();
        assert_eq!(ids, ["hook", "shop", "telegram"]);
    }

    #[test]
    fn z5_the_file_sets_the_rate_of_an_account() {
        let meta =
            "app_secret = \"a\"\nverify_token = \"v\"\naccount = \"1\"\naccess_token = \"t\"";
        let token = "token = \"1:t\"";
        for (kind, rest) in [("whatsapp", meta), ("telegram", token), ("discord", token)] {
            let providers = read(&format!("[providers.{kind}]\nper_second = 20\n{rest}")).unwrap();
            let pace = providers[0].pace(&crate::types::ChatKey::new(kind, "1/2"));
            assert_eq!(pace.all, Some(crate::provider::Rate::per_second(20)), "{kind}");
        }
    }

    #[test]
    fn o10_a_provider_that_lacks_something_says_what_and_where() {
        for (text, parts) in [
            ("[providers.telegram]\n", ["line 1", "`token` is missing"]),
            (
                "[providers.telegram]\ntoken_env = \"NO_SUCH_ONE\"",
                ["`telegram`", "NO_SUCH_ONE is not set"],
            ),
            ("[providers.telegram]\ntoken_file = \"/none\"", ["`telegram`", "/none"]),
            (
                "[providers.telegram]\ntoken = \"1\"\ntokken = \"2\"",
                ["line 3", "unknown setting `tokken`"],
            ),
            (
                "[providers.telegram]\ntoken = \"1\"\nper_second = -1",
                ["`per_second` is \"-1\"", "such as 20"],
            ),
            (
                "[providers.slack]\nbot_token = \"t\"",
                ["`token` is missing", "instead of `bot_token`"],
            ),
            (
                "[providers.telegram]\ntoken = \"1\"\ndrafts = \"maybe\"",
                ["line 3", "true or false"],
            ),
            ("[providers.telegram]\nper_second = 0.5", ["line 2", "a whole number"]),
            ("[providers.fax]\n", ["`fax`", "set `kind` to one of telegram"]),
            ("providers = 7", ["line 1", "[providers.telegram]"]),
            ("[providers]\ntelegram = 7", ["line 2", "use a table"]),
            ("[providers.a]\nkind = \"webhook\"\nreply_url = \"x\"", ["`a`", "http://"]),
            (
                "[providers.a]\nkind = \"webhook\"\nsecret = \"s\"\nsigning = \"md5\"",
                ["`signing` is \"md5\"", "standard-webhooks"],
            ),
        ] {
            let error = match read(text) {
                Ok(_) => panic!("{text}"),
                Err(error) => error.to_string(),
            };
            assert!(parts.iter().all(|part| error.contains(part)), "{text}: {error}");
        }
    }
}
