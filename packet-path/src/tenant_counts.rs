//! What one pipe counts for one tenant, and the pipe's shares of the tenant's rates.

use crate::counters::raise;
use crate::edge_drop::EdgeDrop;
use crate::frame::FRAME_BYTES;
use crate::function_counts::CountTable;
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_placement::Side;
use nearstate_placement::system::usage::Usage;
use nearstate_store::{Region, Time};
use std::sync::{Arc, OnceLock};

/// A tenant may use up the rate of this time at once.
const BURST_NS: u64 = 100_000_000;
/// It may always send so many packets at once, however low its rate is.
const BURST_MIN: u64 = 64;
/// The parts of a nanosecond in which the cost of a packet or a byte is kept.
const COST_PARTS: u64 = 4096;

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// A rate with a quota. The pipe spends, and another thread sets its share.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Rate {
    /// The time that one unit costs, in [`COST_PARTS`]. 0 is no limit.
    cost: AtomicU64,
    /// The time up to which the share is spent, in nanoseconds and their parts.
    spent_until_ns: AtomicU64,
    parts: AtomicU64,
    offered: AtomicU64,
}

impl Rate {
    /// Sets the share in units a second. `None` is no limit.
    pub fn set_share(&self, per_s: Option<f64>) {
        let cost = per_s.map_or(0, |per_s| (1e9 * COST_PARTS as f64 / per_s.max(0.1)) as u64 + 1);
        self.cost.store(cost, Ordering::Relaxed);
    }

    /// Spends one unit, if the share has one left.
    #[inline]
    pub(crate) fn admits(&self, now: Time) -> bool {
        let cost = read(&self.cost);
        if cost == 0 {
            return true;
        }
        let burst_ns = BURST_NS.max(BURST_MIN * cost / COST_PARTS);
        self.admits_within(now, 1, burst_ns, 2 * burst_ns)
    }

    /// Spends the bytes of a packet, unless the share is spent for more than `burst_ns` ahead.
    #[inline]
    pub(crate) fn admits_bytes(&self, now: Time, bytes: u64, burst_ns: u64) -> bool {
        let longest_ns = (FRAME_BYTES as u64 * read(&self.cost)).div_ceil(COST_PARTS);
        self.admits_within(now, bytes, burst_ns, longest_ns)
    }

    #[inline(always)]
    fn admits_within(&self, now: Time, units: u64, burst_ns: u64, debt_ns: u64) -> bool {
        if read(&self.spent_until_ns) > now.0 + burst_ns {
            raise(&self.offered, units);
            // The debt of a small share must not outlast that share.
            if read(&self.spent_until_ns) > now.0 + burst_ns + debt_ns {
                self.spent_until_ns.store(now.0 + burst_ns, Ordering::Relaxed);
            }
            return false;
        }
        self.spend(now, units);
        true
    }

    /// Spends units even beyond the share. Later ones make up for that.
    #[inline]
    pub(crate) fn spend(&self, now: Time, units: u64) {
        raise(&self.offered, units);
        let parts = read(&self.parts) + units * read(&self.cost);
        let until_ns = read(&self.spent_until_ns).max(now.0) + parts / COST_PARTS;
        self.spent_until_ns.store(until_ns, Ordering::Relaxed);
        self.parts.store(parts % COST_PARTS, Ordering::Relaxed);
    }

    /// Returns the units that were asked for under a limit.
    pub fn offered(&self) -> u64 {
        read(&self.offered)
    }
}

/// The accounts of one pipe in the memory of the kernel path; see `struct account` of its program.
#[derive(Debug)]
pub(crate) struct KernelAccounts {
    region: Region,
    /// The number that has been free longest comes first, so the program has finished with it.
    free: ArrayQueue<u16>,
}

impl KernelAccounts {
    /// Twice the most tenants, because a removed one keeps its account until its last report.
    pub(crate) const COUNT: usize = 4096;
    pub(crate) const WORDS: usize = 8;
    /// The account of the tenant `default`, which is always open.
    pub(crate) const DEFAULT: u16 = 0;

    pub(crate) fn new(region: Region) -> Self {
        let free = ArrayQueue::new(Self::COUNT);
        for number in 1..Self::COUNT as u16 {
            free.push(number).expect("the queue has room for all numbers");
        }
        Self { region, free }
    }

    fn words(&self, number: u16) -> &[AtomicU64; Self::WORDS] {
        &self.region.words().as_chunks().0[usize::from(number)]
    }

    /// Returns the packets and bytes from inside, and then those from outside.
    pub(crate) fn usage(&self, number: u16) -> &[AtomicU64] {
        &self.words(number)[1..]
    }

