//! Checks that the periodic work of a baseline does not allocate.
//!
//! A baseline does that work in its pipe. It falls into a short measurement only by chance, so this
//! check sets the clock.

use crate::allocations;
use crate::rows::Rows;
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open, push_all};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_store::Time;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};

const FLOWS: u32 = 1 << 10;
/// The flows stay in use for this long, so that their timers become due and are set again.
const MINUTES: u64 = 90;
const STEP_MS: u64 = 10_000;

static NOW_MS: AtomicU64 = AtomicU64::new(1_000);

fn clock() -> Time {
    Time::from_ms(NOW_MS.load(Ordering::Relaxed))
}

/// Opens flows, and then sends their packets while the clock advances.
pub(crate) fn check() -> Result<(), Box<dyn Error>> {
    let directory = Rows::directory()?;
    let (chain, shape) = NAT44.chain(FLOWS, shape(directory.path().join("upkeep")))?;
    let traffic = NAT44.packets(&shuffled(FLOWS));
    let mut pipe = Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock);
    open(&mut pipe, &traffic, 0, traffic.len());
    let ((), allocations) = allocations::watched(|| {
        for _ in 0..MINUTES * 60_000 / STEP_MS {
            NOW_MS.fetch_add(STEP_MS, Ordering::Relaxed);
            push_all(&mut pipe, &traffic, 0, traffic.len());
        }
    });
    assert_eq!(allocations, 0, "allocations during the periodic work of a baseline");
    Ok(())
}
