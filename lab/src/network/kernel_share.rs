//! The share of packets that nodes forward in the kernel, by their counters.

use super::config::LabConfig;
use core::iter::Sum;

/// Packets that nodes have received. Each segment of a long frame counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PacketCounts {
    all: u64,
    /// The part of them that the kernel path has forwarded.
    in_kernel: u64,
    /// The part of them that took a detour to their owner.
    pub(crate) detoured: u64,
    /// Reads of state for them: in a follower's replica, and by asking the owner.
    pub(crate) replica_reads: u64,
    pub(crate) tcp_reads: u64,
    /// Transactions for which a packet has waited, and those of deferred changes.
    pub(crate) commits: u64,
    pub(crate) deferred_commits: u64,
}

impl PacketCounts {
    /// Reads the named counters of a node. A missing counter is 0.
    pub(crate) fn of_node(counters: &[(String, u64)]) -> Self {
        let count = |wanted| counters.iter().find(|(name, _)| name == wanted).map_or(0, |it| it.1);
        Self {
            all: count("packets_in"),
            in_kernel: count("kernel_packets"),
            detoured: count("detoured"),
            replica_reads: count("replica_reads"),
            tcp_reads: count("access:remote_tcp"),
            commits: count("commits"),
            deferred_commits: count("deferred_commits"),
        }
    }

    /// The packets after an earlier reading.
    pub(crate) const fn since(self, earlier: Self) -> Self {
        Self {
            all: self.all.saturating_sub(earlier.all),
            in_kernel: self.in_kernel.saturating_sub(earlier.in_kernel),
            detoured: self.detoured.saturating_sub(earlier.detoured),
            replica_reads: self.replica_reads.saturating_sub(earlier.replica_reads),
            tcp_reads: self.tcp_reads.saturating_sub(earlier.tcp_reads),
            commits: self.commits.saturating_sub(earlier.commits),
            deferred_commits: self.deferred_commits.saturating_sub(earlier.deferred_commits),
        }
    }

    /// The share of the kernel path; `None` if no node has received a packet.
    pub(crate) fn kernel_percent(self) -> Option<f64> {
        self.percent(self.in_kernel)
    }

    /// A count for 100 received packets.
    pub(crate) fn percent(self, count: u64) -> Option<f64> {
        (self.all > 0).then(|| count as f64 * 100.0 / self.all as f64)
    }

    /// The share of the kernel path as a cell of a table.
    pub(crate) fn kernel_percent_text(self) -> String {
        self.kernel_percent().map_or_else(String::new, |percent| format!("{percent:.2}"))
    }
}

impl Sum for PacketCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, one| Self {
            all: sum.all + one.all,
            in_kernel: sum.in_kernel + one.in_kernel,
            detoured: sum.detoured + one.detoured,
            replica_reads: sum.replica_reads + one.replica_reads,
            tcp_reads: sum.tcp_reads + one.tcp_reads,
            commits: sum.commits + one.commits,
            deferred_commits: sum.deferred_commits + one.deferred_commits,
        })
    }
}

/// Explains the column with the share.
pub(crate) const fn note(config: &LabConfig) -> &'static str {
    if config.kernel_path {
        "\"kernel path %\" is the share of the nodes' packets that never left the kernel."
    } else {
        "The kernel path is turned off."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_covers_all_nodes_and_only_the_packets_since_a_reading() {
        let named = |name: &str, count| (name.to_owned(), count);
        let without = PacketCounts::of_node(&[named("packets_in", 100)]);
        let with = PacketCounts::of_node(&[named("packets_in", 300), named("kernel_packets", 297)]);
        let both: PacketCounts = [without, with].into_iter().sum();
        assert_eq!(without.kernel_percent(), Some(0.0));
        assert_eq!(both.kernel_percent(), Some(74.25));
        assert_eq!(both.since(without).kernel_percent_text(), "99.00");
        assert_eq!(both.since(both).kernel_percent(), None);
    }
}
