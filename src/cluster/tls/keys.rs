//! What a process proves itself with, and what both ends of a link are made of.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};
use serde::{Deserialize, Serialize};

use super::authority::{Authority, Certified, MEMBER, Seed};
use super::error::{Error, when};

/// The PEM files for using a custom certificate authority (CA).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// This node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The trusted CA certificates.
    pub authorities: PathBuf,
}

/// What a process proves itself with. The supervisor is told it, too, so it can be written down.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum Keys {
    /// The group's secrets, stretched; the first is the one that is used. And the hosts by which this
    /// process is reached.
    Group { seeds: Vec<Seed>, hosts: Vec<String> },
    /// The texts of [`Files`].
    Own { certificate: String, key: String, authorities: String },
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Group { .. } => "Group(…)",
            Self::Own { .. } => "Own(…)",
        })
    }
}

/// Both ends of a link, ready to be used.
#[derive(Clone, Debug)]
pub(super) struct Ends {
    pub(super) client: Arc<ClientConfig>,
    /// The name that is dialled instead of the other side's address.
    pub(super) dialled: Option<ServerName<'static>>,
    pub(super) server: Arc<ServerConfig>,
}

impl Keys {
    /// Reads the files and sees whether a peer would believe them that reaches this process by one of these hosts.
    pub(crate) fn read(files: &Files, hosts: &[&str]) -> Result<Self, Error> {
        let text = |path: &Path| {
            std::fs::read_to_string(path)
                .map_err(|error| Error::Read { path: path.to_owned(), why: error.to_string() })
        };
        let keys = Self::Own {
            certificate: text(&files.certificate)?,
            key: text(&files.key)?,
            authorities: text(&files.authorities)?,
        };
        keys.ends_of(files, hosts)?;
        Ok(keys)
    }

    pub(super) fn ends(&self) -> Result<Ends, Error> {
        let file = |name: &str| PathBuf::from(name);
        // The texts were checked under their files' names.
        let files = Files {
            certificate: file("tls_cert"),
            key: file("tls_key"),
            authorities: file("tls_ca"),
        };
        self.ends_of(&files, &[])
    }

    fn ends_of(&self, files: &Files, reached: &[&str]) -> Result<Ends, Error> {
        match self {
            Self::Group { seeds, hosts } => {
                let authorities =
                    seeds.iter().map(Authority::new).collect::<Result<Vec<_>, _>>()?;
                let roots = roots(authorities.iter().map(Authority::certificate))?;
                let mut own = Vec::new();
                for authority in &authorities {
                    let Certified { certificate, key } = authority.certify(hosts)?;
                    own.push((authority.dialled(), certified(vec![certificate], key)?));
                }
                let first = own.first().cloned();
                let first =
                    first.ok_or(Error::Defect { why: "no cluster secret was given".to_owned() })?;
                let dialled = ServerName::try_from(first.0).map_err(defect)?;
                ends(roots, first.1, own.into_iter().collect(), Some(dialled))
            }
            Self::Own { certificate, key, authorities } => {
                let chain = certificates(certificate, &files.certificate)?;
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
                    Error::NotPem { path: files.key.clone(), expected: "private key" }
                })?;
                let authorities = certificates(authorities, &files.authorities)?;
                let roots = roots(authorities.into_iter()).map_err(|_| Error::NotPem {
                    path: files.authorities.clone(),
                    expected: "certificate",
                })?;
                check(&roots, &chain, reached, &files.certificate)?;
                let own = certified(chain, key);
                let own = own.map_err(|_| Error::Key { path: files.key.clone() })?;
                ends(roots, own, HashMap::new(), None)
            }
        }
    }
}

fn certificates(text: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(Error::NotPem { path: path.to_owned(), expected: "certificate" }),
    }
}

fn roots(
    certificates: impl Iterator<Item = CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}

/// The name that is looked for in a certificate of an authority of one's own.
pub(super) fn name_of(host: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    let host = host.trim_matches(['[', ']']).to_owned();
    // What is no name in a certificate may still be one in a hosts file.
    ServerName::try_from(host).or_else(|_| ServerName::try_from(MEMBER))
}

/// A name as rustls tells it, `DnsName("a.example")`, as people write it.
fn bare(name: &str) -> &str {
    name.split_once('(').map_or(name, |(_, inner)| inner.trim_matches([')', '"']))
}

