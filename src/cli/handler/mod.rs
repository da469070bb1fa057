//! Runs an HTTP handler in place of the demo bot: `--handler-url URL`, or a command after `--`.
//!
//! A handler calls back to the node that holds its turn, so the turn URL must lead to one node and never to a load
//! balancer. The route is on the public listener, because the handler has neither the secret nor a certificate for the
//! cluster listener. The public listener also stays open during a drain, and until the bot has stopped.

pub(crate) mod process;
mod secret_file;

use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use reqwest::Url;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use super::failure::Failure;
use super::frame::Entry;
use super::output::quoted;
use super::ports;
use crate::bot::services::health::external::Allowance;
use crate::bot::{Bot, BotError};
use crate::config::{HandlerSettings, HostPort, Layers, is_loopback, is_loopback_url};
use crate::handler::HttpHandler;
use crate::http::listen;
use crate::redact::redact;
use crate::task;
use process::{HandlerProcess, Mode};

/// The environment variable that passes the secret to the handler, and from `up` to its nodes.
pub(crate) const SECRET_VARIABLE: &str = "BOTMESH_HANDLER_SECRET";
/// How long an unavailable handler delays the start of the bot.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The HTTP handler of this process. Clones share it.
#[derive(Clone)]
pub(crate) struct Handler {
    pub(crate) http: HttpHandler,
    pub(crate) url: Url,
    pub(crate) secret: Option<String>,
    /// The file from which the secret is reloaded. A command keeps the secret that it was started with.
    pub(crate) secret_file: Option<PathBuf>,
    /// The `handler_turn_url` setting.
    pub(crate) turn_url: Option<Url>,
    /// The command that serves `url`. It is empty if the handler is started separately.
    command: Vec<String>,
    /// Canceled once the command has accepted a connection, or from the start if there is no command.
    pub(crate) has_listened: CancellationToken,
    /// Lets the handler block for as long as an explicit `step_timeout`.
    allowance: Option<Allowance>,
}

impl Handler {
    /// Returns the handler that the settings or `command` select, or `None` if they select none.
    ///
    /// With `is_check`, the handler will not run, so no socket is opened to find a free port.
    pub(crate) fn select(
        entry: Entry,
        layers: &Layers,
        command: &[String],
        is_check: bool,
    ) -> Result<Option<Self>, Failure> {
        if command.is_empty() && !layers.is_set("handler_url") {
            let keys = ["handler_secret", "handler_secret_file", "handler_turn_url"];
            if let Some(key) = keys.into_iter().find(|key| layers.is_set(key))
                && entry == Entry::Binary
            {
                tracing::warn!(
                    "`{key}` has no effect, and the demo bot runs; set `handler_url`, or pass the \
                     handler's command after `--`"
                );
            }
            return Ok(None);
        }
        if entry != Entry::Binary {
            return Err(Failure::Usage(
                "this program contains a bot, so it cannot run an HTTP handler; remove \
                 `handler_url` and any command after `--`, or use the `botmesh` binary"
                    .to_owned(),
            ));
        }
        let mut settings = HandlerSettings::read(layers)?;
        if is_check && settings.url.is_none() {
            settings.url = "http://127.0.0.1:1".parse().ok();
        }
        let mut handler = Self::new(settings, command)?;
        // `Settings` rejects an invalid value.
        let step_timeout =
            layers.read("step_timeout", |text| Ok(humantime::parse_duration(text).ok()))?.flatten();
        handler.allowance = step_timeout.map(|limit| handler.http.allow_silence(limit));
        Ok(Some(handler))
    }

    /// Fails if the handler has a command whose program cannot be started.
    pub(crate) fn check_command(&self) -> Result<(), Failure> {
        self.command.first().map_or(Ok(()), |program| process::check_executable(program))
    }

    /// Returns the address at which the handler's command listens, if it has a command.
    pub(crate) fn command_address(&self) -> Option<HostPort> {
        (!self.command.is_empty()).then(|| self.address())
    }

