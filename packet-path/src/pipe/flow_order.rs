//! Keeps the packets of a flow in order while some of them are parked.
//!
//! A parked packet *claims* keys: the first key that it reads, and the keys that it writes. If the
//! first key of a later packet is claimed, the packet waits in the queue of that claim. When the
//! holder is done, the first packet of the queue takes over the claim and is processed. So packets
//! of a flow never overtake each other, and no packet is processed while a change that it depends
//! on is undecided. A flow without state reads no key, so its packets use [`stateless_key`].
//!
//! **Invariant:** There are no deadlocks. A packet joins a queue only when it holds no claims, or
//! when it holds claims of its flow and needs the record of its datagram. Holders of a record's
//! claim never wait for other packets (`fragments`). Test:
//! `with_any_failures_packets_stay_in_order_and_end_once`.
//!
//! The claims are in a fixed array, and a hash table with chaining finds them by key. Packets are
//! identified by their parking place. Allocates only at creation, and never reads a packet.

use crate::nf::state_key;
use nearstate_placement::FlowTuple;
use nearstate_store::{Key, TenantId};

/// Marks the end of a list: no claim or no packet.
const NONE: u32 = u32::MAX;
/// Keys that one packet claims to keep others behind it: its first key, and the record of a
/// fragment.
pub(super) const FIRST_KEYS: usize = 2;
/// Number of key groups. A key's hash selects its group. If a group has no claims, its keys are
/// free, and the key itself is not needed for the check.
const GROUPS: usize = 1 << 12;
/// Claims for each parking place: the keys above, and on average two keys that the packet writes.
const CLAIMS_PER_PARKED: usize = FIRST_KEYS + 2;

/// Returns the key that orders the packets of a flow without state. Only its fragments wait.
#[inline]
pub(super) fn stateless_key(tenant: TenantId, tuple: &FlowTuple) -> Key {
    state_key::firewall(tenant, tuple)
}

/// Returns the group of a hash.
const fn group_of(hash: u64) -> u16 {
    (hash >> 32) as u16 % GROUPS as u16
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    key: Key,
    hash: u64,
    holder: u32,
    first_waiter: u32,
    last_waiter: u32,
    /// The next claim in the same hash bucket, or in the list of free claims.
    next_in_bucket: u32,
    /// The next claim of the same holder.
    next_of_holder: u32,
}

/// The claims of all parked packets. See the module documentation.
#[derive(Debug)]
pub(super) struct FlowOrder {
    seed: u64,
    buckets: Box<[u32]>,
    claims: Box<[Claim]>,
    free: u32,
    used: usize,
    /// Number of claims in each group.
    groups: Box<[u32; GROUPS]>,
    /// For each parked packet: its first claim.
    first_claim_of: Box<[u32]>,
    /// For each parked packet: the next packet in the same queue.
    next_waiter: Box<[u32]>,
}

impl FlowOrder {
    /// Creates the claims for a number of parking places. The secret seed prevents senders from
    /// choosing keys that share a bucket.
    pub(super) fn new(places: usize, seed: u64) -> Self {
        let room = places * CLAIMS_PER_PARKED;
        assert!(room < NONE as usize, "claims are numbered by 32 bits");
        let empty = Claim {
            key: Key([0; 5]),
            hash: 0,
            holder: NONE,
            first_waiter: NONE,
            last_waiter: NONE,
            next_in_bucket: NONE,
            next_of_holder: NONE,
        };
        let mut claims = vec![empty; room].into_boxed_slice();
        for (next, claim) in (1..room as u32).zip(claims.iter_mut()) {
            claim.next_in_bucket = next;
        }
        Self {
            seed,
            buckets: vec![NONE; room.next_power_of_two()].into_boxed_slice(),
            claims,
            free: if room == 0 { NONE } else { 0 },
            used: 0,
            groups: Box::new([0; GROUPS]),
            first_claim_of: vec![NONE; places].into_boxed_slice(),
            next_waiter: vec![NONE; places].into_boxed_slice(),
        }
    }

    /// Whether there are no claims. Every packet makes this check, so it must be cheap.
    pub(super) const fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Returns the number of free claims.
    pub(super) const fn room(&self) -> usize {
        self.claims.len() - self.used
    }

    #[inline]
    fn hash(&self, key: &Key) -> u64 {
        key.0.iter().fold(self.seed, |hash, word| {
            let wide = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15_u128;
            (wide >> 64) as u64 ^ wide as u64
        })
    }

