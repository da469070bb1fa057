//! Files that other programs send by their addresses: loaded from where the bot's author says.
//!
//! Whoever may post a message chooses the address. So nothing is loaded but what lies below an address that the
//! author allows; and that has to be a public one, unless the author says that it is in the house.

use std::net::IpAddr;

use bytes::Bytes;
use reqwest::Url;

use crate::provider::FileError;
#[cfg(feature = "tls")]
use crate::provider::api_client::ApiClient;
use crate::provider::reach::is_public;

/// An error returned when a URL cannot be used as a source of attachments.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "invalid file source {url:?}: {why}; use an http:// or https:// URL, such as https://host/path"
)]
pub struct FilesFromError {
    /// The invalid URL, with its credentials and query hidden.
    pub url: String,
    /// The validation error.
    pub why: String,
}

/// Where files may be.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources(Vec<Source>);

#[derive(Clone, Debug)]
struct Source {
    /// Ends with a slash.
    below: Url,
    /// Whether it may be on this machine or beside it.
    inside: bool,
}

impl Source {
    fn holds(&self, url: &Url) -> bool {
        let place = |url: &Url| {
            (
                url.scheme().to_owned(),
                url.host_str().map(str::to_owned),
                url.port_or_known_default(),
            )
        };
        place(&self.below) == place(url) && url.path().starts_with(self.below.path())
    }
}

impl Sources {
    /// Allows what lies below this address.
    pub(crate) fn allow(&mut self, url: &str, inside: bool) -> Result<(), FilesFromError> {
        let bad =
            |why: &str| FilesFromError { url: crate::redact::redact(url), why: why.to_owned() };
        let mut below = Url::parse(url).map_err(|error| bad(&error.to_string()))?;
        if !matches!(below.scheme(), "http" | "https") {
            return Err(bad("the scheme is not supported"));
        }
        if !below.username().is_empty() || below.query().is_some() || below.fragment().is_some() {
            return Err(bad("only a host and a path are allowed"));
        }
        if !below.path().ends_with('/') {
            below.set_path(&format!("{}/", below.path()));
        }
        self.0.push(Source { below, inside });
        Ok(())
    }

    /// Loads a file, where it is allowed.
    pub(crate) async fn load(
        &self,
        provider: &str,
        url: &str,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        let Ok(url) = Url::parse(url) else {
            return Err(FileError::Gone {
                why: "the sender did not provide a valid URL".to_owned(),
            });
        };
        let shown = format!("{}://{}", url.scheme(), url.host_str().unwrap_or_default());
        let barred =
            |why: &str| FileError::NotAllowed { address: shown.clone(), why: why.to_owned() };
        let Some(source) = self.0.iter().find(|source| source.holds(&url)) else {
            return Err(barred(&format!("allow it with .files_from(..) on provider {provider}")));
        };
        let literal = url.host_str().map(|host| host.trim_matches(['[', ']']).parse::<IpAddr>());
        if let Some(Ok(address)) = literal
            && !source.inside
            && !is_public(address)
        {
            return Err(barred("the address is not public; allow it with .files_from_private(..)"));
        }
        fetch(source.inside, &url, bytes_max).await
    }
}

#[cfg(feature = "tls")]
async fn fetch(inside: bool, url: &Url, bytes_max: u64) -> Result<Bytes, FileError> {
    // Files are few, and each address is looked up anew.
    let client = if inside { ApiClient::new() } else { ApiClient::to_public() };
    client.load(url.as_str(), &[], bytes_max).await
}

#[cfg(not(feature = "tls"))]
async fn fetch(_inside: bool, _url: &Url, _bytes_max: u64) -> Result<Bytes, FileError> {
    let why = "this program was built without the `tls` feature";
    Err(FileError::Unsupported { provider: "the webhook".to_owned(), why })
}
