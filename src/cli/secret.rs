//! The file that holds the cluster secret (guarantees K5, N1): made once, readable by its owner only.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::config::Settings;
use crate::permissions;
use crate::raft::{Secret, SecretError};

use super::failure::Failure;

/// Where the settings say the secret is.
pub(crate) fn path(settings: &Settings) -> PathBuf {
    settings.secret_file.clone().unwrap_or_else(|| settings.dir.join("secret"))
}

/// Reads the secret.
pub(crate) fn read(path: &Path) -> Result<Secret, Failure> {
    let shown = path.display();
    let secret = Secret::from_file(path).map_err(|error| match error {
        SecretError::Read { source, .. } => Failure::Usage(format!(
            "cannot read the cluster secret {shown}: {source}; copy it from another node, or pass \
             its path with --secret-file"
        )),
        other => Failure::Usage(format!("{shown}: {other}")),
    })?;
    let mode = std::fs::metadata(path).map_or(0, |data| data.permissions().mode());
    if mode & 0o077 != 0 {
        tracing::warn!(
            "the cluster secret {shown} is accessible to other users; run `chmod 600 {shown}`"
        );
    }
    Ok(secret)
}

/// Makes a secret where there is none. Two that start at once get the same one.
pub(crate) fn make(path: &Path) -> Result<(), Failure> {
    match path.exists() {
        true => Ok(()),
        false => write(path, Secret::random().reveal()),
    }
}

/// Returns the failure for a secret that cannot be written.
pub(crate) fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Directory(format!("cannot write the cluster secret {}: {error}", path.display()))
}

/// Writes the file, unless somebody has done so meanwhile.
pub(crate) fn write(path: &Path, secrets: &str) -> Result<(), Failure> {
    let fault = |error: std::io::Error| unwritable(path, &error);
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    permissions::create_dir_all(dir).map_err(fault)?;
    // Complete under another name first: a reader never sees half a secret.
    let draft = path.with_extension(format!("new-{}", std::process::id()));
    let mut file = permissions::create(&draft).map_err(fault)?;
    file.write_all(format!("{secrets}\n").as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(fault)?;
    let written = place(&draft, path, |from, to| std::fs::hard_link(from, to));
    // A move has taken it away.
    let _ = std::fs::remove_file(&draft);
    match written {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(fault(error)),
        Ok(()) => File::open(dir).and_then(|dir| dir.sync_all()).map_err(fault),
    }
}

/// Gives a file its name where nobody has it: the first secret stays. By a link, or, on disks that have none
/// (exFAT, shared folders), by a move.
fn place(
    draft: &Path,
    path: &Path,
    link: impl FnOnce(&Path, &Path) -> std::io::Result<()>,
) -> std::io::Result<()> {
    match link(draft, path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            let flags = rustix::fs::RenameFlags::NOREPLACE;
            Ok(rustix::fs::renameat_with(rustix::fs::CWD, draft, rustix::fs::CWD, path, flags)?)
        }
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_p14_a_disk_without_links_keeps_the_first_secret_too() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b, path) = (dir.path().join("a"), dir.path().join("b"), dir.path().join("secret"));
        std::fs::write(&a, "first").unwrap();
        std::fs::write(&b, "second").unwrap();
        let none = |_: &Path, _: &Path| Err(std::io::Error::from(std::io::ErrorKind::Unsupported));
        place(&a, &path, none).unwrap();
        let again = place(&b, &path, none).unwrap_err();
        assert_eq!(again.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "first");
    }

    #[test]
    fn n1_the_secret_is_made_once_and_for_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/secret");
        assert!(matches!(read(&path), Err(Failure::Usage(text)) if text.contains("--secret-file")));
        make(&path).unwrap();
        let first = read(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        make(&path).unwrap();
        assert_eq!(read(&path).unwrap().reveal(), first.reveal());
        assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
        std::fs::write(&path, "short").unwrap();
        assert!(matches!(read(&path), Err(Failure::Usage(text)) if text.contains("16 to 1024")));
    }
}
