//! Chooses for each slot of another owner whether this node reads the state or forwards the packet
//! (`remote = "auto"`), by measured delays.
//!
//! A table in shared memory is always read: that takes less time than any message. All other owners
//! are reached by messages or by a network card. The delay of both ways is measured under the
//! present load, and the faster one is used. For one of 64 slots the other way is used, so that
//! its delay stays known. Every two seconds these are other slots.
//!
//! Finding the slot of a packet costs half as much as forwarding it. So while all tables are at
//! hand, a busy thread looks only at samples of its packets.

use super::slot_arrivals::SlotArrivals;
use core::sync::atomic::{AtomicU32, Ordering};
use nearstate_store::{ShardId, SlotId, Time};
use std::sync::Arc;

/// One of so many slots uses the slower way.
const TRIALS: u16 = 64;
/// How long the same slots use the slower way, and how often the ways are compared.
const TRIAL_MS: u64 = 2_000;
/// The other way must be faster by this factor, in percent, before it is used.
const ADVANTAGE_PERCENT: u64 = 125;
/// Time without a packet for a distant owner after which a busy thread takes samples.
const NEAR_MS: u64 = 100;
/// Smallest burst of a busy thread.
const BUSY_PACKETS: usize = 8;
/// One of so many bursts is a sample.
const SAMPLED_BURSTS: u32 = 16;
/// Delay that stands for a lost message.
pub const LOST_NS: u64 = 500_000_000;

/// Measured delays of both ways to the owner of each shard. Each delay has one writing thread.
#[derive(Debug)]
pub struct RemoteDelays {
    by_shard: Box<[[AtomicU32; 2]]>,
}

/// A way to process a packet for which another node owns the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// This node reads the state.
    Read,
    /// The owner gets the packet.
    Forward,
}

impl Way {
    const fn other(self) -> Self {
        match self {
            Self::Read => Self::Forward,
            Self::Forward => Self::Read,
        }
    }
}

impl RemoteDelays {
    /// Returns unknown delays for shards below `shards`.
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self { by_shard: (0..shards).map(|_| Default::default()).collect() }
    }

    /// Adds a measurement to the moving average.
    pub fn add(&self, shard: ShardId, way: Way, ns: u64) {
        let Some(delays) = self.by_shard.get(usize::from(shard.0)) else { return };
        let delay = &delays[way as usize];
        let old = u64::from(delay.load(Ordering::Relaxed));
        let new = ns.clamp(1, LOST_NS);
        let average = if old == 0 { new } else { (old * 7 + new).div_ceil(8) };
        delay.store(average as u32, Ordering::Relaxed);
    }

    /// Returns whether reads are known to be faster than forwarded packets.
    #[must_use]
    pub fn favour_reads(&self, shard: ShardId) -> bool {
        let [read, forward] = [Way::Read, Way::Forward].map(|way| self.ns(shard, way));
        read.zip(forward).is_some_and(|(read, forward)| read < forward)
    }

    /// Returns the average delay, or `None` if nothing was measured.
    #[must_use]
    pub fn ns(&self, shard: ShardId, way: Way) -> Option<u64> {
        let delay = self.by_shard.get(usize::from(shard.0))?[way as usize].load(Ordering::Relaxed);
        (delay > 0).then_some(delay.into())
    }
}

/// The choice of a packet thread.
#[derive(Debug)]
pub struct RemoteChoice {
    delays: Arc<RemoteDelays>,
    arrivals: Arc<SlotArrivals>,
    ways: Vec<Option<Way>>,
    next_comparison: Time,
    trial: u16,
    /// The read under measurement: its token and shard, and when it began.
    sample: Option<(u64, ShardId, Time)>,
    /// Time of the last packet for a distant owner.
    last_distant: Time,
    /// Bursts that were not looked at since the last sample.
    bursts_skipped: u32,
    /// Number of packets for which each packet of this burst stands.
    weight: u32,
}

impl RemoteChoice {
    /// Returns the choice for a thread.
    #[must_use]
    pub fn new(delays: Arc<RemoteDelays>, arrivals: Arc<SlotArrivals>) -> Self {
        let ways = vec![None; delays.by_shard.len()];
        Self {
            delays,
            arrivals,
            ways,
            next_comparison: Time(0),
            trial: 0,
            sample: None,
            last_distant: Time(0),
            bursts_skipped: 0,
            weight: 1,
        }
    }

    /// Decides whether the ways of a burst's packets are chosen. If not, all of them stay here.
    pub fn looks_at_burst(&mut self, now: Time, packets: usize) -> bool {
        self.weight = 1;
        if packets < BUSY_PACKETS || now < self.last_distant.plus_ms(NEAR_MS) {
            return true;
        }
        (self.bursts_skipped, self.weight) =
            ((self.bursts_skipped + 1) % SAMPLED_BURSTS, SAMPLED_BURSTS);
        self.bursts_skipped == 0
    }

    /// Counts a packet that has arrived.
    pub fn count(&self, slot: SlotId) {
        self.count_many(slot, 1);
    }

    /// Counts packets that have arrived, such as the segments of a long frame.
    pub fn count_many(&self, slot: SlotId, packets: u32) {
        self.arrivals.count_many(slot, packets * self.weight);
    }

