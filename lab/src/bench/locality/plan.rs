//! What a sweep measures.

use core::fmt;
use nearstate_measure::packet_path::function::{FUNCTIONS, Function, NAT44, Packets};

/// Shares of the packets with local state, in percent.
pub(crate) const SHARES: [u8; 8] = [0, 25, 50, 75, 90, 95, 99, 100];
/// Packets per burst.
const BURSTS: [usize; 3] = [1, 8, 32];
/// Emulated distances of a network card in microseconds.
const DISTANCES_US: [u8; 4] = [2, 5, 20, 100];

/// A firewall before a NAT.
const CHAIN: Function = Function {
    name: "chain",
    chain: "functions = [\"firewall\", \"nat\"]\n[firewall]\n[nat]\naddresses = [\"POOL\"]\n\
            [timeouts]\nudp_s = 3600",
    packets: Packets::Inside,
    entries: 3,
};

/// A way to read remote state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remote {
    /// In shared memory.
    Shm,
    /// By asking the owner over TCP.
    Tcp,
    /// By RDMA card.
    Rdma,
    /// By an emulated card, at a distance in microseconds.
    Distance(u8),
    /// At the owner, to which the frame takes a detour.
    Detour,
    /// In the replica of a follower.
    Replica,
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shm => f.write_str("shm"),
            Self::Tcp => f.write_str("tcp"),
            Self::Rdma => f.write_str("rdma"),
            Self::Distance(us) => write!(f, "{us}us"),
            Self::Detour => f.write_str("detour"),
            Self::Replica => f.write_str("replica"),
        }
    }
}

/// A measured function: its name in reports, its title, and its chain.
pub(crate) type Kind = (&'static str, &'static str, &'static Function);

/// The measured functions.
pub(crate) const KINDS: [Kind; 4] = [
    ("nat", "NAT", NAT44),
    ("firewall", "Firewall", &FUNCTIONS[2]),
    ("balancer", "Load balancer", &FUNCTIONS[4]),
    ("chain", "Chain of firewall and NAT", &CHAIN),
];

/// A function with a way to read remote state and a burst size. Each share is measured for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) kind: Kind,
    pub(crate) remote: Remote,
    pub(crate) burst: usize,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.kind.0, self.remote, self.burst)
    }
}

/// Returns the parts of a sweep with this text in their names.
pub(crate) fn parts(is_quick: bool, only: &str) -> Vec<Part> {
    let (bursts, distances) = if is_quick {
        (&BURSTS[2..], &DISTANCES_US[1..2])
    } else {
        (&BURSTS[..], &DISTANCES_US[..])
    };
    let mut found = vec![];
    for kind in KINDS {
        let near = [Remote::Shm, Remote::Tcp, Remote::Rdma].into_iter();
        let distant = distances.iter().copied().map(Remote::Distance);
        for remote in near.chain(distant).chain([Remote::Detour, Remote::Replica]) {
            found.extend(bursts.iter().map(|&burst| Part { kind, remote, burst }));
        }
    }
    found.retain(|part| part.to_string().contains(only));
    found
}

/// Returns the ways to read for which the values of `remote` are compared. Their names are `auto`
/// and the way.
pub(crate) fn choices(only: &str) -> Vec<Remote> {
    let all = [Remote::Shm, Remote::Tcp, Remote::Rdma].into_iter();
    all.filter(|via| format!("auto {via}").contains(only)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_selected_by_their_name() {
        assert_eq!(parts(false, "").len(), 4 * 9 * 3);
        assert_eq!(parts(true, "").len(), 4 * 6);
        let names: Vec<_> = parts(false, "nat 5us").iter().map(Part::to_string).collect();
        assert_eq!(names, ["nat 5us 1", "nat 5us 8", "nat 5us 32"]);
        assert!(parts(true, "100us").is_empty() && parts(false, "auto").is_empty());
        assert_eq!((choices("auto").len(), choices("nat").len()), (3, 0));
        assert_eq!(choices("tcp"), [Remote::Tcp]);
        assert_eq!(KINDS.map(|(.., function)| function.name), ["nat44", "firewall", "lb", "chain"]);
    }
}
