//! Why there is no encrypted link, in words that name the way out.

use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// An error returned when certificates cannot be loaded, validated or created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file cannot be read.
    #[error("cannot read {}: {why}", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error message.
        why: String,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {why}", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error message.
        why: String,
    },
    /// A file does not contain the expected PEM data.
    #[error("{} does not contain a PEM-encoded {expected}", path.display())]
    NotPem {
        /// The path of the file.
        path: PathBuf,
        /// The kind of data that was expected.
        expected: &'static str,
    },
    /// The certificate is untrusted, has expired or is not valid for a node.
    #[error("the certificate {} cannot be used: {why}", path.display())]
    Certificate {
        /// The path of the certificate file.
        path: PathBuf,
        /// The reason that the certificate was rejected.
        why: String,
    },
    /// The private key does not match the certificate.
    #[error("the private key {} does not match the certificate", path.display())]
    Key {
        /// The path of the key file.
        path: PathBuf,
    },
    /// Generating a certificate failed unexpectedly. This is a bug.
    #[error("failed to generate a certificate: {why}; this is a bug in Botmesh")]
    Defect {
        /// The cause of the failure.
        why: String,
    },
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self::Defect { why: error.to_string() }
    }
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        Self::Defect { why: error.to_string() }
    }
}

/// Why another side is not spoken to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[doc(hidden)]
pub enum Refusal {
    #[error(
        "{address} does not support TLS, which is required here; upgrade that node and start it \
         without `tls = off`, or set `tls = prefer` here"
    )]
    Plain { address: String },
    #[error(
        "{address} has a certificate from an untrusted CA; use the same cluster secret (or \
         `tls_ca`) on both sides"
    )]
    Stranger { address: String },
    #[error("the certificate of {address} {when}; renew it, and check the clocks on both machines")]
    Ended { address: String, when: &'static str },
    #[error(
        "the certificate of {address} is valid only for other names ({names}); connect using one \
         of those names, or add this address to the certificate"
    )]
    Name { address: String, names: String },
    #[error(
        "{address} rejected our certificate ({why}); use the same cluster secret (or `tls_ca`) on \
         both sides"
    )]
    Refused { address: String, why: String },
    #[error("TLS handshake with {address} failed: {why}")]
    Other { address: String, why: String },
}

impl Refusal {
    /// What a failed handshake means; `None` where it was the connection that failed.
    pub(super) fn of(address: &str, error: &std::io::Error) -> Option<Self> {
        let tls = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        let address = address.to_owned();
        Some(match tls {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                Self::Plain { address }
            }
            rustls::Error::InvalidCertificate(certificate) => match certificate {
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    Self::Stranger { address }
                }
                CertificateError::NotValidForNameContext { presented, .. } => {
                    Self::Name { address, names: presented.join(", ") }
                }
                other => match when(other) {
                    Some(when) => Self::Ended { address, when },
                    None => Self::Other { address, why: tls.to_string() },
                },
            },
            rustls::Error::AlertReceived(alert) if is_of_certificates(*alert) => {
                Self::Refused { address, why: format!("{alert:?}") }
            }
            other => Self::Other { address, why: other.to_string() },
        })
    }
}

/// Whether a certificate is not of this time.
pub(super) fn when(error: &CertificateError) -> Option<&'static str> {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => Some("has expired"),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            Some("is not valid yet")
        }
        _ => None,
    }
}

fn is_of_certificates(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRequired
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::DecryptError
    )
}
