//! What the kernel says a process uses: memory, and processor time by thread.

use std::collections::BTreeMap;
use std::fs;

use super::Fault;

/// What `/proc` counts a process's time in: `USER_HZ` is 100.
const TICK_US: f64 = 10_000.0;

/// Resident memory.
pub(crate) fn resident_mib(pid: u32) -> Result<f64, Fault> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_ascii_whitespace().next()).ok_or("no VmRSS")?;
    Ok(kib.parse::<f64>()? / 1024.0)
}

/// Processor time so far, threads that have ended included.
pub(crate) fn time_us(pid: u32) -> Result<f64, Fault> {
    Ok(named_time(&fs::read_to_string(format!("/proc/{pid}/stat"))?)?.1)
}

/// The same by part: `log` and `sled` are the log's threads, `runtime` is all the rest.
pub(super) fn parts_us(pid: u32) -> Result<BTreeMap<&'static str, f64>, Fault> {
    let (mut log, mut sled) = (0.0, 0.0);
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        // It may have ended since it was listed.
        let Ok(stat) = fs::read_to_string(thread?.path().join("stat")) else { continue };
        match named_time(&stat)? {
            ("botmesh-log", time) => log += time,
            ("botmesh-sled", time) => sled += time,
            _ => {}
        }
    }
    Ok([("log", log), ("sled", sled), ("runtime", time_us(pid)? - log - sled)].into())
}

/// Whether the thread is there that writes a save point.
pub(super) fn is_saving(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut names =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.any(|name| name.trim() == "botmesh-save")
}

/// The name in a `stat` file, and its user and system time together.
fn named_time(stat: &str) -> Result<(&str, f64), Fault> {
    let named = stat.split_once('(').and_then(|(_, rest)| rest.rsplit_once(')'));
    let (name, fields) =
        named.ok_or("cannot measure CPU time: the stat file in /proc has no process name")?;
    let ticks = fields.split_ascii_whitespace().skip(11).take(2).map(str::parse::<f64>);
    Ok((name, ticks.sum::<Result<f64, _>>()? * TICK_US))
}
