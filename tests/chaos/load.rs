//! Runs clients of a node, each in a thread. See [`nearstate_sim::client`].

use nearstate::store::Doorbell;
use nearstate::store::host::clock::boot_now;
use nearstate_sim::client::{Client, Habits};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Clients per process. With three processes, at most eight clients may share a key.
pub(crate) const CLIENTS: u64 = 2;
/// The pauses keep the histories short enough for the check.
pub(crate) const HABITS: Habits =
    Habits { window_ns: 2_000_000_000, rest_ns: 4_000_000, patience_ms: 10_000 };

/// Runs a client until `stop` is set.
pub(crate) fn run(mut client: Client, bell: &Doorbell, stop: &AtomicBool) {
    turn(&mut client, bell, || stop.load(Ordering::Relaxed));
}

/// Runs a client until its pending requests are answered.
pub(crate) fn run_to_end(client: &mut Client, bell: &Doorbell) {
    turn(client, bell, || true);
}

fn turn(client: &mut Client, bell: &Doorbell, ends: impl Fn() -> bool) {
    loop {
        let seen = bell.count();
        let Some(next) = client.turn(ends()) else { return };
        bell.wait(seen, Duration::from_nanos(next.since_ns(boot_now())));
    }
}
