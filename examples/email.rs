//! An email bot. One replica reads the inbox over IMAP, and replies are sent over SMTP.
//!
//! ```sh
//! export EMAIL_ADDRESS=shop@example.org
//! export EMAIL_IMAP=tls://shop:PASSWORD@imap.example.org:993
//! export EMAIL_SMTP=starttls://shop:PASSWORD@smtp.example.org:587
//! cargo run -p examples --example email -- up
//! ```
//!
//! The bot replies to email that arrives after its first start, and ignores older email in the inbox.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::email::{Email, Server};

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder.on(Route::Any, async |ctx| {
        let subject = ctx.message().extra["subject"].as_str().unwrap_or_default();
        let answer = format!("You wrote {:?} about {subject:?}.", ctx.text());
        Ok(ctx.reply(answer).await?)
    })
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let email = Email::new("email", variable("EMAIL_ADDRESS")).expect("invalid EMAIL_ADDRESS");
    let imap =
        server(&variable("EMAIL_IMAP")).expect("EMAIL_IMAP must be tls://USER:PASSWORD@HOST:993");
    let smtp =
        server(&variable("EMAIL_SMTP")).expect("EMAIL_SMTP must be tls://USER:PASSWORD@HOST:465");
    handlers(builder).provider(email.imap(imap, "INBOX").smtp(smtp))
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("the variable {name} is not set"))
}

/// Parses `tls://USER:PASSWORD@HOST:PORT`, `starttls://…`, or `plain://…` for a server on this machine.
fn server(url: &str) -> Option<Server> {
    let (security, rest) = url.split_once("://")?;
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let server = match security {
        "tls" => Server::tls(host, port),
        "starttls" => Server::starttls(host, port),
        "plain" => Server::plain(host, port),
        _ => return None,
    };
    Some(match login.split_once(':') {
        Some((user, password)) => server.login(user, password),
        None => server,
    })
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
