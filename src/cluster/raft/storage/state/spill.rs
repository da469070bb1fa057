//! Keeps the bodies of a snapshot that is being read out of memory.
//!
//! A node that has the memory for its state has to have enough to join or recover, too. So bodies go to a temporary
//! file as they come, and the first save point moves them to their place.

use std::path::{Path, PathBuf};

use super::batching::Waits;
use super::failed::Failed;
use super::pages::PageFile;
use crate::machine::stored::Loading;

/// Bytes of values that are gathered in memory.
const GATHERED_MAX: usize = if cfg!(test) { 64 << 10 } else { 16 << 20 };
/// Or this part of all so far, if that is more: each spill looks at every page.
const GATHERED_PART: usize = 16;

pub(crate) struct Spill {
    dir: PathBuf,
    waits: Waits,
    /// A small state needs none.
    file: Option<PageFile>,
    gathered: usize,
    spilled: usize,
    has_failed: bool,
}

impl Spill {
    pub(crate) fn new(dir: &Path, waits: &Waits) -> Self {
        Self {
            dir: dir.to_owned(),
            waits: waits.copying(),
            file: None,
            gathered: 0,
            spilled: 0,
            has_failed: false,
        }
    }

    /// Creates a spill that writes nothing, for a state that is known to be small.
    pub(crate) fn disabled() -> Self {
        Self { has_failed: true, ..Self::new(Path::new(""), &Waits::default()) }
    }

    /// Counts a value that was read, and spills once there is enough.
    pub(crate) fn took(&mut self, loading: &mut Loading, bytes: usize) {
        self.gathered += bytes;
        if self.gathered < GATHERED_MAX.max(self.spilled / GATHERED_PART) || self.has_failed {
            return;
        }
        self.spilled += std::mem::take(&mut self.gathered);
        if let Err(why) = self.write(loading) {
            warn!(
                %why,
                "failed to write the snapshot to disk; keeping the rest in memory until the state \
                 is next saved"
            );
            self.has_failed = true;
        }
    }

    fn write(&mut self, loading: &mut Loading) -> Result<(), Failed> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(PageFile::temporary(&self.dir)?),
        };
        let (saved, _) = file.write(&loading.freeze(), &self.waits)?;
        loading.evict(saved);
        Ok(())
    }
}
