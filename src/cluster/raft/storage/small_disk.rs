//! Disks that are full, for tests: file systems of their own in memory. They need root; where the machine
//! forbids it, the test says SKIPPED.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};

/// Least bytes that filling goes by: a page.
const STEP: u64 = 4 << 10;

/// A mounted one.
pub(crate) struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    pub(crate) fn mount(size: &str) -> Option<Self> {
        let small = Self(tempfile::tempdir().unwrap());
        let mounted = small.run(&["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]);
        if !mounted {
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            eprintln!("SKIPPED {test}: nothing can be mounted here");
        }
        mounted.then_some(small)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Mounts it with further options.
    pub(crate) fn run(&self, args: &[&str]) -> bool {
        let done = Command::new("mount").args(args).arg(self.path()).output();
        done.is_ok_and(|done| done.status.success())
    }

    /// Fills it up but for so many bytes; with the file that does it, they can be changed.
    pub(crate) fn fill(&self, but: u64) -> Junk {
        let file = File::create(self.path().join("junk")).unwrap();
        let mut bytes = 0;
        for step in [STEP << 8, STEP] {
            while fallocate(&file, FallocateFlags::empty(), bytes, step).is_ok() {
                bytes += step;
            }
        }
        let junk = Junk { file, bytes };
        junk.leave(but);
        junk
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

/// What a disk is filled with.
pub(crate) struct Junk {
    file: File,
    bytes: u64,
}

impl Junk {
    /// Leaves so many bytes free, of those there were; more than ever before is all of them.
    pub(crate) fn leave(&self, bytes: u64) {
        self.file.set_len(self.bytes.saturating_sub(bytes)).unwrap();
    }
}
