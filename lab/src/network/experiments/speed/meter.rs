//! Runs generators, and measures their progress and the processor time of the whole machine.
//!
//! The kernel forwards a packet in the context of its sender, so the times of single processes say
//! nothing about a gateway.

use crate::network::error::LabError;
use crate::usage::TICKS_A_SECOND;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Time for windows to open and caches to fill, before the measurement begins.
const WARM_UP: Duration = Duration::from_millis(200);
const STATISTICS: &str = "/proc/stat";

/// The result of one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    /// Bytes or packets that arrived in a second.
    pub(crate) rate: f64,
    /// Average number of busy processors.
    pub(crate) busy_processors: f64,
}

/// Runs each generator in a thread until its flag is set. `arrived` counts their bytes or packets.
pub(crate) fn measure<G>(
    generators: impl Iterator<Item = G>,
    arrived: impl Fn() -> Result<u64, LabError>,
    time: Duration,
) -> Result<Reading, LabError>
where
    G: FnOnce(&AtomicBool) -> Result<(), LabError> + Send,
{
    let ended = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads: Vec<_> = generators.map(|run| scope.spawn(move || run(ended))).collect();
        std::thread::sleep(WARM_UP);
        let reading = observe(arrived, time);
        ended.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().expect("a generator does not panic")?;
        }
        reading
    })
}

fn observe(
    arrived: impl Fn() -> Result<u64, LabError>,
    time: Duration,
) -> Result<Reading, LabError> {
    let idle_before = Idle::read()?;
    let before = arrived()?;
    let began = Instant::now();
    std::thread::sleep(time);
    let idle = Idle::read()?;
    let amount = arrived()? - before;
    let seconds = began.elapsed().as_secs_f64();
    let idle_s = idle.ticks.saturating_sub(idle_before.ticks) as f64 / TICKS_A_SECOND as f64;
    let busy_processors = (idle.processors as f64 - idle_s / seconds).max(0.0);
    Ok(Reading { rate: amount as f64 / seconds, busy_processors })
}

/// The idle time of all processors. A tickless kernel measures it, but only samples the busy times.
#[derive(Debug, PartialEq, Eq)]
struct Idle {
    processors: usize,
    ticks: u64,
}

impl Idle {
    fn read() -> Result<Self, LabError> {
        let text = std::fs::read_to_string(STATISTICS).map_err(LabError::file(STATISTICS))?;
        Ok(Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        // The first line is the sum of the others. Its 4th and 5th number are idle and iowait.
        let mut lines = text.lines().filter(|line| line.starts_with("cpu"));
        let times = lines.next().unwrap_or_default().split_whitespace().skip(4).take(2);
        let ticks = times.filter_map(|time| time.parse::<u64>().ok()).sum();
        Self { processors: lines.count(), ticks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_disk_counts_as_idle() {
        let text =
            "cpu  8 0 4 600 20 0 2 0\ncpu0 4 0 2 300 5 0 1 0\ncpu1 4 0 2 300 15 0 1 0\nctxt 7";
        assert_eq!(Idle::parse(text), Idle { processors: 2, ticks: 620 });
    }
}
