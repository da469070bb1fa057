//! HTTP to cluster listeners, for everything that asks a node: peers, operators, the supervisor.
//!
//! Questions and answers are reqwest's, for their builders; the connections are our own. reqwest's TLS is a
//! feature, and one that changes every other client of the process by being on.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Uri};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use reqwest::{RequestBuilder, Response};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until, timeout, timeout_at};
use tower::Service;

use super::keys::name_of;
use super::stream::Stream;
use super::{Mode, Refusal, Tls};

/// How often the kernel looks for an other end that is silent, and how many times in vain.
const LOOKS_EVERY: Duration = Duration::from_secs(15);
const LOOKS: u32 = 3;
/// How long what was said may go without the other kernel's word that it came.
const UNHEARD_MAX: Duration = Duration::from_secs(30);

/// What a client does besides.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Options {
    /// How long a connection may take, its encryption included.
    pub connect: Duration,
    /// How long one may lie idle.
    pub idle: Duration,
    /// How many may, to each address.
    pub idle_max: usize,
    /// How long one may be silent before the kernel looks whether the other end is there.
    pub alive: Duration,
    /// Hosts that are not looked up.
    pub hosts: Arc<[(String, IpAddr)]>,
    /// Whether a refusal is logged here; else only the caller hears of it.
    pub logs: bool,
}

impl Options {
    #[doc(hidden)]
    pub fn new(connect: Duration) -> Self {
        let (idle, alive) = (Duration::from_secs(90), Duration::from_secs(15));
        Self { connect, idle, idle_max: usize::MAX, alive, hosts: Arc::default(), logs: true }
    }
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
pub enum Error {
    #[error("the request timed out")]
    Timeout,
    #[error(transparent)]
    Http(#[from] legacy::Error),
    #[error(transparent)]
    Request(#[from] reqwest::Error),
}

impl Error {
    /// Whether there was no connection: nothing was asked.
    pub(crate) fn is_connect(&self) -> bool {
        matches!(self, Self::Http(error) if error.is_connect()) || self.refused_later().is_some()
    }

    /// What has happened. The outer errors only say where.
    #[doc(hidden)]
    pub fn cause(&self) -> String {
        match self {
            Self::Request(error) if error.is_timeout() => Self::Timeout.to_string(),
            error => error.causes().last().map(ToString::to_string).unwrap_or_default(),
        }
    }

    /// Why there is no encrypted link, where that is why there is no answer.
    #[doc(hidden)]
    pub fn refusal(&self) -> Option<Refusal> {
        let refusal = self.causes().find_map(|cause| cause.downcast_ref());
        refusal.cloned().or_else(|| self.refused_later())
    }

    /// The other side looks at this one's certificate when the connection already stands here, and its word comes
    /// in place of an answer. It has read no question then.
    fn refused_later(&self) -> Option<Refusal> {
        self.causes()
            .filter_map(|cause| Refusal::of("the node", cause.downcast_ref::<io::Error>()?))
            .find(|refusal| matches!(refusal, Refusal::Refused { .. }))
    }

    fn causes(&self) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
        let first: &(dyn std::error::Error + 'static) = self;
        std::iter::successors(Some(first), |cause| cause.source())
    }
}

/// Makes requests, and sends none.
#[doc(hidden)]
pub fn requests() -> &'static reqwest::Client {
    static REQUESTS: OnceLock<reqwest::Client> = OnceLock::new();
    REQUESTS.get_or_init(reqwest::Client::new)
}

/// A client. Clones share its connections.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Client {
    pool: legacy::Client<Connector, reqwest::Body>,
}

impl Client {
    pub fn new(tls: Tls, options: Options) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Hosts(options.hosts));
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(options.connect));
        tcp.set_keepalive(Some(options.alive));
        tcp.set_keepalive_interval(Some(LOOKS_EVERY));
        tcp.set_keepalive_retries(Some(LOOKS));
        crate::platform::set_connector_user_timeout(&mut tcp, UNHEARD_MAX);
        let pool = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(options.idle)
            .pool_max_idle_per_host(options.idle_max)
            .build(Connector { tcp, tls, within: options.connect, logs: options.logs });
        Self { pool }
    }

    /// Sends a question and returns once the head of the answer is there. The question's own time limit holds
    /// to the end of the answer.
    pub async fn send(&self, request: RequestBuilder) -> Result<Response, Error> {
        self.execute(request.build()?).await
    }

    /// As [`Client::send`].
    pub(crate) fn execute(
        &self,
        request: reqwest::Request,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let until = request.timeout().map(|within| Instant::now() + *within);
            let answer = self.pool.request(Request::try_from(request)?);
            let answer = match until {
                Some(until) => timeout_at(until, answer).await.map_err(|_| Error::Timeout)??,
                None => answer.await?,
            };
            let answer = answer.map(|body| match until {
                Some(until) => {
                    reqwest::Body::wrap(Timed { body, over: Box::pin(sleep_until(until)) })
                }
                None => reqwest::Body::wrap(body),
            });
            Ok(answer.into())
        })
    }
}

