//! The operating system calls that differ between Linux and macOS.
//!
//! [`Platform`] has two variants. The Linux variant is used in production. The portable variant is
//! used on macOS, for development. It calls nothing that Linux lacks, so it can be tested on Linux:
//! a build with the `test-util` feature selects it if `BOTMESH__PLATFORM` is `portable`.
//!
//! The standard library and rustix already hide some differences. On macOS, `File::sync_all` and
//! `File::sync_data` use `F_FULLFSYNC`, and `fallocate` and `renameat_with` have equivalents.

#[cfg(target_os = "linux")]
mod linux;
mod portable;
mod process_group;
mod variant;

use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;

pub use process_group::ProcessGroup;
pub use variant::{Platform, PortOwner};

/// Returns the variant that this process uses.
pub fn current() -> &'static dyn Platform {
    #[cfg(target_os = "linux")]
    if !is_portable_selected() {
        return &linux::Linux;
    }
    &portable::Portable
}

#[cfg(all(target_os = "linux", feature = "test-util"))]
fn is_portable_selected() -> bool {
    static SELECTED: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        std::env::var_os("BOTMESH__PLATFORM").is_some_and(|name| name == "portable")
    });
    *SELECTED
}

#[cfg(all(target_os = "linux", not(feature = "test-util")))]
fn is_portable_selected() -> bool {
    false
}

/// Applies [`Platform::set_user_timeout`] to the connections that `tcp` opens. This is not a method
/// of the trait, because it is generic.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "macOS lacks the option"))]
pub(crate) fn set_connector_user_timeout<R>(tcp: &mut HttpConnector<R>, timeout: Duration) {
    #[cfg(target_os = "linux")]
    if !is_portable_selected() {
        tcp.set_tcp_user_timeout(Some(timeout));
    }
}

#[cfg(test)]
mod tests;
