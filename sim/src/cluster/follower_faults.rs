//! Faults that hit followers while they hold replica leases. Most other faults hit owners.
//!
//! An owner's apply waits for such a follower, so these faults also delay it.

use crate::cluster::{Cluster, MS, Order, Phase, shards};
use crate::dice::{Dice, mix};
use crate::log;
use crate::world::fault_targets::Aim;
use crate::world::faults::{Kind, Scenario, draw_ns};
use crate::world::network::{HostId, Link};
use nearstate_store::{NodeId, ShardId};

/// Whether the followers of a simulation read their replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Followers {
    /// They read at the owners.
    Idle,
    /// Those of the present release read their replicas.
    Reading,
    /// They read their replicas, and further faults aim at them while they do.
    Troubled,
}

impl Followers {
    /// Draws from a generator of its own, so that the seed's scenario stays the same.
    pub(crate) fn draw(dice: &Dice, scenario: &Scenario) -> Self {
        // The other targets need calm links, or whole groups.
        let may_trouble =
            matches!(scenario.aim, Aim::Anything | Aim::Leases | Aim::Moves | Aim::Upgrades);
        match mix(dice.clone().word()) % 8 {
            0 => Self::Idle,
            1..5 if may_trouble => Self::Troubled,
            _ => Self::Reading,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Idle => "followers read at owners",
            Self::Reading => "followers read their replicas",
            Self::Troubled => "followers read their replicas, and faults aim at them",
        }
    }
}

/// A follower with a replica lease.
#[derive(Clone, Copy, Debug)]
struct Holder {
    shard: ShardId,
    host: HostId,
    owner: HostId,
}

impl Cluster {
    /// Injects a fault at a holder, if there is one, and schedules the next one.
    pub(crate) fn trouble_a_holder(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        let lease_ns = self.scenario.timing.lease_ms * MS;
        let holders = self.holders();
        if let Some(holder) = holders.get(self.dice.below(holders.len() as u64) as usize) {
            if self.scenario.aim == Aim::Leases && self.dice.below(2) == 0 {
                self.silence_slowest(&holders, lease_ns);
            } else {
                self.trouble(*holder, lease_ns);
            }
            self.faults.at_holders += 1;
            self.simulation.collect_arrivals();
        }
        let next = self.soon(50 * MS..=600 * MS);
        self.simulation.order(next, Order::TroubleHolder);
    }

    fn holders(&self) -> Vec<Holder> {
        let now = self.simulation.now;
        let owners = shards().filter_map(|it| Some((it, self.host_of(self.leader(it)?.leader?)?)));
        let of_shard = |(shard, owner): (ShardId, HostId)| {
            let holding = self.members().filter(move |(_, process)| process.is_holder(shard, now));
            holding.map(move |(host, _)| Holder { shard, host, owner })
        };
        owners.flat_map(of_shard).collect()
    }

    fn trouble(&mut self, Holder { shard, host, owner }: Holder, lease_ns: u64) {
        let appends = (owner, host);
        let answers = (host, owner);
        let brief_ns = lease_ns / 8..=3 * lease_ns;
        let is_durable = self.scenario.is_durable;
        match self.dice.below(16) {
            0..3 => self.pause(host, brief_ns),
            3..5 => self.cut_for(vec![appends], brief_ns),
            5 => self.cut_for(vec![answers], brief_ns),
            6..9 => self.slow_for(appends, lease_ns),
            9 => self.slow_for(answers, lease_ns),
            // Under load the follower then needs a snapshot.
            10 => self.cut_for(vec![appends, answers], 1_000 * MS..=3_000 * MS),
            11 if is_durable || self.can_lose_one() => {
                self.end(host, true, is_durable);
                self.faults.add(Kind::Kill);
            }
            // The owner changes while appended entries wait for the holder.
            12..15 => {
                self.slow_for(appends, lease_ns);
                if self.hand_over(shard) {
                    self.faults.add(Kind::HandOver);
                }
            }
            _ => {
                self.cut_for(vec![appends], brief_ns);
                let soon = self.soon(lease_ns / 16..=lease_ns / 2);
                self.simulation.order(soon, Order::KillOwner(shard));
            }
        }
    }

    /// Cuts off the holder with the slowest clock against its owner's, so that its lease runs out.
    fn silence_slowest(&mut self, holders: &[Holder], lease_ns: u64) {
        let mut drift = |host| self.simulation.host_state(host).hardware.rate.drift_ppm;
        let slowest = holders.iter().min_by_key(|it| drift(it.host) - drift(it.owner));
        if let Some(&Holder { host, owner, .. }) = slowest {
            self.cut_for(vec![(host, owner), (owner, host)], lease_ns..=2 * lease_ns);
        }
    }

    /// Delays a link for a few leases.
    fn slow_for(&mut self, link: Link, lease_ns: u64) {
        let by_ns = draw_ns(&mut self.dice, lease_ns / 16..=2 * lease_ns);
        let (from, to) = link;
        log::note_for(NodeId(0), format!("{from} is slow to {to} by {} us", by_ns / 1000));
        self.simulation.common.network.slow(link, by_ns);
        let until = self.soon(lease_ns..=8 * lease_ns);
        self.simulation.order(until, Order::EndDelay(link));
    }

    /// Kills the owner of a shard, if the cluster survives that.
    pub(crate) fn kill_owner(&mut self, shard: ShardId) {
        let is_durable = self.scenario.is_durable;
        if self.phase == Phase::Faults
            && (is_durable || self.can_lose_one())
            && let Some(owner) = self.leader(shard).and_then(|it| self.host_of(it.leader?))
        {
            self.end(owner, true, is_durable);
            self.faults.add(Kind::Kill);
            self.simulation.collect_arrivals();
        }
    }
}
