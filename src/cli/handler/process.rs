//! Runs a handler's command: starts it, shows its output, restarts it, and stops it with all its children.
//!
//! [`crate::supervise`] is not used, because it relies on the child to exit with its parent, and a handler is any
//! program. Each start gets a [`ProcessGroup`] instead, which is killed even if this process is. The group does not
//! receive the terminal's Ctrl-C, so the handler outlives the turns that a graceful shutdown waits for.
//!
//! The command is managed on a dedicated thread, so that it does not depend on the runtime of any subcommand.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use futures_util::future::{join, maybe_done};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::SECRET_VARIABLE;
use crate::cli::failure::Failure;
use crate::cli::output::{escape, say};
use crate::config::HostPort;
use crate::handler::{HUNG_AFTER, HttpHandler};
use crate::json_log;
use crate::platform::ProcessGroup;
use crate::supervise::{PARENT_VARIABLE, SOCKET_VARIABLE};

/// The environment variable that passes the address to listen on.
pub(crate) const LISTEN_VARIABLE: &str = "BOTMESH_HANDLER_LISTEN";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The backoff is reset after the command has run for this long.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// The number of exits, without a stable run in between, that make a crash loop.
const LOOP_EXITS: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the command may take to listen before a hint is printed.
const HINT_AFTER: Duration = Duration::from_secs(10);
/// How long the command's first start may take, except in [`Mode::Node`].
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The time between SIGTERM and SIGKILL. It is short, because no turn is running by then.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long output is read after the command has exited. A process that left the group may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer lines of output are split.
const LINE_BYTES_MAX: u64 = 16 * 1024;

/// The kind of subcommand that runs the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `up`: the command must listen before anything else starts. Its output goes to stdout, with a prefix.
    Up,
    /// Like `Up`, but the output goes to stderr, because stdout has the chat or a report.
    Quiet,
    /// `deploy check`: like `Quiet`, but `BOTMESH_DEPLOY_CHECK` is set.
    DeployCheck,
    /// `run`: a command that fails must not cost the cluster a voter, so it is restarted even if it has never
    /// listened. It inherits stdout and stderr, unless its output has to be converted to JSON.
    Node,
}

impl Mode {
    fn print(self, line: &str) {
        if self == Self::Up {
            say(line);
        } else {
            // Stderr may be closed.
            let _ = writeln!(io::stderr(), "{}", escape(line));
        }
    }

    fn warn(self, line: &str) {
        if self == Self::Node {
            tracing::warn!("{line}");
        } else {
            self.print(line);
        }
    }
}

/// Describes a handler's command.
pub(super) struct Options {
    pub(super) program: String,
    pub(super) arguments: Vec<String>,
    /// The address on which the command has to listen.
    pub(super) address: HostPort,
    pub(super) secret: String,
    /// Canceled when the command first accepts a connection.
    pub(super) has_listened: CancellationToken,
    pub(super) http: HttpHandler,
    pub(super) mode: Mode,
    pub(super) restart: bool,
}

