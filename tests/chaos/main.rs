//! Kills and stops owners under load, and checks all answers that clients got.
//!
//! The cluster consists of real processes on loopback, with the default timing. Clients in each
//! process read and write in all supported ways, and record requests and answers. One test has logs
//! in memory. The other one has logs on disks, and applies every fault. Short runs are part of the
//! normal tests. `NEARSTATE_CHAOS=200` runs 200 kills and 200 pauses in memory.
//! `NEARSTATE_CHAOS_MINUTES` sets the duration with disks. `NEARSTATE_CHAOS_SEED` repeats the
//! random choices of a run, but not the timing of the system.
//!
//! Clients, replicas and checks are those of the simulator, which explains the properties.

mod cluster;
mod host;
mod load;
mod record_file;
mod replica;
mod wires;

use cluster::{Cluster, Cut, Fault, Faults};
use nearstate::store::ShardId;
use nearstate::store::host::clock::wall_ms;
use nearstate_sim::dice::Dice;
use nearstate_sim::evidence::{SHARDS, Violation, check};
use nearstate_test_needs::{Need, skip};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Number of kills, and of pauses, in a short run.
const SHORT: u64 = 5;
/// At most one in this many operations may have an unknown outcome.
const UNKNOWN_ONE_OF: usize = 20;
/// Largest number of printed violations.
const SHOWN: usize = 20;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is to be a number, not {text:?}")))
}

/// Plans equal numbers of kills, pauses, and interrupted or slow connections, and some leader
/// transfers and clock jumps, in random order. Half of the pauses are long, and a quarter happen
/// during a leader transfer.
fn plan(each: u64, dice: &mut Dice) -> Vec<Fault> {
    let mut plan = Vec::new();
    for turn in 0..each {
        plan.push(Fault::Kill);
        plan.push(match turn % 4 {
            0 => Fault::Pause,
            1 => Fault::PauseInHandOver,
            _ => Fault::LongPause,
        });
        plan.push(match turn % 5 {
            0 => Fault::Cut(Cut::Out),
            1 => Fault::Cut(Cut::In),
            2 => Fault::Cut(Cut::Both),
            3 => Fault::Cut(Cut::One),
            _ => Fault::Slow,
        });
        if turn % 4 == 0 {
            plan.extend([Fault::HandOver, Fault::WallClock]);
        }
    }
    dice.shuffle(&mut plan);
    plan
}

/// Plans every fault for which the test has the permission.
fn plan_with_disks(cluster: &mut Cluster, dice: &mut Dice) -> Vec<Fault> {
    let cut = [Cut::Out, Cut::In, Cut::Both, Cut::One][dice.below(4) as usize];
    let pause = [Fault::Pause, Fault::LongPause, Fault::PauseInHandOver][dice.below(3) as usize];
    let mut plan = vec![Fault::Storm, Fault::Rolling, Fault::Restart, Fault::Kill];
    plan.extend([pause, Fault::Cut(cut), Fault::Slow, Fault::HandOver, Fault::WallClock]);
    let (disks, clocks) = cluster.can_have().unwrap();
    if disks {
        plan.extend([Fault::FullDisk, Fault::FullDisks]);
    } else {
        skip(Need::Root, "full disks: only root can mount small ones");
    }
    if clocks {
        plan.push(Fault::OtherClock);
    } else {
        skip(Need::Root, "other clocks: only root can make a time namespace, by `unshare`");
    }
    dice.shuffle(&mut plan);
    plan
}

/// Only one cluster runs at a time.
static TURN: Mutex<()> = Mutex::new(());

/// A cluster under faults.
struct Trial {
    seed: u64,
    began: Instant,
    cluster: Cluster,
    done: u64,
}

impl Trial {
    fn begin(have_disks: bool) -> (Self, Dice) {
        let seed = number("NEARSTATE_CHAOS_SEED").unwrap_or_else(wall_ms);
        println!("chaos: seed {seed}, {}", if have_disks { "disks" } else { "in memory" });
        let began = Instant::now();
        let mut dice = Dice::new(seed);
        let cluster = Cluster::form(dice.word(), have_disks).unwrap();
        (Self { seed, began, cluster, done: 0 }, dice)
    }

    fn strike(&mut self, plan: &[Fault]) {
        for fault in plan {
            if let Err(error) = self.cluster.strike(*fault) {
                let Self { seed, done, .. } = self;
                panic!("{fault:?} after {done} others (seed {seed}): {error}");
            }
            self.done += 1;
            if self.done.is_multiple_of(50) {
                println!("chaos: {} faults, {:.0?}", self.done, self.began.elapsed());
            }
        }
    }

    /// Checks all recorded answers.
    fn judge(mut self) -> Faults {
        let voters = self.cluster.settle().unwrap();
        let seed = self.seed;
        let faults = self.cluster.faults;
        let ran = self.began.elapsed();
        let history = record_file::history(self.cluster.records()).unwrap();
        let voters = (1..=SHARDS).map(|shard| (ShardId(shard), voters.clone())).collect();
        let violations = check(&history, &voters);
        let checked = self.began.elapsed() - ran;
        println!("chaos: seed {seed}: {faults:?} in {ran:.0?}; checked in {checked:.0?}");
        println!("chaos: {}", history.summary());
        println!("chaos: {} violations", violations.len());
        for Violation { property, text } in violations.iter().take(SHOWN) {
            println!("chaos: {property}: {text}");
        }
        if !violations.is_empty() {
            println!("chaos: the records are kept in {}", self.cluster.keep_records().display());
        }
        assert!(violations.is_empty(), "promises were broken (seed {seed}), see above");
        assert!(history.every_way_was_taken(), "reads of every kind: {}", history.summary());
        assert!(history.reads_at_followers() > 0, "followers read: {}", history.summary());
        let unknown = history.unknown();
        let operations = history.operations();
        assert!(unknown * UNKNOWN_ONE_OF <= operations, "{unknown} of {operations} are unknown");
        faults
    }
}

#[test]
fn owners_that_are_killed_or_stopped_break_no_promise() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let each = number("NEARSTATE_CHAOS").unwrap_or(SHORT);
    let (mut trial, mut dice) = Trial::begin(false);
    trial.strike(&plan(each, &mut dice));
    let faults = trial.judge();
    let done = (faults.kills, faults.pauses, faults.cuts + faults.slow);
    assert_eq!(done, (each, each, each), "every fault counts");
    assert!(faults.succeeded_pauses > 0, "owners woke up with another one in their place");
}

#[test]
fn owners_with_disks_come_back_and_break_no_promise() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let long = Duration::from_secs(60 * number("NEARSTATE_CHAOS_MINUTES").unwrap_or(0));
    let (mut trial, mut dice) = Trial::begin(true);
    loop {
        let plan = plan_with_disks(&mut trial.cluster, &mut dice);
        trial.strike(&plan);
        if trial.began.elapsed() >= long {
            break;
        }
    }
    trial.judge();
}

#[test]
#[ignore = "one node of the cluster, in a process of its own: started by the other test"]
fn a_node() {
    // Without a role, this is not a node's process.
    let Ok(description) = std::env::var(replica::VARIABLE) else { return };
    replica::run(&description).unwrap();
}
