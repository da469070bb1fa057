//! A process group that does not outlive this process.
//!
//! A program that is not built with Botmesh does not exit when its parent is killed, and neither do
//! the programs that it starts. A small shell therefore leads the group and reads from a pipe whose
//! other end only this process holds. The kernel closes that end however this process exits, and
//! the shell then kills the group. This works the same way on Linux and macOS.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

/// Ignores the signals that stop the other members, reports that it is ready, and waits for the pipe.
const WATCHDOG: &str = "trap '' HUP INT QUIT TERM; echo; read -r line; kill -s KILL 0";

/// A process group whose members are killed when it is dropped, or when this process exits.
#[derive(Debug)]
pub struct ProcessGroup {
    /// It is reaped only on drop, so until then no other group can get its id.
    watchdog: Child,
}

impl ProcessGroup {
    /// Starts an empty group. Blocks until the shell has started, and fails if there is no `/bin/sh`.
    pub fn new() -> io::Result<Self> {
        let failed = |error: io::Error| {
            let why = format!("cannot start /bin/sh, which stops the command on exit: {error}");
            io::Error::new(error.kind(), why)
        };
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let mut group = Self { watchdog };
        let mut ready = group.watchdog.stdout.take().expect("stdout is piped");
        ready.read_exact(&mut [0]).map_err(failed)?;
        Ok(group)
    }

    /// Makes `command` start its process in this group. The caller spawns and reaps that process.
    pub fn add(&self, command: &mut Command) {
        command.process_group(self.id().as_raw_nonzero().get());
    }

    /// Sends a signal to all members. After SIGKILL, the group cannot be used again.
    pub fn signal(&self, signal: Signal) {
        // This fails only if no member is left.
        let _ = kill_process_group(self.id(), signal);
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.watchdog)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // As the first process of a container, the supervisor may have reaped it already.
        let _ = self.watchdog.wait();
    }
}
