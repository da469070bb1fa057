//! Builds a provider again when one of its files changes (guarantee PL8).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::config::{Error, ProviderTable};
use crate::provider::Provider;
use crate::provider::replaceable::Replaceable;

type Built = Result<Arc<dyn Provider>, Error>;

const CHECK_EVERY: Duration = Duration::from_millis(500);

fn read(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    files.iter().map(|file| std::fs::read(file).ok()).collect()
}

/// Builds a provider, and watches its files until the provider is dropped.
pub(super) fn watched(table: ProviderTable, build: fn(ProviderTable) -> Built) -> Built {
    let files = table.files();
    // A pipe can be read only once.
    if files.is_empty() || !files.iter().all(|file| file.is_file()) {
        return build(table);
    }
    let mut loaded = read(&files);
    let provider = Arc::new(Replaceable::new(build(table.clone())?));
    let (weak, source) = (Arc::downgrade(&provider), table.clone());
    let watch = move || {
        let (id, mut previous) = (&source.id, loaded.clone());
        loop {
            std::thread::sleep(CHECK_EVERY);
            let Some(provider) = weak.upgrade() else { return };
            let found = read(&files);
            // Two equal reads skip a file that is still being written.
            if found == previous && found != loaded {
                loaded.clone_from(&found);
                match build(source.clone()) {
                    Ok(new) => {
                        provider.replace(new);
                        tracing::info!(provider = %id, "reloaded the provider's files");
                    }
                    Err(error) => tracing::error!(
                        provider = %id,
                        "cannot reload the provider's files; still using the previous values: {error}"
                    ),
                }
            }
            previous = found;
        }
    };
    let thread = std::thread::Builder::new().name("botmesh-tokens".to_owned()).spawn(watch);
    thread.map_err(|error| table.fault(format!("cannot watch its files: {error}")))?;
    Ok(provider)
}
