//! Hosts talk through both branches of a chain with NAT and balancer, while its services change.

use super::{Fate, Hosts, Script, Step, Verdict};
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::packet::headers::{tcp, udp};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use std::collections::BTreeMap;

const WEB: Endpoint = Endpoint::v4([198, 19, 0, 1], 80);
const WITH_SOURCE_NAT: Endpoint = Endpoint::v4([203, 0, 113, 80], 53);
const BACKEND: Endpoint = Endpoint::v4([10, 0, 1, 1], 8080);
/// The inside endpoint of the forward that moves. No outside host may call it directly.
const BEHIND_FORWARD: Endpoint = Endpoint::v4([10, 0, 3, 1], 1);
/// The flags of a talk's packets. The client sends the even ones.
const FLAGS: [u8; 6] = [SYN, SYN | ACK, ACK, ACK, ACK, ACK];
const PAUSE_MAX_MS: u64 = 200;

/// A flow as one of its hosts sees the client's packets, and that host's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct View {
    side: Side,
    tuple: FlowTuple,
}

struct Talk {
    client: View,
    /// The first three bytes of the source that the server must see.
    network: [u8; 3],
    server: Option<View>,
}

#[derive(Default)]
pub(super) struct Branched {
    talks: Vec<Talk>,
    /// The talk that holds each flow at a server.
    holders: BTreeMap<View, usize>,
}

fn send(hosts: &mut Hosts, step: Step, side: Side, tuple: FlowTuple) {
    let FlowTuple { protocol, source, destination } = tuple;
    let packet = match protocol {
        tcp::PROTOCOL => PacketBuilder::tcp(source, destination).flags(FLAGS[step.number]),
        _ => PacketBuilder::udp(source, destination),
    };
    let pause_ms = hosts.dice.below(PAUSE_MAX_MS);
    hosts.send_after(pause_ms, step, side, packet.build());
}

impl Branched {
    /// Returns how a packet has left, if that is as its talk needs it.
    fn checked(&mut self, Verdict { step, fate, .. }: &Verdict) -> Option<View> {
        let Fate::Left(side, frame) = fate else { return None };
        let left = View { side: *side, tuple: parse(frame).ok()?.tuple };
        let talk = &mut self.talks[step.talk];
        let is_right = if step.number.is_multiple_of(2) {
            *talk.server.get_or_insert(left) == left
                && *self.holders.entry(left).or_insert(step.talk) == step.talk
                && left.tuple.source.ipv4()?.octets().starts_with(&talk.network)
        } else {
            View { tuple: left.tuple.reversed(), ..left } == talk.client
        };
        is_right.then_some(left)
    }
}

impl Script for Branched {
    fn documents(&self) -> Vec<String> {
        // The second forward moves between blocks of the pool, also while members are down.
        let document = |weight: u16| {
            let backends = format!(
                "backends = [{{ endpoint = '{BACKEND}', weight = {weight} }}, \
                 {{ endpoint = '10.0.1.2:8080' }}, \
                 {{ endpoint = '10.0.2.{weight}:1', weight = 0 }}]"
            );
            format!(
                "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
                 firewall.rules = ['allow in any']\n[chain.nat]\naddresses = ['198.19.0.0/28']\n\
                 refuses_direct_calls = true\n\
                 [[chain.nat.static]]\nprotocol = 'tcp'\nexternal = '198.19.0.2:500-503'\n\
                 inside = '{BACKEND}'\n[[chain.nat.static]]\nprotocol = 'udp'\n\
                 external = '198.19.0.3:9{weight}00'\ninside = '{BEHIND_FORWARD}'\n\
                 [chain.load_balancer]\ntable_size = 1009\n\
                 [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{WEB}'\n{backends}\n\
                 [[chain.load_balancer.service]]\nprotocol = 'udp'\naddress = '{WITH_SOURCE_NAT}'\n\
                 source_nat = '10.0.9.1'\n{backends}"
            )
        };
        [1, 0, 5].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let port = 2_000 + talk as u16;
        let host = Endpoint::v4([10, 0, 0, 1 + hosts.dice.below(8) as u8], port);
        let remote = Endpoint::v4([192, 0, 2, 1], port);
        let forwarded = Endpoint::v4([198, 19, 0, 2], 500 + port % 4);
        let kinds = [
            (tcp::PROTOCOL, host, remote, [198, 19, 0]),
            (udp::PROTOCOL, BACKEND, remote, [198, 19, 0]),
            (tcp::PROTOCOL, remote, forwarded, [192, 0, 2]),
            (tcp::PROTOCOL, remote, WEB, [192, 0, 2]),
            (tcp::PROTOCOL, host, WEB, [198, 19, 0]),
            (udp::PROTOCOL, remote, WITH_SOURCE_NAT, [10, 0, 9]),
            (udp::PROTOCOL, host, WITH_SOURCE_NAT, [10, 0, 9]),
            (udp::PROTOCOL, remote, BEHIND_FORWARD, [0; 3]),
        ];
        let (protocol, source, destination, network) = kinds[talk % kinds.len()];
        let side = if source == remote { Side::Outside } else { Side::Inside };
        let tuple = FlowTuple { protocol, source, destination };
        self.talks.push(Talk { client: View { side, tuple }, network, server: None });
        send(hosts, Step { talk, number: 0 }, side, tuple);
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let flow = self.talks[verdict.step.talk].client.tuple;
        if flow.destination == BEHIND_FORWARD && verdict.fate == Fate::Dropped("filtered") {
            return;
        }
        let Some(left) = self.checked(verdict) else {
            return hosts.report(format!("{flow} is broken: {verdict}"));
        };
        let next = Step { number: verdict.step.number + 1, ..verdict.step };
        if next.number < FLAGS.len() {
            send(hosts, next, left.side, left.tuple.reversed());
        }
    }

    /// The firewall may drop a late copy of a handshake.
    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        if matches!(verdict.fate, Fate::Left(..)) && self.checked(verdict).is_none() {
            hosts.report(format!("a copy got another translation: {verdict}"));
        }
    }
}
