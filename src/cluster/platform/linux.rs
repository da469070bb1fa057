//! The Linux variant.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use rustix::process::{Rlimit, Signal, WaitOptions, nice, set_parent_process_death_signal};
use rustix::time::{ClockId, clock_gettime};

use super::variant::{Platform, PortOwner};

pub(super) struct Linux;

impl Platform for Linux {
    fn since_boot(&self) -> Duration {
        let time = clock_gettime(ClockId::Boottime);
        // CLOCK_BOOTTIME is never negative: it starts at zero when the machine boots.
        Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
    }

    fn boot_id(&self) -> String {
        read_trimmed("/proc/sys/kernel/random/boot_id")
    }

    fn host_name(&self) -> String {
        read_trimmed("/proc/sys/kernel/hostname")
    }

    fn die_with_parent(&self) -> io::Result<()> {
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    }

    fn suspension_reports(&self) -> WaitOptions {
        WaitOptions::UNTRACED | WaitOptions::CONTINUED
    }

    fn running_executable(&self) -> Option<&'static Path> {
        Some(Path::new("/proc/self/exe"))
    }

    fn socket_name(&self, id: &str) -> String {
        id.to_owned()
    }

    // Released supervisors and children use the abstract namespace too, so this must not change.
    fn socket_address(&self, name: &str) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name.as_bytes())
    }

    fn remove_socket(&self, _name: &str) {}

    fn set_user_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(0);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(socket, timeout_ms);
    }

    fn port_owner(&self, port: u16) -> Option<PortOwner> {
        owner(port)
    }

    fn unknown_owner_note(&self, _port: u16) -> String {
        "not visible to this user".to_owned()
    }

    fn descriptor_target(&self, limit: Rlimit) -> Option<u64> {
        limit.maximum
    }

    fn evict_cached(&self, file: &File) -> io::Result<()> {
        match fadvise(file, 0, None, Advice::DontNeed) {
            // The file system does not use the page cache.
            Err(Errno::INVAL | Errno::NOTSUP | Errno::NOSYS) => Ok(()),
            done => Ok(done?),
        }
    }

    fn read_ahead(&self, file: &File, offset: u64, len: u64) {
        // Only a hint: the read that follows reports any error.
        let _ = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
    }

    fn lower_thread_priority(&self, by: i32) -> io::Result<()> {
        // Linux has a nice value for each thread.
        nice(by)?;
        Ok(())
    }

    fn disable_huge_pages(&self) {
        // A kernel that rejects this has no transparent huge pages.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }

    fn supports_benchmarks(&self) -> bool {
        true
    }
}

fn read_trimmed(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Finds the listening socket's inode in `/proc/net/tcp`, and then the process with a descriptor
/// for that inode. Only the process's own user and root can see its descriptors.
fn owner(port: u16) -> Option<PortOwner> {
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let table = std::fs::read_to_string(table).ok()?;
        table.lines().skip(1).find_map(|line| listening_inode(line, port))
    })?;
    let wanted = format!("socket:[{inode}]");
    let holds = |process: &Path| -> bool {
        let Ok(descriptors) = std::fs::read_dir(process.join("fd")) else { return false };
        descriptors
            .flatten()
            .filter_map(|entry| std::fs::read_link(entry.path()).ok())
            .any(|target| target.as_os_str() == wanted.as_str())
    };
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        holds(&entry.path()).then(|| PortOwner {
            pid,
            name: std::fs::read_to_string(entry.path().join("comm"))
                .map_or_else(|_| "?".to_owned(), |name| name.trim().to_owned()),
        })
    })
}

/// Returns the inode in a line of `/proc/net/tcp`, if it is a listening socket on this port.
fn listening_inode(line: &str, port: u16) -> Option<u64> {
    // sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode …
    let mut fields = line.split_ascii_whitespace();
    let local = fields.nth(1)?;
    let state = fields.nth(1)?;
    let (_, hex) = local.rsplit_once(':')?;
    let listens = state == "0A" && u16::from_str_radix(hex, 16).ok()? == port;
    if listens { fields.nth(5)?.parse().ok() } else { None }
}