    /// Creates a handler. A command gets a free port and a random secret, unless the settings specify them.
    pub(crate) fn new(settings: HandlerSettings, command: &[String]) -> Result<Self, Failure> {
        let HandlerSettings { url, mut secret, secret_file, turn_url } = settings;
        let secret_file = secret_file.filter(|path| command.is_empty() && path.is_file());
        let url = url.map_or_else(free_url, Ok)?;
        let has_listened = CancellationToken::new();
        if command.is_empty() {
            has_listened.cancel();
        } else if url.scheme() == "http" && is_loopback_url(&url) {
            secret.get_or_insert_with(random_secret);
        } else {
            return Err(Failure::Usage(format!(
                "`handler_url` is {}, but the command after `--` runs on this machine; use a URL \
                 such as http://127.0.0.1:3000, or remove the setting or the command",
                redact(url.as_str())
            )));
        }
        let http = HttpHandler::new(url.as_str(), secret.as_deref())
            .map_err(|error| Failure::Usage(error.to_string()))?;
        if let Some(url) = &turn_url {
            http.set_turn_url(&with_turn_path(url.clone()))
                .map_err(|error| Failure::Usage(error.to_string()))?;
        }
        Ok(Self {
            http,
            url,
            secret,
            secret_file,
            turn_url,
            command: command.to_vec(),
            allowance: None,
            has_listened,
        })
    }

    /// Starts the handler's command, if it has one. The command runs until the result is dropped.
    pub(crate) fn start(
        &self,
        mode: Mode,
        restart: bool,
    ) -> Result<Option<HandlerProcess>, Failure> {
        let (Some((program, arguments)), Some(secret)) = (self.command.split_first(), &self.secret)
        else {
            return Ok(None);
        };
        // Otherwise, another program on that port would be mistaken for the handler.
        ports::bind("handler", &self.address())?;
        let options = process::Options {
            program: program.clone(),
            arguments: arguments.to_vec(),
            address: self.address(),
            secret: secret.clone(),
            has_listened: self.has_listened.clone(),
            http: self.http.clone(),
            mode,
            restart,
        };
        HandlerProcess::start(options).map(Some)
    }

    /// Sets the URL at which the handler reaches this process, whose turn route is served at `listener`. `advertised`
    /// is the host name by which other machines know this one.
    pub(crate) fn set_turn_url(
        &self,
        listener: &HostPort,
        advertised: &str,
    ) -> Result<(), Failure> {
        if is_loopback_url(&self.url) && ports::overlap(listener, &self.address()) {
            tracing::warn!(
                "`handler_url` is the address of this node's own listener, {listener}; set it to \
                 the address at which the handler listens"
            );
        }
        let url = match &self.turn_url {
            Some(url) => with_turn_path(url.clone()),
            None => {
                let is_local = is_loopback_url(&self.url);
                let address = default_turn_address(listener, advertised, is_local);
                if !is_local && is_loopback(&address.host) {
                    tracing::warn!(
                        "`handler_url` is not on loopback, but this node's turn URL is on \
                         {address}; a handler on another machine or in another container cannot \
                         call it, so set `public` and `handler_turn_url` to an address that the \
                         handler can reach"
                    );
                }
                format!("http://{address}{}", HttpHandler::TURN_PATH)
            }
        };
        tracing::info!(handler = %self.describe(), turn_url = %redact(&url), "using an HTTP handler");
        self.http.set_turn_url(&url).map_err(|error| Failure::Usage(error.to_string()))
    }