/// A running command. Dropping it stops the command and its children, and blocks until they have exited.
pub(crate) struct HandlerProcess {
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl HandlerProcess {
    /// Starts the command, and blocks until it listens or, in [`Mode::Node`], until it has been spawned.
    pub(super) fn start(options: Options) -> Result<Self, Failure> {
        let fault = |error| Failure::Other(format!("cannot start the handler: {error}"));
        let (stop, (started, outcome)) = (CancellationToken::new(), mpsc::channel());
        let runner = Runner { options, stop: stop.clone(), started: Some(started), hangs: 0 };
        let thread = std::thread::Builder::new().name("botmesh-handler".to_owned());
        let thread = thread.spawn(move || runner.run_blocking()).map_err(fault)?;
        let process = Self { stop, thread: Some(thread) };
        outcome.recv().map_err(|error| fault(io::Error::other(error)))??;
        Ok(process)
    }
}

impl Drop for HandlerProcess {
    fn drop(&mut self) {
        self.stop.cancel();
        // A panic of the thread has been printed, and has killed the group.
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

/// Fails unless `program` names an executable file, directly or through the `PATH` variable.
pub(super) fn check_executable(program: &str) -> Result<(), Failure> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    let candidates: Vec<PathBuf> = if program.contains('/') {
        vec![program.into()]
    } else {
        std::env::split_paths(&path).map(|dir| dir.join(program)).collect()
    };
    let is_executable = |file: &&PathBuf| file.is_file() && access(*file, Access::EXEC_OK).is_ok();
    let error = match candidates.iter().find(is_executable) {
        Some(file) if missing_interpreter(file).is_none() => return Ok(()),
        None if candidates.iter().any(|file| file.exists()) => Errno::ACCESS,
        _ => Errno::NOENT,
    };
    Err(cannot_start(program, &error.into()))
}

/// Returns the interpreter on a script's `#!` line, if it does not exist. Like the kernel, this treats a carriage
/// return as part of the name.
fn missing_interpreter(script: &Path) -> Option<String> {
    let mut start = Vec::new();
    File::open(script).ok()?.take(256).read_to_end(&mut start).ok()?;
    let line = start.strip_prefix(b"#!")?.split(|&byte| byte == b'\n').next()?;
    let name = str::from_utf8(line).ok()?.split([' ', '\t']).find(|word| !word.is_empty())?;
    (!Path::new(name).exists()).then(|| name.to_owned())
}

fn cannot_start(program: &str, error: &io::Error) -> Failure {
    let script_fix = missing_interpreter(Path::new(program))
        .filter(|_| program.contains('/'))
        .map(|name| format!("its interpreter {name:?} does not exist, so correct its `#!` line"));
    let fix = match error.kind() {
        io::ErrorKind::NotFound if script_fix.is_some() => {
            script_fix.as_deref().unwrap_or_default()
        }
        io::ErrorKind::NotFound if program == "python" => {
            "use `python3`, or activate your virtual environment"
        }
        io::ErrorKind::NotFound if program.contains(' ') => {
            "pass the program and its arguments as separate words, without quotes"
        }
        _ => "pass an executable that is on the PATH, as in `-- python3 bot.py`",
    };
    Failure::Usage(format!("cannot start the handler `{program}`: {error}; {fix}"))
}

struct Runner {
    options: Options,
    stop: CancellationToken,
    /// Receives the outcome of the first start, and is `None` afterwards.
    started: Option<mpsc::Sender<Result<(), Failure>>>,
    hangs: u32,
}

impl Runner {
    fn run_blocking(mut self) {
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => crate::task::block_on(&runtime, self.run()),
            Err(error) => self.report_start(Err(Failure::Other(format!(
                "cannot start the async runtime: {error}"
            )))),
        }
    }