/// Whether others would believe a certificate now, as a client's and as that of a node which they reach by these
/// hosts.
fn check(
    roots: &Arc<RootCertStore>,
    chain: &[CertificateDer<'static>],
    hosts: &[&str],
    path: &Path,
) -> Result<(), Error> {
    let refused = |why: String| Error::Certificate { path: path.to_owned(), why };
    let Some((own, between)) = chain.split_first() else {
        return Err(refused("the file is empty".to_owned()));
    };
    let now = UnixTime::now();
    let as_client = client_verifier(roots)?.verify_client_cert(own, between, now).map(drop);
    let server = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider());
    let server = server.build().map_err(defect)?;
    let as_server = |host: &str| {
        let name = name_of(host).map_err(|_| rustls::Error::UnsupportedNameType)?;
        server.verify_server_cert(own, between, &name, &[], now).map(drop)
    };
    // The name is looked at last.
    let for_servers = match as_server(MEMBER) {
        Err(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => Ok(()),
        other => other,
    };
    let by_hosts = || hosts.iter().try_for_each(|host| as_server(host));
    as_client.and(for_servers).and_then(|()| by_hosts()).map_err(|error| {
        refused(match &error {
            rustls::Error::InvalidCertificate(why) => match (why, when(why)) {
                (_, Some(when)) => format!("it {when}; renew it, and check this machine's clock"),
                (CertificateError::UnknownIssuer | CertificateError::BadSignature, _) => {
                    "it is not signed by any certificate in `tls_ca`".to_owned()
                }
                (CertificateError::InvalidPurposeContext { .. }, _) => {
                    "its extended key usage must allow both client and server authentication"
                        .to_owned()
                }
                (CertificateError::NotValidForNameContext { presented, .. }, _) => {
                    let names: Vec<&str> = presented.iter().map(|name| bare(name)).collect();
                    let (names, hosts) = (names.join(", "), hosts.join(", "));
                    format!("it is valid for {names}, but other nodes reach this node as {hosts}")
                }
                _ => error.to_string(),
            },
            _ => error.to_string(),
        })
    })
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn defect(error: impl fmt::Display) -> Error {
    Error::Defect { why: error.to_string() }
}

fn client_verifier(roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    // Who shows none may still ask for the process's health.
    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
        .allow_unauthenticated()
        .build()
        .map_err(defect)
}

fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, rustls::Error> {
    CertifiedKey::from_der(chain, key, &provider()).map(Arc::new)
}

/// Shows each caller a certificate of the authority that it asks for by name, and otherwise the one in use.
/// So whoever has only the next secret, or only the one before, is answered by what it can check.
#[derive(Debug)]
struct Shown {
    in_use: Arc<CertifiedKey>,
    by_name: HashMap<String, Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, caller: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = caller.server_name().and_then(|name| self.by_name.get(name));
        Some(asked.unwrap_or(&self.in_use).clone())
    }
}

/// `dialled` is given where the group's own authorities are.
fn ends(
    roots: Arc<RootCertStore>,
    in_use: Arc<CertifiedKey>,
    by_name: HashMap<String, Arc<CertifiedKey>>,
    dialled: Option<ServerName<'static>>,
) -> Result<Ends, Error> {
    let versions = &[&TLS13];
    let server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(client_verifier(&roots)?)
        .with_cert_resolver(Arc::new(Shown { in_use: in_use.clone(), by_name }));
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
    let verifier = verifier.build().map_err(defect)?;
    let client =
        ClientConfig::builder_with_provider(provider()).with_protocol_versions(versions)?;
    let client = match &dialled {
        Some(_) => client.dangerous().with_custom_certificate_verifier(Arc::new(Members(verifier))),
        None => client.with_webpki_verifier(verifier),
    };
    let client = client.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(in_use)));
    Ok(Ends { client: Arc::new(client), dialled, server: Arc::new(server) })
}

/// Asks a certificate of the group's own authority whether it is a member's, wherever that is.
#[derive(Debug)]
struct Members(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for Members {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let member =
            ServerName::try_from(MEMBER).map_err(|_| rustls::Error::UnsupportedNameType)?;
        self.0.verify_server_cert(own, between, &member, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
