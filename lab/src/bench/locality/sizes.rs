//! Computes the cost of each way by the size of a cluster, from the measured series.
//!
//! Under ECMP a packet reaches each node with the same probability. All nodes have the same roles,
//! so the speed of one node is the inverse of the time that all nodes spend on a packet.

use super::plan::{Kind, Remote};
use super::results::{Report, Series};
use super::text::{WANTED, speed};
use serde_json::{Map, Value, json};

const REPLICAS: u16 = 3;
/// The sizes in the table.
const NODES: [u16; 7] = [3, 4, 6, 8, 12, 16, NODES_MAX];
const NODES_MAX: u16 = 32;

/// Names of the ways, in the order of [`Size::mpps`].
pub(super) const WAYS: [&str; 6] = ["tcp", "replicas", "detours", "both", "card", "steered"];
const WITH_REPLICAS: usize = 1;
const WITH_BOTH: usize = 3;
const WITH_CARD: usize = 4;
const STEERED: usize = 5;
/// Names of the ways that send frames twice, in the order of [`Size::link_loads`].
pub(super) const LINK_WAYS: [&str; 2] = ["detours", "both"];
/// Titles of the columns of [`Size::cells`].
pub(super) const COLUMNS: [&str; 10] = [
    "nodes",
    "no replica",
    "tcp",
    "replicas",
    "detours",
    "both",
    "card",
    "steered",
    "links, detours",
    "links, both",
];
pub(super) const TITLE: &str = "million packets per second and node, by cluster size (computed)";
pub(super) const NOTE: &str = "\
By cluster size: these figures are computed from the measured ones, for 3 replicas and a random \
node for each flow. No replica: the packets at a node without one. tcp: only owners read in place. \
replicas: followers do so too, and other nodes ask over TCP. detours: all but owners send the \
frame on. both: only nodes without a replica do. card: these read by card instead. steered: all \
packets arrive at their owner. Links: their load, as a multiple of the traffic. The figures leave \
out the ports, which a detoured frame passes twice, and the owner's work for answers over TCP. \
`nearstate lab run speed --ways flows` measures three whole nodes.";

/// The computed figures of a cluster of one size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Size {
    pub(super) nodes: u16,
    /// Million packets per second and node; `None` if a series is missing.
    pub(super) mpps: [Option<f64>; WAYS.len()],
}

impl Size {
    /// Returns the shares of the packets that arrive at a follower, and where no replica is.
    fn shares(nodes: u16) -> [f64; 2] {
        let replicas = REPLICAS.min(nodes);
        [replicas - 1, nodes - replicas].map(|count| f64::from(count) / f64::from(nodes))
    }

    /// Returns the frames on the links for each packet.
    pub(super) fn link_loads(&self) -> [f64; LINK_WAYS.len()] {
        let [followers, far] = Self::shares(self.nodes);
        [1.0 + followers + far, 1.0 + far]
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let [_, far] = Self::shares(self.nodes);
        let name = [self.nodes.to_string(), format!("{:.0} %", far * 100.0)];
        let speeds = self.mpps.map(|mpps| mpps.map_or_else(String::new, speed));
        let loads = self.link_loads().map(|load| format!("{load:.2}"));
        name.into_iter().chain(speeds).chain(loads).collect()
    }

    fn json(&self) -> Value {
        let speed = |(way, mpps): (&str, Option<f64>)| (way.into(), json!(mpps.map(|it| it * 1e6)));
        let speeds: Map<String, Value> = WAYS.into_iter().zip(self.mpps).map(speed).collect();
        let [detours, both] = self.link_loads();
        json!({
            "nodes": self.nodes,
            "packets_per_s_and_node": speeds,
            "link_load": { "detours": detours, "both": both },
        })
    }
}

/// The series of a function from which the figures are computed, at its largest burst size.
pub(super) struct Sizes<'a> {
    pub(super) kind: Kind,
    replica: &'a Series,
    tcp: Option<&'a Series>,
    detour: Option<&'a Series>,
    /// A real card, or else the nearest emulated one.
    card: Option<&'a Series>,
}

impl<'a> Sizes<'a> {
    /// Returns `None` unless reads at replicas and another way were measured.
    pub(super) fn of(report: &'a Report, kind: Kind) -> Option<Self> {
        let all = || report.series.iter().filter(move |one| one.part.kind.0 == kind.0);
        let burst = all().map(|one| one.part.burst).max()?;
        let find = |is_it: fn(Remote) -> bool| {
            all().find(|one| one.part.burst == burst && is_it(one.part.remote))
        };
        let sizes = Self {
            kind,
            replica: find(|way| way == Remote::Replica)?,
            tcp: find(|way| way == Remote::Tcp),
            detour: find(|way| way == Remote::Detour),
            card: find(|way| matches!(way, Remote::Rdma | Remote::Distance(_))),
        };
        sizes.tcp.or(sizes.detour).map(|_| sizes)
    }

