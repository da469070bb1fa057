//! Assembles the chat page from its files, and the content security policy that allows only that script and style.

use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest, Sha256};

use super::origins::Origin;
use crate::provider::ChatAccess;
use crate::provider::webchat::ChatPage;

const HTML: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str =
    concat!(include_str!("view.js"), include_str!("connection.js"), include_str!("composer.js"));
/// The script that other sites load to show the page.
pub(super) const EMBED: &str = include_str!("embed.js");

const DEFAULT_TITLE: &str = "Chat with the bot";

pub(super) fn html(page: &ChatPage, access: ChatAccess) -> String {
    let title = page.title.as_deref().unwrap_or(DEFAULT_TITLE);
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    // The title is inserted last, so that it cannot name another placeholder.
    let parts = [("{access}", &*access.to_string()), ("{style}", STYLE), ("{script}", SCRIPT)]
        .into_iter()
        .fold(HTML.to_owned(), |html, (name, part)| html.replacen(name, part, 1));
    parts.replace("{page title}", &title)
}

pub(super) fn policy(page: &ChatPage, nodes: &[Origin]) -> String {
    static HASHES: LazyLock<[String; 2]> =
        LazyLock::new(|| [SCRIPT, STYLE].map(|text| BASE64_STANDARD.encode(Sha256::digest(text))));
    let [script, style] = &*HASHES;
    let spaced = |urls: Vec<String>| urls.iter().flat_map(|url| [" ", url]).collect::<String>();
    let others = spaced(nodes.iter().flat_map(Origin::spellings).collect());
    let ancestors = page.embedders.clone().map(spaced);
    let ancestors = ancestors.map(|sites| format!("; frame-ancestors 'self'{sites}"));
    // Only attachments that the bot sends can be remote. Rendered Markdown has no images.
    format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; \
         img-src 'self' data: https: http:; media-src 'self' https: http:; connect-src 'self'{others}; \
         base-uri 'none'; form-action 'none'{}",
        ancestors.unwrap_or_default()
    )
}
