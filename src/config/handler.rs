//! The settings of an HTTP handler. They are not fields of `Settings`, which programs construct by listing its fields.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use reqwest::Url;

use super::{Error, Layers, values};

/// The values of the `handler_*` settings. It does not implement `Debug`, because it holds a secret.
#[derive(Default)]
pub(crate) struct HandlerSettings {
    pub(crate) url: Option<Url>,
    pub(crate) secret: Option<String>,
    /// The file that `secret` was read from.
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) turn_url: Option<Url>,
}

impl HandlerSettings {
    /// Parses the settings and reads the secret's file.
    pub(crate) fn read(layers: &Layers) -> Result<Self, Error> {
        let url = layers.read("handler_url", |text| http_url(text, "http://127.0.0.1:3000"))?;
        let turn_url = layers
            .read("handler_turn_url", |text| http_url(text, "http://n1.internal:8101/turn"))?;
        let (secret, file) = secret(layers)?.unzip();
        if secret.is_none() && url.as_ref().is_some_and(|url| !is_loopback_url(url)) {
            return Err(Error::Missing {
                key: "handler_secret",
                why: "`handler_url` is not on loopback, so requests must be signed; generate a \
                      secret with `echo whsec_$(head -c 32 /dev/urandom | base64)`, and set \
                      BOTMESH_HANDLER_SECRET to it for both the nodes and the handler",
            });
        }
        Ok(Self { url, secret, secret_file: file.flatten(), turn_url })
    }
}

/// Returns whether `host` is `localhost` or a loopback address, with or without brackets.
pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Returns whether the URL's host is on loopback.
pub(crate) fn is_loopback_url(url: &Url) -> bool {
    url.host_str().is_some_and(is_loopback)
}

fn http_url(text: &str, example: &str) -> Result<Url, String> {
    let url = text.parse::<Url>().ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| format!("use an http:// or https:// URL, such as {example}"))?;
    let address = url.host_str().unwrap_or_default().trim_matches(['[', ']']).parse::<IpAddr>();
    if url.port() == Some(0) || address.is_ok_and(|address| address.is_unspecified()) {
        return Err(format!(
            "a wildcard address or port 0 cannot be connected to; use a URL such as {example}"
        ));
    }
    Ok(url)
}

/// Returns the secret from the source with the higher precedence, and its file if it has one.
fn secret(layers: &Layers) -> Result<Option<(String, Option<PathBuf>)>, Error> {
    const INLINE: &str = "handler_secret";
    const FILE: &str = "handler_secret_file";
    let is_inline = match (layers.place(INLINE), layers.place(FILE)) {
        (Some(place), Some(other_place)) if place.rank() == other_place.rank() => {
            return Err(Error::Contradiction { place, key: INLINE, other: FILE, other_place });
        }
        (Some(inline), Some(file)) => inline.rank() > file.rank(),
        (inline, _) => inline.is_some(),
    };
    if !is_inline {
        let read =
            |text: &str| values::path(text).and_then(|path| Ok((secret_in(&path)?, Some(path))));
        return layers.read(FILE, read).map_err(|mut error| {
            if let Error::Impossible { value, .. } = &mut error {
                *value = values::unless_secret(value).to_owned();
            }
            error
        });
    }
    layers.read(INLINE, |text| Ok((text.to_owned(), None))).map_err(|mut error| {
        if let Error::Impossible { value, .. } = &mut error {
            "***".clone_into(value);
        }
        error
    })
}

fn secret_in(path: &Path) -> Result<String, String> {
    match std::fs::read_to_string(path) {
        Ok(text) if text.trim().is_empty() => Err("the file is empty".to_owned()),
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(format!("cannot read the file: {error}")),
    }
}
