//! Reads what processes have used so far.

use rustix::time::{ClockId, clock_gettime};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The unit of times in `/proc`.
pub(crate) const TICKS_A_SECOND: u64 = 100;

/// Returns the processor time of the calling thread.
pub(crate) fn own_processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Returns the processor time of a process in whole ticks, with that of its ended threads.
pub(crate) fn ticked_time(pid: u32) -> io::Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The 12th and 13th field after the process name. The name may contain any character.
    let times = text.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    let ticks = times.filter_map(|time| time.parse::<u64>().ok()).sum::<u64>();
    Ok(Duration::from_millis(ticks * 1000 / TICKS_A_SECOND))
}

/// Returns the processor time of the living threads of a process. It is 0 after its end.
pub(crate) fn processor_time(pid: u32) -> Duration {
    time_of_threads(pid, |_| true)
}

/// Returns the processor time of the threads of a process that have this name.
pub(crate) fn thread_time(pid: u32, name: &str) -> Duration {
    let name_of = |thread: &Path| std::fs::read_to_string(thread.join("comm"));
    time_of_threads(pid, |thread| name_of(thread).is_ok_and(|it| it.trim_end() == name))
}

fn time_of_threads(pid: u32, counts: impl Fn(&Path) -> bool) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let ns = threads.map(|thread| thread.path()).filter(|it| counts(it)).filter_map(|thread| {
        let text = std::fs::read_to_string(thread.join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<u64>().ok()
    });
    Duration::from_nanos(ns.sum())
}

/// Returns the resident memory of a process that no file backs.
pub(crate) fn private_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.and_then(|it| it.trim_end_matches("kB").trim().parse::<u64>().ok()).unwrap_or(0) << 10
}
