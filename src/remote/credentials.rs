//! Carries a remote bot through a rotation of the cluster secret.
//!
//! The secret changes if the program calls [`Secret::renew`], or if the file it was read from changes. Certificates
//! that are derived from the secret are then derived again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crate::env;
use crate::raft::Secret;
use crate::tls::{Keys, Tls};

/// The same interval at which nodes read their secret file.
const READ_EVERY: Duration = Duration::from_secs(2);

/// Keeps `secret` and `tls` current. `tls` was made when the secret had the values in `derived_from`.
pub(super) async fn follow(secret: Secret, derived_from: Arc<[Arc<str>]>, tls: Tls) -> Infallible {
    tokio::select! {
        never = follow_file(&secret) => never,
        never = follow_secret(&secret, derived_from, &tls) => never,
    }
}

async fn follow_file(secret: &Secret) -> Infallible {
    let Some(source) = secret.source() else { return std::future::pending().await };
    let mut last = Ok(source.lines.clone());
    loop {
        tokio::time::sleep(READ_EVERY).await;
        let path = source.path.clone();
        let Ok(read) = env::off_thread(move || Secret::from_file(&path)).await else { continue };
        let found = read.as_ref().map(Secret::accepted).map_err(ToString::to_string);
        if found == last {
            continue;
        }
        last = found;
        match read {
            Ok(renewed) => {
                secret.renew(&renewed);
                tracing::info!("reloaded the cluster secret");
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to reload the cluster secret; continuing with the previous one"
                )
            }
        }
    }
}

async fn follow_secret(secret: &Secret, mut known: Arc<[Arc<str>]>, tls: &Tls) -> Infallible {
    loop {
        known = secret.changed(&known).await;
        // Certificates of a custom authority do not depend on the secret.
        let keys = tls.keys();
        let Some(Keys::Group { hosts, .. }) = keys.as_deref() else { continue };
        let (mode, secrets, hosts) = (tls.mode(), known.clone(), hosts.clone());
        let derived = env::off_thread(move || {
            let secrets: Vec<&str> = secrets.iter().map(|secret| &**secret).collect();
            let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
            Tls::of_secrets(mode, &secrets, &hosts)
        });
        match derived.await {
            Ok(Ok(renewed)) => tls.renew(&renewed),
            Ok(Err(error)) => {
                tracing::error!(
                    %error,
                    "cannot derive certificates from the new cluster secret; still using the \
                     previous certificates"
                );
            }
            // The runtime is shutting down.
            Err(_) => {}
        }
    }
}