    /// Returns the word with the only epoch in which the lines of an account count.
    pub(crate) fn epoch(&self, number: u16) -> &AtomicU64 {
        &self.words(number)[0]
    }
}

/// The account in which the kernel path counts for a tenant. It lasts as long as the counters.
#[derive(Debug)]
struct KernelAccount {
    all: Arc<KernelAccounts>,
    number: u16,
}

impl KernelAccount {
    fn usage(&self) -> Usage {
        let [_, packets_out, bytes_out, packets_in, bytes_in, ..] =
            self.all.words(self.number).each_ref().map(read);
        [packets_out, bytes_out, packets_in, bytes_in, 0].into()
    }
}

impl Drop for KernelAccount {
    fn drop(&mut self) {
        self.all.free.push(self.number).expect("the queue has room for all numbers");
    }
}

/// The counters of one tenant in one pipe. Only the pipe's thread raises them.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct TenantCounts {
    /// Packets and IP bytes that have left, by their side. Each packet touches only this line of
    /// the processor's cache.
    left: [[AtomicU64; 2]; 2],
    pub packets: Rate,
    pub new_flows: Rate,
    /// The IP bytes that the policer sees.
    pub bytes: Rate,
    flows: AtomicU64,
    edge_drops: [AtomicU64; EdgeDrop::ALL.len()],
    drops: [AtomicU64; DropReason::ALL.len()],
    pub functions: CountTable,
    kernel: OnceLock<KernelAccount>,
}

impl Default for TenantCounts {
    fn default() -> Self {
        let (left, packets, new_flows, bytes, flows, edge_drops, functions) = Default::default();
        let drops = [const { AtomicU64::new(0) }; DropReason::ALL.len()];
        let kernel = OnceLock::new();
        Self { left, packets, new_flows, bytes, flows, edge_drops, drops, functions, kernel }
    }
}

impl TenantCounts {
    /// Returns a word in the line of the processor's cache that each packet changes.
    #[inline(always)]
    pub(crate) const fn first_word(&self) -> &AtomicU64 {
        &self.left[0][0]
    }

    #[inline]
    pub(crate) fn add_left(&self, side: Side, packets: u64, bytes: u64) {
        let [all_packets, all_bytes] = &self.left[side as usize];
        raise(all_packets, packets);
        raise(all_bytes, bytes);
    }

    pub(crate) fn add_flow(&self) {
        raise(&self.flows, 1);
    }

    #[inline]
    pub(crate) fn add_drops(&self, reason: DropReason, packets: u64) {
        raise(&self.drops[reason as usize], packets);
    }

    pub(crate) fn add_edge_drops(&self, why: EdgeDrop, packets: u64) {
        raise(&self.edge_drops[why as usize], packets);
    }

    /// Returns the number of the tenant's account in the kernel path; `None` if all are taken.
    pub(crate) fn kernel_account(&self, all: &Arc<KernelAccounts>) -> Option<u16> {
        if let Some(open) = self.kernel.get() {
            return Some(open.number);
        }
        let number = all.free.pop()?;
        all.words(number).iter().for_each(|word| word.store(0, Ordering::Release));
        Some(self.kernel.get_or_init(|| KernelAccount { all: all.clone(), number }).number)
    }

    /// Returns the totals since the pipe has the tenant, with those of its flows in the kernel.
    pub fn usage(&self) -> Usage {
        let [to_inside, to_outside] = &self.left;
        let all = [&to_outside[0], &to_outside[1], &to_inside[0], &to_inside[1], &self.flows];
        let mut usage = Usage::from(all.map(read));
        usage.add(self.kernel.get().map(KernelAccount::usage).unwrap_or_default());
        usage
    }

    /// Returns the names of the reasons with dropped packets.
    pub fn drops(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let fixed = DropReason::ALL.iter().map(|reason| reason.name());
        let names = fixed.chain(EdgeDrop::ALL.map(|why| why.term().name));
        names.zip(self.drops.iter().chain(&self.edge_drops).map(read)).filter(|it| it.1 > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gets_its_share_and_one_burst() {
        for (per_s, burst) in [(20.0, 64), (50_000.0, 5000), (3e6, 300_000)] {
            let rate = Rate::default();
            rate.set_share(Some(per_s));
            let passed = (0..4_000_000).filter(|at| rate.admits(Time(at * 250))).count() as f64;
            let expected = per_s + f64::from(burst);
            assert!((passed - expected).abs() <= 2.0 + expected / 1e4, "{passed} at {per_s}");
            assert_eq!(rate.offered(), 4_000_000);
        }
    }
}
