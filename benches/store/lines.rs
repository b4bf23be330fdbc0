//! Measures the current cost of reading a cache line, as the reference for the rows of reads.
//!
//! One idle core reads random lines of 64 bytes in bursts of 32, each prefetched one burst earlier.
//! A read of an entry takes three lines, two of which are adjacent. Other guests of the host share
//! the memory, and its speed changes from hour to hour. So compare figures of two runs only
//! relative to these rows.

use crate::reads::{SEED, draw, median, reads_a_round};
use crate::report::Report;
use core::sync::atomic::Ordering;
use nearstate_store::Region;
use nearstate_store::table::reader::READ_BURST;
use std::error::Error;

const LINE_WORDS: usize = 8;

/// Measures the rows of this file.
pub(crate) fn run(report: &mut Report) -> Result<(), Box<dyn Error>> {
    for (row, lines) in [("memory_line_1m_ns", 1_000_000), ("memory_line_10m_ns", 10_000_000)] {
        if report.wants(row) {
            let mops = measure(lines, reads_a_round(report))?;
            report.row(row, 1e3 / mops, "ns");
        }
    }
    Ok(())
}

/// Returns millions of lines per second.
fn measure(lines: u64, reads: usize) -> Result<f64, Box<dyn Error>> {
    let region = Region::anonymous(lines as usize * LINE_WORDS * 8)?;
    let firsts = || region.words().iter().step_by(LINE_WORDS);
    firsts().for_each(|word| word.store(1, Ordering::Relaxed));
    let mut state = SEED;
    let mut next = [0; READ_BURST];
    Ok(median(reads, || {
        let burst = next;
        for at in &mut next {
            *at = draw(&mut state, lines) as usize * LINE_WORDS;
            region.prefetch(*at);
        }
        burst.iter().map(|at| region.words()[*at].load(Ordering::Relaxed) as usize).sum()
    }))
}
