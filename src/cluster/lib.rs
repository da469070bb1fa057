//! The Raft cluster and the state machine of Botmesh.
//!
//! Depend on the `botmesh` crate, which re-exports the stable parts of this one. The two are
//! separate so that compiling them needs less memory. Hidden items can change in any release.

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!(
    "Botmesh supports only Linux and macOS. On Windows, build and run it in WSL 2: \
     https://learn.microsoft.com/windows/wsl/install"
);

// The macros are visible only in the modules that are declared after this one.
#[macro_use]
mod log;

#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod env;
#[doc(hidden)]
pub mod group;
#[doc(hidden)]
pub mod json_log;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod permissions;
#[doc(hidden)]
pub mod platform;
pub mod raft;
#[doc(hidden)]
pub mod redact;
pub mod supervise;
#[doc(hidden)]
pub mod task;
pub mod tls;
pub mod types;
#[doc(hidden)]
pub mod watch;
