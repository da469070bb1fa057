//! The keys of a process: made at its start, and again whenever an operator changes their files
//! (guarantee K5).

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::failure::Failure;
use super::node_args::CallArgs;
use super::secret;
use crate::config::Settings;
use crate::env;
use crate::raft::Secret;
use crate::tls::{Error, Mode, Tls, write_certificates};

/// How often the files are read again.
const LOOK: Duration = Duration::from_secs(2);

/// How this process encrypts what it says to nodes of its group.
pub(crate) fn of(settings: &Settings, secret: &Secret) -> Result<Tls, Failure> {
    make(settings, secret).map_err(|error| match error {
        Error::Defect { .. } => Failure::Other(error.to_string()),
        _ => Failure::Usage(error.to_string()),
    })
}

fn make(settings: &Settings, secret: &Secret) -> Result<Tls, Error> {
    match &settings.tls_files {
        // An operator's needs no name.
        Some(files) => {
            let hosts: Vec<&str> =
                settings.advertise.iter().map(|reached| &*reached.host).collect();
            Tls::of_files(settings.tls, files, &hosts)
        }
        None => {
            let accepted = secret.accepted();
            let accepted: Vec<&str> = accepted.iter().map(|secret| &**secret).collect();
            let reached = settings.advertise.as_ref().unwrap_or(&settings.cluster);
            Tls::of_secrets(settings.tls, &accepted, &[&reached.host])
        }
    }
}

/// What the files of the secret and of the certificates hold. Compared as it is: what was changed and changed back
/// is no news.
pub(crate) type Held = Vec<Option<Vec<u8>>>;

pub(crate) fn read(settings: &Settings) -> Held {
    let secret = secret::path(settings);
    let files = settings.tls_files.iter().filter(|_| settings.tls != Mode::Off);
    let files = files.flat_map(|files| [&files.certificate, &files.key, &files.authorities]);
    let paths: Vec<&PathBuf> = std::iter::once(&secret).chain(files).collect();
    paths.into_iter().map(|path| std::fs::read(path).ok()).collect()
}

/// Takes the files over whenever they change from what was `held` before they were used. What cannot be used is
/// told once, and changes nothing.
pub(crate) async fn follow(settings: Settings, mut held: Held, secret: Secret, tls: Tls) {
    loop {
        tokio::time::sleep(LOOK).await;
        let (own, before) = (settings.clone(), held.clone());
        let looked = env::off_thread(move || {
            let found = read(&own);
            if found == before {
                return None;
            }
            let made = secret::read(&secret::path(&own))
                .and_then(|secret| of(&own, &secret).map(|tls| (secret, tls)));
            Some((found, made))
        });
        let Ok(Some((found, made))) = looked.await else { continue };
        held = found;
        match made {
            Ok((new_secret, new_tls)) => {
                let accepted = new_secret.accepted().len();
                // First what is accepted, then what is shown.
                secret.renew(&new_secret);
                tls.renew(&new_tls);
                tracing::info!(accepted, "reloaded the cluster secret and certificates");
            }
            Err(error) => {
                tracing::error!(
                    "cannot reload the cluster secret and certificates; still using the previous ones: {error}"
                );
            }
        }
    }
}

/// `certificates`.
#[derive(Debug, Args)]
pub(crate) struct CertificatesArgs {
    /// Directory in which to write ca.pem, cert.pem and key.pem
    #[arg(value_name = "TO")]
    to: PathBuf,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// Writes certificates of the group for programs that are no nodes.
pub(crate) fn certificates(
    settings: &Settings,
    args: &CertificatesArgs,
) -> Result<String, Failure> {
    if settings.tls_files.is_some() {
        return Err(Failure::Usage(
            "this cluster uses your own CA (tls_ca); issue the client certificate with that CA"
                .to_owned(),
        ));
    }
    let secret = secret::read(&secret::path(settings))?;
    let accepted = secret.accepted();
    let accepted: Vec<&str> = accepted.iter().map(|secret| &**secret).collect();
    write_certificates(&accepted, &args.to).map_err(|error| match error {
        Error::Write { .. } => Failure::Directory(error.to_string()),
        _ => Failure::Other(error.to_string()),
    })?;
    let to = args.to.display();
    Ok(format!(
        "wrote ca.pem, cert.pem and key.pem to {to}\n\
         curl --cacert {to}/ca.pem --cert {to}/cert.pem --key {to}/key.pem https://{}/readyz",
        settings.cluster.dialled_here()
    ))
}
