//! The variant for macOS. It also runs on Linux, which is where it is tested.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{
    Pid, Rlimit, Signal, WaitOptions, getpid, getppid, kill_process, test_kill_process,
};
use rustix::time::{ClockId, clock_gettime};

use super::variant::{Platform, PortOwner};

/// How often a process checks whether its parent has exited.
const PARENT_POLL: Duration = Duration::from_millis(20);
/// The longest socket path on macOS, without the terminating zero.
const SOCKET_PATH_MAX: usize = 103;
/// `OPEN_MAX` of macOS. Its hard limit is usually unlimited, but a higher soft limit may be rejected.
const DESCRIPTORS_MAX: u64 = 10_240;

pub(super) struct Portable;

impl Platform for Portable {
    fn since_boot(&self) -> Duration {
        // On macOS, this clock includes system sleep, unlike `Instant`. It is computed from the wall
        // clock and the boot time, so it is not trusted to be monotonic.
        static LATEST_NS: AtomicU64 = AtomicU64::new(0);
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        let now_ns = now.as_nanos() as u64;
        Duration::from_nanos(LATEST_NS.fetch_max(now_ns, Ordering::Relaxed).max(now_ns))
    }

    fn boot_id(&self) -> String {
        static ID: OnceLock<String> = OnceLock::new();
        ID.get_or_init(|| output_of("/usr/sbin/sysctl", &["-n", "kern.bootsessionuuid"])).clone()
    }

    fn host_name(&self) -> String {
        output_of("uname", &["-n"])
    }

    fn die_with_parent(&self) -> io::Result<()> {
        // The parent is outside this process's pid namespace, so it cannot be observed.
        let Some(parent) = getppid() else { return Ok(()) };
        let watch = move || {
            while !has_exited(parent) {
                std::thread::sleep(PARENT_POLL);
            }
            // A process is always allowed to signal itself.
            let _ = kill_process(getpid(), Signal::KILL);
        };
        // The thread runs for as long as the process does.
        std::thread::Builder::new().name("botmesh-parent".to_owned()).spawn(watch)?;
        Ok(())
    }

    // macOS does not reliably report that a child has resumed, so the supervisor would kill a healthy
    // one as suspended. Missing heartbeats still reveal a suspended child.
    fn suspension_reports(&self) -> WaitOptions {
        WaitOptions::empty()
    }

    fn running_executable(&self) -> Option<&'static Path> {
        None
    }

    fn socket_name(&self, id: &str) -> String {
        socket_path(&std::env::temp_dir(), id)
    }

    fn socket_address(&self, name: &str) -> io::Result<SocketAddr> {
        SocketAddr::from_pathname(name)
    }

    fn remove_socket(&self, name: &str) {
        // A leftover file is empty, and its name is never used again.
        let _ = std::fs::remove_file(name);
    }

    fn set_user_timeout(&self, _socket: BorrowedFd<'_>, _timeout: Duration) {}

    fn port_owner(&self, _port: u16) -> Option<PortOwner> {
        None
    }

    fn unknown_owner_note(&self, port: u16) -> String {
        format!("find it with `lsof -i :{port}`")
    }

    fn descriptor_target(&self, limit: Rlimit) -> Option<u64> {
        let allowed = limit.maximum.map_or(DESCRIPTORS_MAX, |hard| hard.min(DESCRIPTORS_MAX));
        limit.current.map(|soft| soft.max(allowed))
    }

    fn evict_cached(&self, _file: &File) -> io::Result<()> {
        Ok(())
    }

    fn read_ahead(&self, _file: &File, _offset: u64, _len: u64) {}

    // On macOS, `nice` would slow down the whole process, and further with every call.
    fn lower_thread_priority(&self, _by: i32) -> io::Result<()> {
        Ok(())
    }

    fn disable_huge_pages(&self) {}

    fn supports_benchmarks(&self) -> bool {
        false
    }
}

/// Returns whether this process's original parent has exited. A new parent does not prove that,
/// because on macOS an attached debugger becomes the parent.
fn has_exited(parent: Pid) -> bool {
    let now = getppid();
    now != Some(parent) && (now == Some(Pid::INIT) || test_kill_process(parent).is_err())
}

/// Returns a path in `dir`, or in `/tmp` if that path would be relative or too long for a socket.
pub(super) fn socket_path(dir: &Path, id: &str) -> String {
    let path = dir.join(id);
    let usable = path.to_str().filter(|text| dir.is_absolute() && text.len() <= SOCKET_PATH_MAX);
    usable.map_or_else(|| format!("/tmp/{id}"), str::to_owned)
}

/// Returns the trimmed output of a system program, or an empty text if the program fails.
fn output_of(program: &str, arguments: &[&str]) -> String {
    match Command::new(program).args(arguments).output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        }
        failed => {
            debug!(program, ?arguments, ?failed, "failed to query the operating system");
            String::new()
        }
    }
}
