//! Measures the time to read a random cache line, prefetched in bursts as the packet path does.
//! Memory speed changes from hour to hour, so other figures must be compared relative to this one.

use crate::rows::Rows;
use nearstate_nf_node::frame::BURST_MAX;
use nearstate_store::Region;
use std::error::Error;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Larger than any cache.
const BYTES: usize = 1 << 28;
/// Words per cache line.
const LINE: usize = 8;
/// Number of timed chunks; the result is their median.
const CHUNKS: usize = 15;
/// Cache lines per chunk.
const LINES: usize = 1 << 17;

/// Measures and prints the row.
pub(crate) fn run(rows: &mut Rows, name: &str) -> Result<(), Box<dyn Error>> {
    let memory = Region::anonymous(BYTES)?;
    let words = memory.words();
    let mut dice = 0x9e37_79b9_7f4a_7c15_u64;
    let mut sum = 0;
    let mut times = [0.0; CHUNKS];
    for time in &mut times {
        let began = Instant::now();
        for _ in 0..LINES / BURST_MAX {
            let places: [usize; BURST_MAX] = core::array::from_fn(|_| {
                dice ^= dice << 13;
                dice ^= dice >> 7;
                dice ^= dice << 17;
                let at = dice as usize % (words.len() / LINE) * LINE;
                memory.prefetch(at);
                at
            });
            sum += places.iter().map(|at| words[*at].load(Ordering::Relaxed)).sum::<u64>();
        }
        *time = began.elapsed().as_nanos() as f64 / LINES as f64;
    }
    assert_eq!(sum, 0, "fresh memory");
    times.sort_by(f64::total_cmp);
    rows.figure(name, times[CHUNKS / 2], "ns", "one cache line anywhere, asked for in bursts");
    Ok(())
}
