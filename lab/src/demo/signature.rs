//! Shows a signature that is found although its halves pass different nodes, with a kill between.
//!
//! One more connection sends the first half before all other traffic, and the second one after it.

use super::evaluation::report::SignatureReport;
use super::nodes::run::{ClusterRun, Staging};
use super::packets::frames::Frames;
use super::sending::outcome::Outcome;
use super::{DemoPlan, Source};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, PSH, SYN};
use nearstate_store::Endpoint;

const SID: u32 = 1_000_001;
const HALVES: [&str; 2] = ["this signature outli", "ves the node that saw its start"];
/// The generated traffic uses neither address.
const CLIENT: Endpoint = Endpoint::v4([10, 15, 0, 2], 40_000);
const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 80], 80);
/// The number of the packet with the first half, behind the handshake.
const FIRST_HALF: u32 = 3;
/// The client sends the second half so often, because it gets no acknowledgement.
const ATTEMPTS: usize = 2;

/// Returns the plan with the signature's rule, if its chain inspects generated traffic.
pub(super) fn staged(plan: &DemoPlan) -> Option<DemoPlan> {
    let is_wanted =
        matches!(plan.source, Source::Generated(_)) && plan.chain.function_names().contains(&"ips");
    let rule = format!(
        "drop tcp any any -> any any (msg:\"the signature of the demo\"; \
         flow:established,to_server; content:\"{}\"; sid:{SID}; rev:1;)",
        HALVES.concat()
    );
    let table = toml::toml! { rules = [rule] };
    let chain = is_wanted.then(|| crate::with_tables(&plan.chain, [("ips", table)]))?;
    // A caller's own rules stay.
    (chain != plan.chain).then(|| DemoPlan { chain, ..plan.clone() })
}

/// Returns the traffic with the signature's connection around it.
pub(super) fn around(traffic: &Frames) -> (Frames, Staging) {
    let request = |seq: usize| PacketBuilder::tcp(CLIENT, SERVER).seq(seq as u32).ack(1);
    let half = |seq, text: &str| request(seq).flags(ACK | PSH).payload(text.as_bytes());
    let mut frames = Frames::default();
    for packet in [
        request(0).ack(0).flags(SYN),
        PacketBuilder::tcp(SERVER, CLIENT).flags(SYN | ACK).seq(0).ack(1),
        request(1).flags(ACK),
        half(1, HALVES[0]),
    ] {
        frames.push_whole(&packet.build(), 0);
    }
    let mut at_us = 0;
    for number in 0..traffic.len() as u32 {
        at_us = traffic.at_us(number);
        frames.push_whole(traffic.frame(number), at_us);
    }
    let second = half(1 + HALVES[0].len(), HALVES[1]).build();
    (0..ATTEMPTS).for_each(|_| frames.push_whole(&second, at_us));
    (frames, Staging { after_kill: ATTEMPTS, witness: Some(FIRST_HALF), ..Staging::default() })
}

/// Tells what has become of the signature.
pub(super) fn report(run: &ClusterRun) -> SignatureReport {
    let end = run.outcomes.len() as u32;
    let mut second_half = end - ATTEMPTS as u32..end;
    let node = |packet: u32| run.answerers[packet as usize].map(|node| &run.nodes[node]);
    let name = |packet| node(packet).map_or_else(String::new, |node| node.name.clone());
    let has_left = |packet| matches!(run.outcomes.get(packet), Outcome::Left { .. });
    let mut lines = run.alerts.iter().map(|alert| &alert.line);
    SignatureReport {
        first_half_at: name(FIRST_HALF),
        first_half_left: has_left(FIRST_HALF),
        killed_between: node(FIRST_HALF).is_some_and(|node| !node.alive),
        second_half_at: name(second_half.start),
        second_half_left: second_half.any(has_left),
        alert: lines.find(|line| line.contains(&format!("\"signature_id\":{SID},"))).cloned(),
    }
}