    /// Chooses the way of a packet. Until both ways are measured, a card reads, and the other
    /// packets are forwarded: that needs one message instead of two.
    pub fn choose(&mut self, now: Time, (shard, slot): (ShardId, SlotId), has_card: bool) -> Way {
        self.last_distant = now;
        if now >= self.next_comparison {
            self.next_comparison = now.plus_ms(TRIAL_MS);
            self.trial = (self.trial + 1) % TRIALS;
            self.compare();
        }
        let first = if has_card { Way::Read } else { Way::Forward };
        let way = self.ways.get(usize::from(shard.0)).copied().flatten().unwrap_or(first);
        if slot.0 % TRIALS == self.trial { way.other() } else { way }
    }

    fn compare(&mut self) {
        for (shard, way) in self.ways.iter_mut().enumerate() {
            let delay = |way| self.delays.ns(ShardId(shard as u16), way);
            let (Some(read), Some(forward)) = (delay(Way::Read), delay(Way::Forward)) else {
                continue;
            };
            *way = match way {
                Some(Way::Read) if forward * ADVANTAGE_PERCENT < read * 100 => Some(Way::Forward),
                Some(Way::Forward) if read * ADVANTAGE_PERCENT < forward * 100 => Some(Way::Read),
                Some(way) => Some(*way),
                None if read < forward => Some(Way::Read),
                None => Some(Way::Forward),
            };
        }
    }

    /// Notes that a read has begun which is answered later. One read at a time is measured.
    pub fn begin_read(&mut self, now: Time, shard: ShardId, token: u64) {
        self.sample.get_or_insert((token, shard, now));
    }

    /// Notes that a read was answered.
    pub fn end_read(&mut self, now: Time, token: u64, has_failed: bool) {
        if let Some((_, shard, began)) = self.sample.take_if(|sample| sample.0 == token) {
            let ns = if has_failed { LOST_NS } else { now.since_ns(began) };
            self.delays.add(shard, Way::Read, ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn choice() -> RemoteChoice {
        RemoteChoice::new(Arc::new(RemoteDelays::new(2)), Arc::new(SlotArrivals::new(64)))
    }

    /// Returns the way of most slots after both delays have been measured often.
    fn way_after(choice: &mut RemoteChoice, now: &mut Time, [read, forward]: [u64; 2]) -> Way {
        for _ in 0..64 {
            choice.delays.add(SHARD, Way::Read, read);
            choice.delays.add(SHARD, Way::Forward, forward);
        }
        *now = now.plus_ms(TRIAL_MS);
        let ways = (0..TRIALS).map(|slot| choice.choose(*now, (SHARD, SlotId(slot)), false));
        let reads = ways.filter(|way| *way == Way::Read).count();
        match reads {
            1 => Way::Forward,
            63 => Way::Read,
            other => panic!("one slot is on trial, and {other} are read"),
        }
    }

    #[test]
    fn the_faster_way_is_used_once_it_is_clearly_faster() {
        let mut choice = choice();
        let mut now = Time(1);
        let mut after = |delays| way_after(&mut choice, &mut now, delays);
        assert_eq!(after([50_000, 60_000]), Way::Read);
        assert_eq!(after([60_000, 50_000]), Way::Read, "not faster by a quarter");
        assert_eq!(after([70_000, 50_000]), Way::Forward);
        assert_eq!(after([50_000, 60_000]), Way::Forward);
        assert_eq!(after([50_000, LOST_NS]), Way::Read, "messages are lost");
    }

    #[test]
    fn a_busy_thread_takes_samples_until_a_packet_has_a_distant_owner() {
        let mut choice = choice();
        let now = Time(0).plus_ms(1_000);
        let looked_at = |choice: &mut RemoteChoice, now, packets| {
            let looks = |_: &u32| {
                let looks = choice.looks_at_burst(now, packets);
                (0..packets).filter(|_| looks).for_each(|_| choice.count(SlotId(1)));
                looks
            };
            (0..64).filter(looks).count()
        };
        assert_eq!([32, 1].map(|packets| looked_at(&mut choice, now, packets)), [4, 64]);
        assert_eq!(choice.arrivals.take(&mut vec![]), [(SlotId(1), 64 * 33)]);
        choice.choose(now, (SHARD, SlotId(0)), false);
        assert_eq!(looked_at(&mut choice, now.plus_ms(NEAR_MS - 1), 32), 64);
        assert_eq!(looked_at(&mut choice, now.plus_ms(NEAR_MS), 32), 4);
    }

    #[test]
    fn unmeasured_owners_are_read_by_card_and_get_packets_otherwise() {
        let mut choice = choice();
        let mut choose = |has_card| choice.choose(Time(1), (SHARD, SlotId(0)), has_card);
        assert_eq!((choose(true), choose(false)), (Way::Read, Way::Forward));
    }

    #[test]
    fn one_read_at_a_time_is_measured() {
        let mut choice = choice();
        let delays = choice.delays.clone();
        choice.begin_read(Time(1_000), SHARD, 7);
        choice.begin_read(Time(2_000), SHARD, 8);
        choice.end_read(Time(3_000), 8, false);
        assert_eq!(delays.ns(SHARD, Way::Read), None);
        choice.end_read(Time(4_000), 7, false);
        assert_eq!(delays.ns(SHARD, Way::Read), Some(3_000));
        choice.begin_read(Time(5_000), SHARD, 9);
        choice.end_read(Time(6_000), 9, true);
        assert!(delays.ns(SHARD, Way::Read).unwrap() > 60_000_000, "a lost read counts much");
    }
}