/// An answer that has to be whole by then.
struct Timed {
    body: Incoming,
    over: Pin<Box<Sleep>>,
}

impl Body for Timed {
    type Data = bytes::Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        self.over.poll_unpin(context).map(|()| {
            let late = io::Error::new(io::ErrorKind::TimedOut, "the request timed out");
            Some(Err(late.into()))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Looks names up, but for those it was told.
#[derive(Clone, Debug)]
struct Hosts(Arc<[(String, IpAddr)]>);

impl Service<Name> for Hosts {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let known = self.0.iter().find(|(host, _)| host.eq_ignore_ascii_case(name.as_str()));
        if let Some((_, ip)) = known {
            // The port is the one that the address names.
            let found = vec![SocketAddr::new(*ip, 0)];
            return std::future::ready(Ok(found.into_iter())).boxed();
        }
        async move {
            let found: Vec<SocketAddr> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            Ok(found.into_iter())
        }
        .boxed()
    }
}

/// Makes connections.
#[derive(Clone, Debug)]
struct Connector {
    tcp: HttpConnector<Hosts>,
    tls: Tls,
    within: Duration,
    logs: bool,
}

type Failed = Box<dyn std::error::Error + Send + Sync>;

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = Failed;
    type Future = BoxFuture<'static, Result<Self::Response, Failed>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failed>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (mut connector, within) = (self.clone(), self.within);
        let connect = async move { connector.connect(uri).await.map(TokioIo::new) };
        async move {
            let late =
                |_| io::Error::new(io::ErrorKind::TimedOut, "the connection attempt timed out");
            timeout(within, connect).await.map_err(late)?
        }
        .boxed()
    }
}

impl Connector {
    async fn connect(&mut self, uri: Uri) -> Result<Stream, Failed> {
        let stream = self.tcp.call(uri.clone()).await?.into_inner();
        let Some(ends) = self.tls.ends() else { return Ok(Stream::Plain(stream)) };
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        let name = match ends.dialled {
            Some(name) => name,
            None => name_of(uri.host().unwrap_or_default())?,
        };
        let connector = tokio_rustls::TlsConnector::from(ends.client);
        let refusal = match connector.connect(name, stream).await {
            Ok(stream) => {
                if self.tls.is_well(&address) {
                    info!(%address, "connections to this node now use TLS");
                }
                return Ok(Stream::Encrypted(Box::new(stream.into())));
            }
            Err(error) => Refusal::of(&address, &error).ok_or(error)?,
        };
        if self.tls.mode() == Mode::Prefer && matches!(refusal, Refusal::Plain { .. }) {
            return self.connect_plain(uri, &address).await.map(Stream::Plain);
        }
        if self.logs && self.tls.is_news(&address, &refusal.to_string()) {
            warn!("{refusal}");
        }
        Err(refusal.into())
    }

    /// Again, to a side that has answered in plain HTTP.
    async fn connect_plain(&mut self, uri: Uri, address: &str) -> Result<TcpStream, Failed> {
        std::future::poll_fn(|context| self.tcp.poll_ready(context)).await?;
        let stream = self.tcp.call(uri).await?.into_inner();
        if self.tls.is_news(address, "plain") {
            warn!(
                %address,
                "the node does not support TLS; all traffic to it, including the cluster secret, \
                 is sent in plaintext"
            );
        }
        Ok(stream)
    }
}
