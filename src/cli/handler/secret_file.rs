//! Reloads `handler_secret_file` (guarantee OU8).

use std::path::PathBuf;
use std::time::Duration;

use crate::handler::HttpHandler;

const INTERVAL: Duration = Duration::from_secs(1);

/// Applies each change of the file. `source` is its path and the secret that was read at startup.
pub(super) async fn follow(http: &HttpHandler, source: Option<(PathBuf, String)>) {
    let Some((path, secret)) = source else { return };
    let mut seen = Ok(secret);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let read = tokio::fs::read_to_string(&path).await;
        let read = read.map(|text| text.trim().to_owned()).map_err(|error| error.to_string());
        if read == seen {
            continue;
        }
        seen.clone_from(&read);
        let file = path.display();
        match read.and_then(|secret| http.set_secret(&secret).map_err(|error| error.to_string())) {
            Ok(()) => tracing::info!(%file, "reloaded the handler secret"),
            Err(error) => {
                tracing::warn!(%file, %error, "failed to reload the handler secret; using the previous one");
            }
        }
    }
}
