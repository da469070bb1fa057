//! Reads a list that a node returns in pages.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::Client;
use super::failure::Failure;

const PAGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

pub(super) struct Pages<'a> {
    client: &'a Client,
    path: String,
    field: &'static str,
    /// The parameter that selects the next page, or `None` after the last page.
    position: Option<String>,
}

impl<'a> Pages<'a> {
    /// Prepares to read the list in `field` of the responses from `path`.
    pub(super) fn new(client: &'a Client, path: &str, field: &'static str) -> Self {
        Self { client, path: format!("{path}?"), field, position: Some(String::new()) }
    }

    /// Adds a query parameter if it has a value.
    pub(super) fn with(mut self, name: &str, value: Option<impl ToString>) -> Self {
        self.path.extend(value.map(|value| parameter(name, &value.to_string())));
        self
    }

    /// Returns the next page, which may be empty.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<Vec<T>>, Failure> {
        let Some(position) = self.position.take() else { return Ok(None) };
        let page = self.client.get_within(&format!("{}{position}", self.path), PAGE_TIMEOUT).await;
        let mut page = page.map_err(|failure| match failure {
            Failure::Refused(why) if why.contains(" returned 404") => Failure::Refused(format!(
                "{why}; this command needs a node that runs a newer version of Botmesh"
            )),
            failure => failure,
        })?;
        self.position = page["next"].as_str().map(|after| parameter("after", after));
        parse(page[self.field].take()).map(Some)
    }

    pub(super) async fn all<T: DeserializeOwned>(mut self) -> Result<Vec<T>, Failure> {
        let mut all = Vec::new();
        while let Some(page) = self.next::<T>().await? {
            all.extend(page);
        }
        Ok(all)
    }
}

fn parameter(name: &str, value: &str) -> String {
    format!("{name}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC))
}

pub(super) fn parse<T: DeserializeOwned>(response: Value) -> Result<T, Failure> {
    serde_json::from_value(response)
        .map_err(|error| Failure::Other(format!("unexpected response: {error}")))
}