    fn at(&self, nodes: u16) -> Size {
        let [followers, far] = Size::shares(nodes);
        let local_ns = self.replica.ns_at(1.0);
        let followers_ns = self.replica.ns_at(1.0 - followers) - local_ns;
        let alone = |way: &Series| way.ns_at(1.0 - followers - far);
        // All reading ways share the time of a local packet. Detours also inspect local packets.
        let reading = |way: &Series| local_ns + way.ns_at(1.0 - far) - way.ns_at(1.0);
        let ns = [
            self.tcp.map(alone),
            self.tcp.map(|way| reading(way) + followers_ns),
            self.detour.map(alone),
            self.detour.map(|way| {
                // A node with a replica of each shard has no way, and inspects nothing.
                followers_ns + if nodes > REPLICAS { way.ns_at(1.0 - far) } else { local_ns }
            }),
            self.card.map(|way| reading(way) + followers_ns),
            Some(local_ns),
        ];
        Size { nodes, mpps: ns.map(|ns| ns.map(|ns| 1e3 / ns)) }
    }

    pub(super) fn rows(&self) -> [Size; NODES.len()] {
        NODES.map(|nodes| self.at(nodes))
    }

    /// Returns the least size at which `way` has less than the wanted part of the speed of `other`.
    fn pays_from(&self, other: usize, way: usize) -> Option<u16> {
        (REPLICAS..=NODES_MAX).find(|nodes| {
            let mpps = self.at(*nodes).mpps;
            let speeds = mpps[way].zip(mpps[other]);
            speeds.is_some_and(|(way, other)| way < other * f64::from(WANTED) / 100.0)
        })
    }

    /// Says from which size steering and a card pay.
    pub(super) fn verdict(&self) -> String {
        let measured = self.at(REPLICAS).mpps;
        let sizes = |other| {
            let ways = [(WITH_REPLICAS, "without detours"), (WITH_BOTH, "with detours")];
            let ways = ways.into_iter().filter(|(way, _)| measured[*way].is_some());
            let texts = ways.map(|(way, words)| match self.pays_from(other, way) {
                Some(nodes) => format!("from {nodes} nodes {words}"),
                None => format!("at no size up to {NODES_MAX} {words}"),
            });
            texts.collect::<Vec<_>>().join(", and ")
        };
        let card = self.card.map_or_else(String::new, |card| match card.part.remote {
            Remote::Distance(us) => {
                format!(" RDMA (an emulated card, {us} us away) pays {}.", sizes(WITH_CARD))
            }
            _ => format!(" RDMA pays {}.", sizes(WITH_CARD)),
        });
        format!(
            "Steering pays {}.{card} Pays: a node has less than {WANTED} % of that speed \
             otherwise.",
            sizes(STEERED)
        )
    }

    pub(super) fn json(&self) -> Value {
        let pays = |other| {
            json!({
                "without_detours": self.pays_from(other, WITH_REPLICAS),
                "with_detours": self.pays_from(other, WITH_BOTH),
            })
        };
        json!({
            "function": self.kind.0,
            "burst": self.replica.part.burst,
            "replicas": REPLICAS,
            "card": self.card.map(|card| card.part.remote.to_string()),
            "sizes": self.rows().iter().map(Size::json).collect::<Vec<_>>(),
            "pays_from_nodes": { "steering": pays(STEERED), "card": pays(WITH_CARD) },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::KINDS;
    use super::super::results::tests::report;
    use super::*;

    #[test]
    fn each_way_pays_for_the_packets_that_take_it() {
        let mut report = report();
        for series in &mut report.series {
            let more_ns = match series.part.remote {
                Remote::Tcp => 1_200.0,
                Remote::Detour => 24.0,
                Remote::Replica => 0.0,
                _ => 600.0,
            };
            for (percent, cost) in &mut series.points {
                cost.ns = 100.0 + more_ns * f64::from(100 - *percent) / 100.0;
            }
        }
        let sizes = Sizes::of(&report, KINDS[0]).unwrap();
        let ns = |nodes| sizes.at(nodes).mpps.map(|mpps| (1e3 / mpps.unwrap()).round() as u32);
        assert_eq!(ns(3), [900, 100, 116, 100, 100, 100]);
        assert_eq!(ns(8), [1_150, 850, 121, 115, 475, 100]);
        assert_eq!(sizes.at(4).cells()[8..], ["1.75", "1.25"]);
        let verdict = sizes.verdict();
        let steering = "Steering pays from 4 nodes without detours, and from 6 nodes with detours.";
        assert!(verdict.starts_with(steering), "{verdict}");
        assert!(verdict.contains("and at no size up to 32 with detours"), "{verdict}");
        report.series.retain(|series| series.part.remote != Remote::Replica);
        assert!(Sizes::of(&report, KINDS[0]).is_none());
    }
}