    async fn run(&mut self) {
        let (mut backoff, mut exits) = (BACKOFF_MIN, 0_u32);
        loop {
            let began = Instant::now();
            let Err(failure) = self.run_once().await else { return };
            if self.started.is_some() {
                return self.report_start(Err(failure));
            }
            let Options { mode, restart, .. } = self.options;
            self.options.http.report_exit(failure.to_string());
            if !restart {
                return mode.warn(&format!("{failure}; it stays down (--no-restart)"));
            }
            if began.elapsed() >= STABLE_AFTER {
                (backoff, exits) = (BACKOFF_MIN, 0);
            }
            exits = exits.saturating_add(1);
            self.options.http.set_crash_looping(exits >= LOOP_EXITS);
            let pause = humantime::format_duration(backoff);
            mode.warn(&format!("{failure}; restarting it in {pause}"));
            if timeout(backoff, self.stop.cancelled()).await.is_ok() {
                return;
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn report_start(&mut self, outcome: Result<(), Failure>) {
        if let Some(started) = self.started.take() {
            // The receiver waits for this message.
            let _ = started.send(outcome);
        }
    }

    /// Runs the command until it is stopped. Any other end is a failure.
    async fn run_once(&mut self) -> Result<(), Failure> {
        let (group, mut child) = self.spawn()?;
        let (mode, stop) = (self.options.mode, self.stop.clone());
        if mode == Mode::Node {
            self.report_start(Ok(()));
        }
        let output = join(show(child.stdout.take(), mode), show(child.stderr.take(), mode));
        let mut output = std::pin::pin!(maybe_done(output));
        let ended = tokio::select! {
            status = child.wait() => Err(self.exited(status)),
            failure = self.watch() => Err(failure),
            (never, ()) = join(std::future::pending::<Infallible>(), output.as_mut()) => match never {},
            () = stop.cancelled() => {
                group.signal(Signal::TERM);
                // A wrapper such as npm may exit before the server does, whose output then is still open.
                let _ = timeout(STOP_TIMEOUT, join(child.wait(), output.as_mut())).await;
                Ok(())
            }
        };
        // A child that is left over would keep the port from the next start.
        drop(group);
        let _ = timeout(OUTPUT_TIMEOUT, join(child.wait(), output)).await;
        ended
    }

    fn spawn(&self) -> Result<(ProcessGroup, Child), Failure> {
        let Options { program, arguments, address, secret, mode, .. } = &self.options;
        let group = ProcessGroup::new().map_err(|error| {
            Failure::Other(format!("cannot create a process group for the handler: {error}"))
        })?;
        let inherits = *mode == Mode::Node && !json_log::is_on();
        let output = || if inherits { Stdio::inherit() } else { Stdio::piped() };
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env(LISTEN_VARIABLE, address.to_string())
            .env("PORT", address.port.to_string())
            .env(SECRET_VARIABLE, secret)
            .env_remove(PARENT_VARIABLE)
            .env_remove(SOCKET_VARIABLE)
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output());
        // Python would hold back the output of `print`, because it is not a terminal.
        if std::env::var_os("PYTHONUNBUFFERED").is_none() {
            command.env("PYTHONUNBUFFERED", "1");
        }
        if *mode == Mode::DeployCheck {
            command.env("BOTMESH_DEPLOY_CHECK", "1");
        }
        group.add(command.as_std_mut());
        let child = command.spawn().map_err(|error| cannot_start(program, &error))?;
        Ok((group, child))
    }

    /// Reports when the command listens. Returns if its first start times out, or if it hangs.
    async fn watch(&mut self) -> Failure {
        let (address, began) = (self.options.address.clone(), Instant::now());
        let hint = format!("it must serve HTTP on {address}, the port in its PORT variable");
        let mut is_hinted = false;
        while !accepts(&address).await {
            if self.started.is_some() && began.elapsed() >= START_TIMEOUT {
                let limit = humantime::format_duration(START_TIMEOUT);
                return Failure::Other(format!(
                    "the handler did not listen within {limit}; {hint}"
                ));
            }
            if !is_hinted && began.elapsed() >= HINT_AFTER {
                is_hinted = true;
                self.options.mode.warn(&format!("still waiting for the handler; {hint}"));
            }
            sleep(PROBE_INTERVAL).await;
        }
        self.options.has_listened.cancel();
        self.report_start(Ok(()));
        self.watch_for_hang().await;
        self.hangs += 1;
        Failure::Other("the handler stopped responding and was killed".to_owned())
    }

    async fn watch_for_hang(&self) {
        let Options { http, mode, restart, .. } = &self.options;
        // Under `up`, only the nodes know which turn may block for longer, so the limit grows with each hang.
        let is_up = *mode == Mode::Up;
        let _allowance =
            is_up.then(|| http.allow_silence(HUNG_AFTER * 2_u32.pow(self.hangs.min(2))));
        let stable = async {
            sleep(STABLE_AFTER).await;
            http.set_crash_looping(false);
            std::future::pending().await
        };
        tokio::select! {
            () = http.hung(), if *restart => {}
            () = http.watch(), if is_up && *restart => {}
            () = stable => {}
        }
    }

    fn exited(&self, status: io::Result<ExitStatus>) -> Failure {
        // As the first process of a container, the supervisor may have collected the status.
        let status = status.map_or("unknown status".to_owned(), |status| status.to_string());
        Failure::Other(if self.started.is_some() {
            format!(
                "the handler `{}` exited ({status}) before it listened on {}; fix any error that \
                 it printed, and make sure that it serves HTTP on the port in its PORT variable",
                self.options.program, self.options.address
            )
        } else {
            format!("the handler exited ({status})")
        })
    }
}

async fn accepts(address: &HostPort) -> bool {
    let stream = TcpStream::connect((address.host.as_str(), address.port)).await;
    // A socket can connect to itself if the port is free and in the ephemeral range.
    stream.is_ok_and(|stream| stream.local_addr().ok() != stream.peer_addr().ok())
}

/// Prints each line of a pipe with a prefix, until the pipe is closed.
async fn show(pipe: Option<impl AsyncRead + Unpin>, mode: Mode) {
    let Some(mut pipe) = pipe.map(BufReader::new) else { return };
    let mut line = Vec::new();
    while let Ok(1..) = (&mut pipe).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        if mode == Mode::Node {
            // Stderr may be closed.
            let _ = io::stderr().write_all(json_log::wrap("handler", &line).as_bytes());
        } else {
            let text = String::from_utf8_lossy(&line).trim_end().replace('\t', "    ");
            mode.print(&format!("handler | {text}"));
        }
        line.clear();
    }
}
