//! The updates that the feeders send: single changes at a steady rate, and whole tables.

use crate::network::error::LabError;
use crate::network::experiments::edge::feeder::{Feeder, prefix};
use crate::network::experiments::edge::messages::{Change, Key};
use nearstate_sim::dice::Dice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Of all feeders together.
pub(super) const UPDATES_PER_S: u32 = 200;
/// The time over which a table is sent.
pub(super) const LOAD_TIME: Duration = Duration::from_secs(1);
/// The prefixes of each feeder that single changes choose from. Those of tables follow.
const CHANGING: u32 = 1_000;
/// The prefixes in each update of a table.
const GROUP: u32 = 25;
/// One of this many updates has IPv6 prefixes.
const IPV6_EVERY: u32 = 4;

/// A reflector's feeder gives each route a label of its own.
fn change(feeders: &[Feeder], at: usize, number: u32, is_ipv6: bool, label: Option<u32>) -> Change {
    let distinguisher = feeders[at].distinguisher;
    let label = label.map(|label| if distinguisher == 0 { 0 } else { 1_000 + label % 1_000 });
    (Key { prefix: prefix(at as u8, number, is_ipv6), distinguisher }, label)
}

fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Does some work while the feeders announce, change and withdraw single routes in turn.
pub(super) fn with_changes<T>(
    feeders: &[Feeder],
    seed: u64,
    work: impl FnOnce() -> Result<T, LabError>,
) -> Result<T, LabError> {
    let has_ended = AtomicBool::new(false);
    let send = || {
        let began = Instant::now();
        let mut dice = Dice::new(seed);
        for turn in (0u32..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
            sleep_until(began + Duration::from_secs(1) * turn / UPDATES_PER_S);
            let at = turn as usize % feeders.len();
            let number = dice.below(CHANGING.into()) as u32;
            let label = Some(dice.below(1_000) as u32);
            let (key, label) =
                change(feeders, at, number, number.is_multiple_of(IPV6_EVERY), label);
            let withdraws = dice.below(2) == 0 && feeders[at].announced().contains_key(&key);
            // The community makes each announcement a change for the router.
            feeders[at].send(&[(key, label.filter(|_| !withdraws))], turn as u16)?;
        }
        Ok(())
    };
    beside(send, || {
        let result = work();
        has_ended.store(true, Ordering::Relaxed);
        result
    })
}

/// Does some work while another thread sends.
pub(super) fn beside<T>(
    send: impl FnOnce() -> Result<(), LabError> + Send,
    work: impl FnOnce() -> Result<T, LabError>,
) -> Result<T, LabError> {
    std::thread::scope(|scope| {
        let sender = scope.spawn(send);
        let result = work();
        sender.join().expect("a feeder does not panic").and(result)
    })
}

/// Announces a table with the labels of a version, or withdraws it. Each feeder has an equal part.
pub(super) fn table(feeders: &[Feeder], size: u32, version: Option<u32>) -> Result<(), LabError> {
    let began = Instant::now();
    let count = feeders.len() as u32;
    let updates = size.div_ceil(GROUP);
    for update in 0..updates {
        sleep_until(began + LOAD_TIME * update / updates);
        let at = (update % count) as usize;
        let group = update / count;
        let one = |place: u32| {
            let number = CHANGING + group * GROUP + place;
            let label = version.map(|it| it + place);
            change(feeders, at, number, group.is_multiple_of(IPV6_EVERY), label)
        };
        feeders[at].send(&Vec::from_iter((0..GROUP).map(one)), group as u16)?;
    }
    Ok(())
}