    fn bucket(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    /// Returns the group of a key.
    #[inline]
    pub(super) fn group(&self, key: &Key) -> u16 {
        group_of(self.hash(key))
    }

    /// Whether any key of this group is claimed.
    #[inline]
    pub(super) fn may_be_claimed(&self, group: u16) -> bool {
        !self.is_empty() && self.groups[usize::from(group) % GROUPS] != 0
    }

    #[inline]
    fn find(&self, key: &Key, hash: u64) -> Option<u32> {
        let mut at = self.buckets[self.bucket(hash)];
        while at != NONE {
            let claim = &self.claims[at as usize];
            if claim.key == *key {
                return Some(at);
            }
            at = claim.next_in_bucket;
        }
        None
    }

    /// Whether a parked packet has claimed this key.
    #[inline(always)]
    pub(super) fn is_claimed(&self, key: &Key) -> bool {
        !self.is_empty() && self.find(key, self.hash(key)).is_some()
    }

    /// Claims a key for a parked packet. Does nothing if the key is already claimed or no claim is
    /// free. The caller ensures that neither happens for a first key.
    #[inline]
    pub(super) fn claim(&mut self, key: &Key, holder: u32) {
        let hash = self.hash(key);
        if self.free == NONE || self.find(key, hash).is_some() {
            return;
        }
        let at = self.free;
        let bucket = self.bucket(hash);
        let claim = &mut self.claims[at as usize];
        self.free = claim.next_in_bucket;
        *claim = Claim {
            key: *key,
            hash,
            holder,
            first_waiter: NONE,
            last_waiter: NONE,
            next_in_bucket: self.buckets[bucket],
            next_of_holder: self.first_claim_of[holder as usize],
        };
        self.buckets[bucket] = at;
        self.first_claim_of[holder as usize] = at;
        self.groups[usize::from(group_of(hash))] += 1;
        self.used += 1;
    }

    /// Adds a packet to the queue of a claimed key.
    pub(super) fn wait(&mut self, key: &Key, waiter: u32) {
        let at = self.find(key, self.hash(key)).expect("a packet waits only for a claimed key");
        let claim = &mut self.claims[at as usize];
        assert!(claim.holder != waiter, "a packet does not wait for itself");
        self.next_waiter[waiter as usize] = NONE;
        if claim.last_waiter == NONE {
            claim.first_waiter = waiter;
        } else {
            self.next_waiter[claim.last_waiter as usize] = waiter;
        }
        claim.last_waiter = waiter;
    }

    /// Adds a packet to the queue of a claimed key, directly behind another one or at the head.
    pub(super) fn wait_behind(&mut self, key: &Key, waiter: u32, before: Option<u32>) {
        let at = self.find(key, self.hash(key)).expect("a packet waits only for a claimed key");
        let claim = &mut self.claims[at as usize];
        let link = match before {
            Some(before) => &mut self.next_waiter[before as usize],
            None => &mut claim.first_waiter,
        };
        let next = core::mem::replace(link, waiter);
        self.next_waiter[waiter as usize] = next;
        if next == NONE {
            claim.last_waiter = waiter;
        }
    }

    /// Returns the packets in the queue of a key, in order.
    pub(super) fn waiters(&self, key: &Key) -> impl Iterator<Item = u32> + use<'_> {
        let first = self.find(key, self.hash(key)).map(|at| self.claims[at as usize].first_waiter);
        let existing = |packet: u32| (packet != NONE).then_some(packet);
        let next = move |packet: &u32| existing(self.next_waiter[*packet as usize]);
        core::iter::successors(first.and_then(existing), next)
    }

    /// Returns the packet behind a waiting one in its queue.
    pub(super) fn waiter_behind(&self, waiter: u32) -> Option<u32> {
        Some(self.next_waiter[waiter as usize]).filter(|next| *next != NONE)
    }

    /// Releases all claims of a packet. The first packet in the queue of each claim takes it over
    /// and is passed to `next_holder`.
    #[inline(always)]
    pub(super) fn release(&mut self, holder: u32, mut next_holder: impl FnMut(u32)) {
        let mut at = core::mem::replace(&mut self.first_claim_of[holder as usize], NONE);
        while at != NONE {
            let next = self.claims[at as usize].next_of_holder;
            match self.pass_to_waiter(at) {
                Some(new_holder) => next_holder(new_holder),
                None => self.remove(at),
            }
            at = next;
        }
    }

