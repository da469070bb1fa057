//! Where a mail server is, and how it is talked to.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

use lettre::transport::smtp::client::{Certificate, CertificateStore, TlsParameters, TlsVersion};
use tokio::net::TcpStream;

use crate::provider::encrypted;
use crate::provider::encrypted::Io;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// TLS from the first byte.
    Tls,
    /// TLS after a command; nothing is said before it but that.
    StartTls,
    /// None.
    Plain,
}

/// Why there is no token.
pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;
type Token = Pin<Box<dyn Future<Output = Result<String, BoxError>> + Send>>;

/// What shows that somebody is who he says.
#[derive(Clone)]
pub(crate) enum Login {
    Password(Arc<str>),
    /// OAuth2: a token lives about an hour, so each login asks for one.
    Token(Arc<dyn Fn() -> Token + Send + Sync>),
}

/// The connection settings of a mail server, for [`Email::imap`](super::account::Email::imap) or
/// [`Email::smtp`](super::account::Email::smtp). Cheap to clone.
#[derive(Clone)]
pub struct Server {
    pub(crate) host: String,
    port: u16,
    pub(crate) security: Security,
    /// Plain text is spoken to other machines, too.
    insecure: bool,
    pub(crate) login: Option<(String, Login)>,
    /// Certificates that are believed besides those of the public authorities, as DER.
    roots: Vec<Vec<u8>>,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The password is a secret.
        let Self { host, port, security, .. } = self;
        write!(f, "Server({host}:{port}, {security:?})")
    }
}

impl Server {
    /// Connects with implicit TLS, usually on port 993 for IMAP or 465 for SMTP.
    pub fn tls(host: impl Into<String>, port: u16) -> Self {
        Self::new(host.into(), port, Security::Tls)
    }

    /// Connects with mandatory `STARTTLS`, usually on port 143 for IMAP or 587 for SMTP.
    pub fn starttls(host: impl Into<String>, port: u16) -> Self {
        Self::new(host.into(), port, Security::StartTls)
    }

    /// Connects in plaintext. Only a server on this machine is allowed, unless you also call
    /// [`Server::insecure`].
    pub fn plain(host: impl Into<String>, port: u16) -> Self {
        Self::new(host.into(), port, Security::Plain)
    }

    fn new(host: String, port: u16, security: Security) -> Self {
        Self { host, port, security, insecure: false, login: None, roots: Vec::new() }
    }

    /// Sets the username and password.
    #[must_use]
    pub fn login(mut self, user: impl Into<String>, password: impl Into<Arc<str>>) -> Self {
        self.login = Some((user.into(), Login::Password(password.into())));
        self
    }

    /// Logs in with OAuth2 (`XOAUTH2`), as Exchange Online and Gmail require.
    ///
    /// `token` must return a valid access token. It is called for every login, so it should cache
    /// the token until it expires.
    ///
    /// ```no_run
    /// # async fn fresh_token() -> Result<String, std::io::Error> { Ok(String::new()) }
    /// use botmesh::provider::email::Server;
    /// let imap = Server::tls("outlook.office365.com", 993)
    ///     .login_with("shop@example.org", || async { Ok(fresh_token().await?) });
    /// ```
    #[must_use]
    pub fn login_with<F, Fut>(mut self, user: impl Into<String>, token: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, BoxError>> + Send + 'static,
    {
        let token = Arc::new(move || Box::pin(token()) as Token);
        self.login = Some((user.into(), Login::Token(token)));
        self
    }

    /// Allows plaintext connections to other machines. Anyone on the network path can then read the
    /// emails and the password.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }

    /// Trusts an additional CA certificate (DER).
    #[must_use]
    pub fn root_certificate(mut self, der: Vec<u8>) -> Self {
        self.roots.push(der);
        self
    }

    /// The addresses of its name; an error where it is not to be talked to in plain text.
    pub(crate) async fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        let found = tokio::net::lookup_host((self.host.as_str(), self.port)).await?;
        let found: Vec<SocketAddr> = found.collect();
        let local = found.iter().all(|address| address.ip().is_loopback());
        if self.security == Security::Plain && !self.insecure && !local {
            let why = format!(
                "plaintext connections to the remote host {} are not allowed; use TLS or \
                 Server::insecure",
                self.host
            );
            return Err(io::Error::other(why));
        }
        Ok(found)
    }

    /// A connection; with [`Security::Tls`], encrypted.
    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Io>> {
        let stream = TcpStream::connect(self.addresses().await?.as_slice()).await?;
        stream.set_nodelay(true)?;
        match self.security {
            Security::Tls => self.encrypt(Box::new(stream)).await,
            Security::StartTls | Security::Plain => Ok(Box::new(stream)),
        }
    }

    /// The same connection, encrypted.
    pub(crate) async fn encrypt(&self, stream: Box<dyn Io>) -> io::Result<Box<dyn Io>> {
        encrypted::over(stream, &self.host, &self.roots).await
    }

    /// The same for the client that sends.
    pub(crate) fn parameters(&self) -> Result<TlsParameters, lettre::transport::smtp::Error> {
        let mut parameters = TlsParameters::builder(self.host.clone())
            .certificate_store(CertificateStore::WebpkiRoots)
            .set_min_tls_version(TlsVersion::Tlsv12);
        for root in &self.roots {
            parameters = parameters.add_root_certificate(Certificate::from_der(root.clone())?);
        }
        parameters.build_rustls()
    }
}
