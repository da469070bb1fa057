//! A log file with a bound: at [`BYTES_MAX`] it becomes `FILE.1` and a new one begins, so a node
//! takes at most twice that, however long it runs.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::permissions;

/// The most one file holds.
pub(super) const BYTES_MAX: u64 = 8 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if let Some(parent) = path.parent() {
            permissions::create_dir_all(parent)?;
        }
        let file = permissions::open(OpenOptions::new().create(true).append(true), path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes })
    }

    /// Appends a line. A full disk costs log lines, never the node: errors are passed over. So does a
    /// file that cannot be followed by a new one, which would else grow without end.
    pub(super) fn write(&mut self, line: &[u8]) {
        if self.bytes + line.len() as u64 > BYTES_MAX && self.rotate().is_err() {
            return;
        }
        match self.file.write(line) {
            Ok(written) if written == line.len() => self.bytes += written as u64,
            // A partial line would also corrupt the next one.
            Ok(written) => {
                let start = self.file.metadata().map(|it| it.len().saturating_sub(written as u64));
                let _ = start.and_then(|start| self.file.set_len(start));
            }
            Err(_) => {}
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mut old = self.path.clone().into_os_string();
        old.push(".1");
        match std::fs::rename(&self.path, old) {
            // Renamed before, when the new file could not be opened; or taken away by somebody.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        self.file = permissions::open(OpenOptions::new().create(true).append(true), &self.path)?;
        self.bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_does_not_fit_on_the_disk_is_dropped_whole() {
        if let Some(path) = std::env::var_os("LIMITED_LOG") {
            let mut log = LogFile::open(Path::new(&path)).unwrap();
            for line in [b"first\n".as_slice(), &[b'x'; 2_000], b"last\n"] {
                log.write(line);
            }
            return;
        }
        // The limit on file sizes applies to a whole process, so the test runs itself again.
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("output.log");
        let mut limited = std::process::Command::new("sh");
        limited.args([
            "-c",
            r#"trap '' XFSZ; ulimit -f 1; exec "$0" log::tests::a_line_that_does_not_fit"#,
        ]);
        limited.arg(std::env::current_exe().unwrap()).env("LIMITED_LOG", &path);
        assert!(limited.output().unwrap().status.success());
        assert_eq!(std::fs::read_to_string(path).unwrap(), "first\nlast\n");
    }

    #[test]
    fn report_p13_a_log_that_cannot_be_followed_by_a_new_one_stays_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("output.log");
        let old = dir.path().join("output.log.1");
        let mut log = LogFile::open(&path).unwrap();
        let line = vec![b'x'; BYTES_MAX as usize / 4];
        (0..4).for_each(|_| log.write(&line));
        // As after a rename whose new file could not be opened, for want of descriptors.
        std::fs::rename(&path, &old).unwrap();
        std::fs::create_dir(&path).unwrap();
        std::fs::create_dir(dir.path().join("output.log/in-use")).unwrap();
        (0..8).for_each(|_| log.write(&line));
        assert_eq!(std::fs::metadata(&old).unwrap().len(), BYTES_MAX);
        // Once one can be opened the log goes on there.
        std::fs::remove_dir_all(&path).unwrap();
        log.write(b"on\n");
        assert_eq!(std::fs::read(&path).unwrap(), b"on\n");
        assert_eq!(std::fs::metadata(&old).unwrap().len(), BYTES_MAX);
    }
}