    fn pass_to_waiter(&mut self, at: u32) -> Option<u32> {
        let claim = &mut self.claims[at as usize];
        let next_holder = claim.first_waiter;
        if next_holder == NONE {
            return None;
        }
        claim.first_waiter = self.next_waiter[next_holder as usize];
        if claim.first_waiter == NONE {
            claim.last_waiter = NONE;
        }
        claim.holder = next_holder;
        claim.next_of_holder =
            core::mem::replace(&mut self.first_claim_of[next_holder as usize], at);
        Some(next_holder)
    }

    #[inline(always)]
    fn remove(&mut self, at: u32) {
        let hash = self.claims[at as usize].hash;
        let bucket = self.bucket(hash);
        self.groups[usize::from(group_of(hash))] -= 1;
        let after = self.claims[at as usize].next_in_bucket;
        if self.buckets[bucket] == at {
            self.buckets[bucket] = after;
        } else {
            let mut before = self.buckets[bucket];
            while self.claims[before as usize].next_in_bucket != at {
                before = self.claims[before as usize].next_in_bucket;
            }
            self.claims[before as usize].next_in_bucket = after;
        }
        self.claims[at as usize].next_in_bucket = self.free;
        self.free = at;
        self.used -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, VecDeque};

    fn key(number: u64) -> Key {
        Key([1, number, 0, 0, 0])
    }

    #[derive(Clone, Debug)]
    enum Step {
        Claim { key: u64, packet: u32 },
        Wait { key: u64, packet: u32 },
        Release { packet: u32 },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (0..12u64, 0..8u32).prop_map(|(key, packet)| Step::Claim { key, packet }),
            (0..12u64, 0..8u32).prop_map(|(key, packet)| Step::Wait { key, packet }),
            (0..8u32).prop_map(|packet| Step::Release { packet }),
        ]
    }

    proptest! {
        /// The model has a queue for each key. The first packet of the queue holds the claim.
        #[test]
        fn each_claim_is_a_queue(steps in proptest::collection::vec(step(), 1..200), seed: u64) {
            let mut order = FlowOrder::new(8, seed);
            let mut model: BTreeMap<u64, VecDeque<u32>> = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Claim { key: k, packet } => {
                        let waits = model.values().any(|q| q.iter().skip(1).any(|p| *p == packet));
                        if waits { continue; }
                        order.claim(&key(k), packet);
                        model.entry(k).or_insert_with(|| [packet].into());
                    }
                    Step::Wait { key: k, packet } => {
                        // Only a packet without claims that waits for nothing joins a queue.
                        if model.values().any(|q| q.contains(&packet)) { continue; }
                        if let Some(queue) = model.get_mut(&k) {
                            order.wait(&key(k), packet);
                            queue.push_back(packet);
                        }
                    }
                    Step::Release { packet } => {
                        let mut next_holders = vec![];
                        order.release(packet, |next_holder| next_holders.push(next_holder));
                        let mut expected: Vec<u32> = vec![];
                        for queue in model.values_mut().filter(|q| q[0] == packet) {
                            queue.pop_front();
                            expected.extend(queue.front());
                        }
                        model.retain(|_, queue| !queue.is_empty());
                        next_holders.sort_unstable();
                        expected.sort_unstable();
                        prop_assert_eq!(next_holders, expected);
                    }
                }
                for number in 0..12 {
                    let is_claimed = model.contains_key(&number);
                    prop_assert_eq!(order.is_claimed(&key(number)), is_claimed);
                    let waiters = model.get(&number).into_iter().flatten().skip(1).copied();
                    prop_assert!(order.waiters(&key(number)).eq(waiters));
                    prop_assert!(order.may_be_claimed(order.group(&key(number))) || !is_claimed);
                }
                prop_assert_eq!(order.is_empty(), model.is_empty());
                let claimed: u32 = order.groups.iter().sum();
                prop_assert_eq!(claimed as usize, model.len());
            }
        }
    }

    #[test]
    fn a_claim_without_room_is_ignored() {
        let mut order = FlowOrder::new(1, 0);
        for number in 0..9 {
            order.claim(&key(number), 0);
        }
        assert_eq!(order.room(), 0);
        assert!(order.is_claimed(&key(3)) && !order.is_claimed(&key(4)));
        order.release(0, |_| panic!("no packet waits"));
        assert!(order.is_empty());
    }
}
