//! The contract that both platform variants implement.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Rlimit, WaitOptions};

/// A process that listens on a port.
#[derive(Debug, PartialEq, Eq)]
pub struct PortOwner {
    pub pid: u32,
    pub name: String,
}

/// The calls that depend on the operating system. "If supported" marks a call that only improves
/// speed or diagnostics, and that a variant may ignore.
pub trait Platform: Sync {
    /// Returns the time since boot, including system sleep. It never decreases.
    fn since_boot(&self) -> Duration;

    /// Returns a text that is unique to this boot of this machine, or an empty one if it is unknown.
    fn boot_id(&self) -> String;

    /// Returns the host name, or an empty text if it is unknown.
    fn host_name(&self) -> String;

    /// Arranges for this process to receive SIGKILL when its current parent exits.
    fn die_with_parent(&self) -> io::Result<()>;

    /// Returns the `waitpid` options that report suspended and resumed children, if supported.
    fn suspension_reports(&self) -> WaitOptions;

    /// Returns a path that starts this program even after its file was deleted, if supported.
    fn running_executable(&self) -> Option<&'static Path>;

    /// Returns the name of a local socket. `id` must be unique, and at most 64 bytes long.
    fn socket_name(&self, id: &str) -> String;

    /// Returns the address for a name from [`Platform::socket_name`].
    fn socket_address(&self, name: &str) -> io::Result<SocketAddr>;

    /// Removes whatever binding this socket left in the file system.
    fn remove_socket(&self, name: &str);

    /// Closes a TCP connection whose data stays unacknowledged for `timeout`, if supported.
    fn set_user_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration);

    /// Returns the process that listens on a TCP port, if supported and visible to this user.
    fn port_owner(&self, port: u16) -> Option<PortOwner>;

    /// Returns the note for an error message when [`Platform::port_owner`] found no process.
    fn unknown_owner_note(&self, port: u16) -> String;

    /// Returns the soft file descriptor limit that a node should request. `None` means unlimited.
    fn descriptor_target(&self, limit: Rlimit) -> Option<u64>;

    /// Drops a synced file from the page cache, if supported.
    fn evict_cached(&self, file: &File) -> io::Result<()>;

    /// Starts reading a part of a file into the page cache, if supported.
    fn read_ahead(&self, file: &File, offset: u64, len: u64);

    /// Lowers the priority of the calling thread, if supported. Other threads are never affected.
    fn lower_thread_priority(&self, by: i32) -> io::Result<()>;

    /// Turns off transparent huge pages for this process, if supported.
    fn disable_huge_pages(&self);

    /// Returns whether `bench` can run.
    fn supports_benchmarks(&self) -> bool;
}
