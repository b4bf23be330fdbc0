//! Runs the simulations of many seeds, and sums up their results.

use core::fmt;
use core::ops::Range;
use nearstate_sim::{Counts, Coverage, FollowerHits, Options, Outcome, Recording, simulate};
use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Results of all simulated seeds. `Display` gives the summary.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Totals {
    /// Number of simulations.
    pub seeds: u64,
    /// Number of simulations with a broken promise.
    pub broken: u64,
    /// Number of checked operations.
    pub operations: usize,
    /// Simulated time of all seeds together.
    pub simulated: Duration,
    packets: u64,
    kernel_packets: u64,
    follower_hits: FollowerHits,
    unknown: usize,
    faults: Counts,
    coverage: Coverage,
}

impl Totals {
    /// Counts the outcome of a seed.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.broken += u64::from(!outcome.violations.is_empty());
        self.operations += outcome.operations;
        self.packets += outcome.packets;
        self.kernel_packets += outcome.kernel_packets;
        self.follower_hits.add_all(&outcome.follower_hits);
        self.unknown += outcome.unknown;
        self.simulated += Duration::from_nanos(outcome.lasted.0);
        self.faults.add_all(&outcome.faults);
        self.coverage.add_all(&outcome.coverage);
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, broken, operations, packets, kernel_packets, unknown, faults, .. } = self;
        let them = if *seeds == 1 { "seed" } else { "seeds" };
        writeln!(f, "{seeds} {them}, {broken} with broken promises")?;
        writeln!(f, "{operations} operations checked, the outcome of {unknown} unknown")?;
        writeln!(f, "{packets} packets checked, {kernel_packets} forwarded by a kernel path")?;
        writeln!(f, "{}", self.follower_hits)?;
        write!(f, "{}{faults}", self.coverage)
    }
}

/// Reads the conversations of a capture, and says how many there are.
///
/// # Errors
/// If the capture cannot be read, or has no conversation to repeat.
pub fn open_recording(path: &Path) -> Result<Recording, Box<dyn Error>> {
    let recording = Recording::open(path)?;
    let path = path.display();
    if let Some(packets) = recording.cut_off_behind() {
        eprintln!("{path} is cut off after packet {packets}: the packets before are used");
    }
    if recording.is_empty() {
        return Err(format!(
            "{path} has no conversation to repeat: the capture must contain answered TCP \
             connections from their SYN on, or answered UDP, over IPv4"
        )
        .into());
    }
    eprintln!("{} conversations in {path}", recording.len());
    Ok(recording)
}

/// Simulates seeds on one thread per processor. `report` gets each seed, its outcome and the totals
/// so far, from one thread at a time.
///
/// # Errors
/// If a simulation cannot create its temporary directory.
pub fn simulate_all(
    seeds: Range<u64>,
    options: &Options,
    report: &(dyn Fn(u64, &Outcome, &Totals) + Sync),
) -> std::io::Result<Totals> {
    simulate_each(seeds, &|seed| simulate(seed, options), report)
}

/// Does [`simulate_all`] with any simulation of a seed.
///
/// # Errors
/// If a simulation fails.
pub fn simulate_each(
    seeds: Range<u64>,
    simulate: &(dyn Fn(u64) -> std::io::Result<Outcome> + Sync),
    report: &(dyn Fn(u64, &Outcome, &Totals) + Sync),
) -> std::io::Result<Totals> {
    let next = AtomicU64::new(seeds.start);
    let totals = Mutex::new(Ok(Totals::default()));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                return;
            }
            let simulated = catch_unwind(AssertUnwindSafe(|| simulate(seed)));
            let outcome = simulated.unwrap_or_else(|panic| {
                println!("seed {seed}: a process panicked");
                resume_unwind(panic)
            });
            let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
            match (&mut *totals, outcome) {
                (Ok(totals), Ok(outcome)) => {
                    totals.add(&outcome);
                    report(seed, &outcome, totals);
                }
                (Ok(_), Err(error)) => *totals = Err(error),
                (Err(_), _) => return,
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    totals.into_inner().unwrap_or_else(PoisonError::into_inner)
}
