//! Why there is no encrypted link, in words that name the way out.

use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Why certificates cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file cannot be read.
    #[error("cannot read {}: {why}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's word.
        why: String,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {why}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's word.
        why: String,
    },
    /// A file holds something else.
    #[error("{} holds no {expected} in PEM form", path.display())]
    NotPem {
        /// The file.
        path: PathBuf,
        /// What was looked for.
        expected: &'static str,
    },
    /// The certificate is not of the authority, has ended, or is not for nodes.
    #[error("the certificate {} cannot be used: {why}", path.display())]
    Certificate {
        /// Its file.
        path: PathBuf,
        /// Why.
        why: String,
    },
    /// The key is another certificate's.
    #[error("the key {} does not belong to the certificate", path.display())]
    Key {
        /// Its file.
        path: PathBuf,
    },
    /// What cannot be.
    #[error("no certificate could be made: {why}; this is a defect")]
    Defect {
        /// Why.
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
pub(crate) enum Refusal {
    #[error(
        "{address} speaks no TLS, and here it is required; upgrade that node and start it without \
         `tls = off`, or say `tls = prefer` here"
    )]
    Plain { address: String },
    #[error(
        "{address} has a certificate of another authority: it was started with another cluster \
         secret (or `tls_ca`); give both the same"
    )]
    Stranger { address: String },
    #[error("the certificate of {address} {when}; renew it, and look at both clocks")]
    Ended { address: String, when: &'static str },
    #[error(
        "the certificate of {address} is for other names ({names}); dial it by one of these, or \
         put this one into the certificate"
    )]
    Name { address: String, names: String },
    #[error(
        "{address} refuses this side's certificate ({why}); give both the same cluster secret (or \
         `tls_ca`)"
    )]
    Refused { address: String, why: String },
    #[error("no TLS with {address}: {why}")]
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
