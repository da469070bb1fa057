//! Lets a test skip itself if a program that it calls is not installed.

use std::path::Path;

/// Returns whether all programs are installed, and reports the test as skipped if they are not.
///
/// A program is a name on the `PATH` or an absolute path.
pub fn have(programs: &[&str]) -> bool {
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
    let exists = |program| path.split(':').any(|dir| Path::new(dir).join(program).exists());
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !exists(*program)).collect();
    if !missing.is_empty() {
        eprintln!("SKIPPED: not installed: {}", missing.join(", "));
    }
    missing.is_empty()
}
