//! Owner-only directories (0700) and files (0600), whatever the umask.
//!
//! A node's files hold users' messages in plaintext. The umask belongs to the whole process, including a bot's own
//! code, so it is left alone: each file is created with its mode, and corrected if the umask removed too much.
//! Files that sled or an earlier version created are corrected by `restrict_tree`.
//!
//! A file system without modes (exFAT, some shared folders) is still usable. [`restrict_data_dir`] warns about it.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// Marks a directory that several users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The entries of a data directory, without a number or `.tmp` at the end. Any other entry is the operator's.
const DATA_NAMES: &[&str] = &[
    "aside-",
    "ballast",
    "blobs",
    "boot",
    "console-links",
    "copied",
    "former",
    "identity",
    "incoming",
    "lock",
    "log",
    "log.marker",
    "log.tail",
    "origin",
    "output.log",
    "output.log.",
    "peer-boots",
    "pid",
    "process",
    "quarantine",
    "secret",
    "snapshots",
    "state",
    "state-damaged-",
    "state.anew",
    "state.old",
    "up.lock",
];

/// Opens a file with `options`, and makes it accessible to its owner only.
pub fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.mode(FILE_MODE).open(path)?;
    let found = file.metadata()?;
    // A device or a pipe keeps its mode.
    if found.is_file() && mode(&found) != FILE_MODE {
        // See the module's note on file systems without modes.
        let _ = file.set_permissions(Permissions::from_mode(FILE_MODE));
    }
    Ok(file)
}

/// Creates or truncates a file, like [`File::create`].
pub fn create(path: &Path) -> io::Result<File> {
    open(File::options().write(true).create(true).truncate(true), path)
}

/// Writes a whole file, like [`fs::write`].
pub fn write(path: &Path, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(bytes.as_ref())
}

/// Creates a directory, like [`fs::create_dir`].
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIR_MODE).create(path)?;
    // See the module's note on file systems without modes.
    let _ = fs::set_permissions(path, Permissions::from_mode(DIR_MODE));
    Ok(())
}

/// Creates a directory and its missing parents, like [`fs::create_dir_all`]. Existing directories keep their modes.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    for dir in missing.into_iter().rev() {
        // Another process may have created it meanwhile.
        create_dir(dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Restricts a data directory and the node's files in it, and warns if that fails.
pub fn restrict_data_dir(root: &Path) {
    if let Err(error) = restrict_known(root) {
        warn!(
            "cannot restrict the data directory {} to its owner: {error}; other users may be able to \
             read messages, so use a dedicated directory that this user owns",
            root.display()
        );
    }
}

fn restrict_known(root: &Path) -> io::Result<()> {
    let found = fs::metadata(root)?;
    let mut result = if mode(&found) & !DIR_MODE == 0 {
        Ok(())
    } else if found.permissions().mode() & STICKY == 0 {
        // A directory that the operator made read-only stays so.
        fs::set_permissions(root, Permissions::from_mode(mode(&found) & DIR_MODE))
    } else {
        Err(io::Error::other("it is shared with other users"))
    };
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name();
        let stem = name
            .to_str()
            .map(|name| name.trim_end_matches(".tmp").trim_end_matches(char::is_numeric));
        if stem.is_some_and(|stem| DATA_NAMES.contains(&stem)) {
            result = result.and(restrict_tree(&entry.path()));
        }
    }
    result
}

/// Restricts a file, or a directory and everything in it. Does not follow symbolic links. Continues after an error
/// and returns the first one.
pub(crate) fn restrict_tree(path: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let mut result = restrict(path, &found);
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            result = result.and(restrict_tree(&entry?.path()));
        }
    }
    result
}

fn restrict(path: &Path, found: &Metadata) -> io::Result<()> {
    let wanted = if found.is_dir() { DIR_MODE } else { FILE_MODE };
    if mode(found) == wanted || !(found.is_dir() || found.is_file()) {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(wanted))
}

fn mode(found: &Metadata) -> u32 {
    found.permissions().mode() & 0o777
}
