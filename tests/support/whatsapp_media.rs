//! A fake of WhatsApp's media host, and the recipient's side of a download.
//!
//! The host checks an upload's token, headers and digest. [`MediaHost::download`] derives the keys and verifies the file
//! by the published scheme, and takes only the AES primitive from the client library.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hmac::{Hmac, Mac};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use whatsapp_rust::wacore::download::Downloadable;
use whatsapp_rust::wacore::libsignal::crypto::aes_256_cbc_decrypt_into;
use whatsapp_rust::wacore_binary::Node;
use whatsapp_rust::wacore_binary::builder::NodeBuilder;
use whatsapp_rust::waproto::whatsapp as wa;

/// The start of every upload token.
pub const TOKEN: &str = "upload-secret-";

#[derive(Default)]
struct Files {
    /// The ciphertext of each file, by its path.
    stored: HashMap<String, Bytes>,
    /// The number of the valid token.
    token: usize,
    failures: VecDeque<u16>,
    attempts: usize,
}

struct Shared {
    address: String,
    files: Mutex<Files>,
    is_held: watch::Sender<bool>,
}

/// The media host. It stops when it is dropped.
pub struct MediaHost {
    pub url: String,
    shared: Arc<Shared>,
    serving: JoinHandle<()>,
}

impl Drop for MediaHost {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl MediaHost {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let url = format!("http://{address}");
        let is_held = watch::Sender::new(false);
        let shared = Arc::new(Shared { address, files: Mutex::default(), is_held });
        let routes = axum::Router::new()
            .route("/mms/{kind}/{digest}", axum::routing::post(upload))
            .layer(DefaultBodyLimit::disable())
            .with_state(shared.clone());
        let serving = tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        Self { url, shared, serving }
    }

    /// Returns the response to a `media_conn` query: a token, and this host as both primary and fallback.
    pub(super) fn route(&self) -> Node {
        let hosts = ["primary", "fallback"].map(|role| {
            NodeBuilder::new("host")
                .attr("hostname", &self.shared.address)
                .attr("type", role)
                .build()
        });
        let token = format!("{TOKEN}{}", self.shared.files.lock().token);
        NodeBuilder::new("media_conn")
            .attr("auth", token)
            .attr("ttl", "300")
            .children(hosts)
            .build()
    }

    /// Responds to the next uploads with these statuses, and with a page that quotes the token.
    pub fn fail_next(&self, statuses: &[u16]) {
        self.shared.files.lock().failures.extend(statuses);
    }

    /// Invalidates the tokens that were issued so far.
    pub fn expire_tokens(&self) {
        self.shared.files.lock().token += 1;
    }

    /// Delays the responses to uploads while `is_held` is set.
    pub fn hold(&self, is_held: bool) {
        self.shared.is_held.send_replace(is_held);
    }

    /// Returns the number of uploads that were attempted.
    pub fn attempts(&self) -> usize {
        self.shared.files.lock().attempts
    }

    /// Returns the file that `message` refers to. Panics if a phone would reject it.
    pub fn download(&self, message: &wa::Message) -> Vec<u8> {
        let (file, kind, label): (&dyn Downloadable, _, _) =
            if let Some(image) = message.image_message.as_option() {
                (image, "image", "Image")
            } else if let Some(sticker) = message.sticker_message.as_option() {
                (sticker, "image", "Image")
            } else if let Some(video) = message.video_message.as_option() {
                (video, "video", "Video")
            } else if let Some(audio) = message.audio_message.as_option() {
                (audio, "audio", "Audio")
            } else {
                (message.document_message.as_option().expect("a file"), "document", "Document")
            };
        let path = file.direct_path().unwrap();
        assert!(path.starts_with(&format!("/v/{kind}/")), "{path} is not of kind {kind}");
        let stored = self.shared.files.lock().stored[path].clone();
        assert_eq!(file.file_enc_sha256().unwrap(), &Sha256::digest(&stored)[..]);
        let keys = expand(file.media_key().unwrap(), &format!("WhatsApp {label} Keys"));
        let (iv, cipher_key, mac_key) = (&keys[..16], &keys[16..48], &keys[48..80]);
        let (ciphertext, mac) = stored.split_at(stored.len() - 10);
        assert_eq!(mac, &hmac(mac_key, &[iv, ciphertext])[..10]);
        let mut plain = Vec::new();
        aes_256_cbc_decrypt_into(ciphertext, cipher_key, iv, &mut plain).unwrap();
        assert_eq!(file.file_sha256().unwrap(), &Sha256::digest(&plain)[..]);
        assert_eq!(file.file_length(), Some(plain.len() as u64));
        plain
    }
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    parts.iter().for_each(|part| mac.update(part));
    mac.finalize().into_bytes().to_vec()
}

/// HKDF with SHA-256 and no salt (RFC 5869).
fn expand(key: &[u8], label: &str) -> Vec<u8> {
    let (extracted, mut block, mut keys) = (hmac(&[0; 32], &[key]), Vec::new(), Vec::new());
    for counter in 1..=3 {
        block = hmac(&extracted, &[&block, label.as_bytes(), &[counter]]);
        keys.extend(&block);
    }
    keys
}

async fn upload(
    State(shared): State<Arc<Shared>>,
    Path((kind, digest)): Path<(String, String)>,
    Query(query): Query<HashMap<String, String>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if query.contains_key("resume") {
        return axum::Json(json!({ "resume": "0" })).into_response();
    }
    shared.files.lock().attempts += 1;
    shared.is_held.subscribe().wait_for(|is_held| !is_held).await.unwrap();
    let mut files = shared.files.lock();
    if let Some(status) = files.failures.pop_front() {
        let page = format!("<html>{}</html>", query["auth"]);
        return (StatusCode::from_u16(status).unwrap(), page).into_response();
    }
    if query["auth"] != format!("{TOKEN}{}", files.token) {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let named = super::whatsapp_people::base64(&digest.replace('-', "+").replace('_', "/"));
    let is_valid = named == Sha256::digest(&body)[..]
        && query["token"] == digest
        && headers.get_all("content-type").iter().eq(["application/octet-stream"])
        && headers.get_all("origin").iter().eq(["https://web.whatsapp.com"]);
    if !is_valid {
        return StatusCode::UNSUPPORTED_MEDIA_TYPE.into_response();
    }
    let path = format!("/v/{kind}/{digest}.enc");
    files.stored.insert(path.clone(), body);
    let url = format!("http://{}{path}", shared.address);
    axum::Json(json!({ "url": url, "direct_path": path })).into_response()
}