    /// Serves the turn route on a dedicated listener, for a process that has no public one, until the result is dropped.
    pub(crate) fn listen_for_turns(
        &self,
        address: &HostPort,
        advertised: &str,
    ) -> Result<DropGuard, Failure> {
        let fault =
            |error| Failure::Other(format!("cannot listen for the handler's calls: {error}"));
        let listener = ports::bind("listener for the handler's calls", address)?;
        listener.set_nonblocking(true).map_err(fault)?;
        let port = listener.local_addr().map_err(fault)?.port();
        self.set_turn_url(&HostPort { port, ..address.clone() }, advertised)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(fault)?;
        let (routes, stop) = (self.http.router(), CancellationToken::new());
        let serving = listen::serve(listener, routes, listen::Limits::default(), stop.clone());
        task::spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the listener for the handler's calls has stopped");
            }
        });
        Ok(stop.drop_guard())
    }

    /// Runs a node's bot until `stop` is canceled. The bot starts once the command listens, so that a node whose
    /// handler cannot start leaves the chats to the other nodes.
    pub(crate) async fn run_bot(&self, bot: Bot, stop: CancellationToken) -> Result<(), BotError> {
        if stop.run_until_cancelled(self.has_listened.cancelled()).await.is_none() {
            return Ok(());
        }
        let _manifest = self.follow_manifest();
        self.await_first_response().await;
        bot.run_until(stop.cancelled()).await
    }

    /// Gives the first request for the manifest time to finish. A turn that starts earlier is logged as an outage.
    pub(crate) async fn await_first_response(&self) {
        let deadline = Instant::now() + FIRST_RESPONSE_TIMEOUT;
        while !self.http.is_reachable() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Follows the handler's manifest and the secret's file, until the result is dropped.
    pub(crate) fn follow_manifest(&self) -> AbortOnDropHandle<()> {
        let http = self.http.clone();
        let secret = self.secret_file.clone().zip(self.secret.clone());
        AbortOnDropHandle::new(task::spawn(async move {
            tokio::join!(http.watch(), secret_file::follow(&http, secret));
        }))
    }

    /// Returns the URL without credentials, followed by the command if there is one.
    pub(crate) fn describe(&self) -> String {
        let url = redact(self.url.as_str());
        let words: Vec<String> = self.command.iter().map(|word| quoted(word)).collect();
        if words.is_empty() { url } else { format!("{url} ({})", words.join(" ")) }
    }

    /// Returns whether the handler's port accepts a connection. Blocks for up to a second per address.
    pub(crate) fn is_listening(&self) -> bool {
        let HostPort { host, port } = self.address();
        (host, port).to_socket_addrs().is_ok_and(|mut addresses| {
            addresses.any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
        })
    }

    fn address(&self) -> HostPort {
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        HostPort { host, port: self.url.port_or_known_default().unwrap_or_default() }
    }
}

fn free_url() -> Result<Url, Failure> {
    let address = std::net::TcpListener::bind("127.0.0.1:0").and_then(|bound| bound.local_addr());
    let address = address
        .map_err(|error| Failure::Other(format!("cannot find a port for the handler: {error}")))?;
    Ok(format!("http://{address}").parse().expect("a socket address is a valid host and port"))
}

/// Returns a new secret in the format of Standard Webhooks.
fn random_secret() -> String {
    format!("whsec_{}", BASE64.encode(rand::random::<[u8; 32]>()))
}

fn default_turn_address(listener: &HostPort, advertised: &str, is_local: bool) -> HostPort {
    if listener.is_unspecified() && !is_local {
        HostPort { host: advertised.to_owned(), port: listener.port }
    } else {
        listener.dialled_here()
    }
}

/// Appends the route's path, unless the operator has included it.
fn with_turn_path(mut url: Url) -> String {
    let path = url.path().trim_end_matches('/');
    let base = path.strip_suffix(HttpHandler::TURN_PATH).unwrap_or(path);
    url.set_path(&format!("{base}{}", HttpHandler::TURN_PATH));
    url.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hc3_the_default_turn_url_leads_to_this_node() {
        for (listener, is_local, expected) in [
            ("127.0.0.1:8101", true, "127.0.0.1:8101"),
            ("0.0.0.0:8101", true, "127.0.0.1:8101"),
            ("0.0.0.0:8101", false, "n1.internal:8101"),
            ("[::]:80", false, "n1.internal:80"),
            ("10.0.0.5:8101", true, "10.0.0.5:8101"),
            ("10.0.0.5:8101", false, "10.0.0.5:8101"),
        ] {
            let listener = HostPort::parse(listener).unwrap();
            let address = default_turn_address(&listener, "n1.internal", is_local);
            assert_eq!(address.to_string(), expected);
        }
    }

    #[test]
    fn hc3_a_configured_turn_url_may_omit_its_path() {
        for (given, expected) in [
            ("http://n1:8101", "http://n1:8101/turn"),
            ("http://n1:8101/turn/", "http://n1:8101/turn"),
            ("https://proxy/n1", "https://proxy/n1/turn"),
        ] {
            assert_eq!(with_turn_path(given.parse().unwrap()), expected);
        }
    }
}
