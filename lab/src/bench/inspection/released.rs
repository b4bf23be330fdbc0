//! Measures flows after their inspection, beside the same chain without `ips`.

use super::Failure;
use super::figures::Released;
use super::loads::Connection;
use crate::demo::SLOTS;
use crate::inspection::{InspectSettings, settings};
use crate::usage::own_processor_time;
use nearstate_measure::local_node::LocalNode;
use nearstate_nf_node::Event;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::packet::parse;
use nearstate_placement::Side;
use std::path::Path;

/// The chains. A firewall's entry tells that the inspection is over, so one chain has none.
const CHAINS: [&[&str]; 3] = [&["firewall"], &["firewall", "nat"], &["nat"]];
const FLOWS: usize = 2_048;
const DEPTH_BYTES: usize = 256;
/// Both chains take so many turns. The fastest counts, because other programs only slow them down.
const ROUNDS: usize = if cfg!(debug_assertions) { 2 } else { 200 };
/// Packets of each flow and direction in a round.
const REPEATS: usize = 4;

/// A node with open flows, and a small packet for each of their directions.
struct Prepared {
    node: LocalNode,
    packets: Vec<(Side, Vec<u8>)>,
}

pub(super) fn measure(rules: &Path) -> Result<Vec<Released>, Failure> {
    let rules = vec![rules.to_owned()];
    let depth_bytes = Some(DEPTH_BYTES as u32);
    let wanted =
        InspectSettings { rules, depth_bytes, depth_ends_flow: true, ..InspectSettings::default() };
    let compare = |names: &[&str]| {
        let (_, inspecting) =
            settings::built(wanted.chain_of(&[names, &["ips"]].concat(), "inline"))?;
        let plain = Chain::new(&ChainConfig::named(names)?, SLOTS)?;
        let mut both = [Prepared::new(plain)?, Prepared::new(inspecting)?];
        let mut fastest = [f64::MAX; 2];
        for turn in (0..2).cycle().take(2 * ROUNDS) {
            fastest[turn] = fastest[turn].min(both[turn].round_ns()?);
        }
        Ok(Released { chain: names.join(","), without_ips_ns: fastest[0], with_ips_ns: fastest[1] })
    };
    CHAINS.into_iter().map(compare).collect()
}

impl Prepared {
    fn new(chain: Chain) -> Result<Self, Failure> {
        let mut node = LocalNode::new(chain)?;
        let mut packets = Vec::new();
        let mut send = |side, frame: Vec<u8>| {
            node.push(side, &frame);
            node.flush();
            parse(node.last_frame())
        };
        for mut flow in (0..FLOWS).map(Connection::new) {
            let left = send(Side::Inside, flow.request(SYN, &[]));
            flow.client[1] =
                left.map_err(|reason| format!("a SYN has become {reason}"))?.tuple.source;
            let _ = send(Side::Outside, flow.response(SYN | ACK, &[]));
            for payload in [&[b'a'; DEPTH_BYTES][..], &[]] {
                let _ = send(Side::Inside, flow.request(ACK, payload));
                let _ = send(Side::Outside, flow.response(ACK, payload));
            }
            packets.push((Side::Inside, flow.request(ACK, b"further")));
            packets.push((Side::Outside, flow.response(ACK, b"further")));
        }
        packets.sort_by_key(|(side, _)| *side == Side::Outside);
        Ok(Self { node, packets })
    }

    /// Returns the nanoseconds for a packet.
    fn round_ns(&mut self) -> Result<f64, Failure> {
        let commits = self.node.counters.snapshot().event(Event::Commits);
        let before = own_processor_time();
        for _ in 0..REPEATS {
            self.packets.iter().for_each(|(side, frame)| self.node.push(*side, frame));
        }
        self.node.flush();
        let took = own_processor_time() - before;
        let counts = self.node.counters.snapshot();
        if counts.event(Event::Commits) != commits || counts.drops_total() > 0 {
            return Err(format!("flows have not left the inspection: {:?}", counts.named()).into());
        }
        Ok(took.as_nanos() as f64 / (REPEATS * self.packets.len()) as f64)
    }
}
