//! Operators change the key of a running cluster again and again, while everything else fails.
//!
//! They take the steps of the manual: all hosts get one file before the next step begins. The
//! running processes read the new file at once. Every pair of nodes then has two connections for a
//! moment, so its messages may arrive in another order than they were sent.

use crate::cluster::{Cluster, MS, Order};
use crate::processes::simulation::Simulation;
use core::ops::RangeInclusive;
use nearstate_store::net::cluster_key::KEY_BYTES;
use nearstate_store::{ClusterKey, Time};

/// Time between the changes of two hosts.
const PAUSE_NS: RangeInclusive<u64> = MS..=256 * MS;
/// Steps that replace one key.
const STEPS: u64 = 3;

/// Returns the key file after this many steps.
fn file_after(steps: u64) -> ClusterKey {
    let key = |number: u64| [number as u8; KEY_BYTES];
    let old = key(steps / STEPS);
    let new = key(steps / STEPS + 1);
    match steps % STEPS {
        0 => ClusterKey::new(old),
        1 => ClusterKey::changing(old, new),
        _ => ClusterKey::changing(new, old),
    }
}

/// Gives each host its own copy of the first key file, and schedules the first change.
pub(crate) fn begin(simulation: &mut Simulation<Order>) {
    for host_state in &mut simulation.hosts {
        host_state.hardware.key = Some(file_after(0));
    }
    simulation.order(Time(0), Order::ChangeKey(0));
}

impl Cluster {
    /// Changes the key file of the next host. `changes` is the number of changes so far.
    pub(crate) fn change_key(&mut self, changes: u64) {
        let hosts = self.simulation.hosts.len() as u64;
        let host_state = &self.simulation.hosts[(changes % hosts) as usize];
        if let Some(key) = &host_state.hardware.key {
            // The host's process has a copy, which follows.
            key.replace(&file_after(changes / hosts + 1));
        }
        let next = self.soon(PAUSE_NS);
        self.simulation.order(next, Order::ChangeKey(changes + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_successive_files_have_a_common_key_that_opens_connections() {
        for steps in 0..10 {
            let [before, after] = [steps, steps + 1].map(|steps| file_after(steps).names());
            assert!(after.contains(&before[0]) && before.contains(&after[0]), "{steps}");
            assert_ne!(before, after);
        }
    }
}
