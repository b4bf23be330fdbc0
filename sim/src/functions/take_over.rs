//! An operator copies the open flows of an old gateway, and their hosts go on in mid-connection.
//!
//! The record keeps the cluster silent, so that it takes copies during all faults. Simulated pipes
//! forward all the same. Only `default` gets copies, so a tenant must drop each of these packets.

use super::hosts::socket_address;
use super::{Fate, Hosts, Question, Script, Step, Verdict};
use crate::traffic::packet_settings::RoutedSettings;
use crate::traffic::wires::{self, Attachment, Tenant};
use nearstate_nf_node::packet::headers::{tcp, udp};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::service::take_over::{
    FlowOrder, PacketEnds, SILENCE_KEY, TakeOverQuestion, TrackedFlow,
};
use nearstate_nf_node::service::typed::TypedQuestion;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Entry, Key};

const FORWARD: Endpoint = Endpoint::v4([198, 19, 0, 2], 80);
const FORWARDED: Endpoint = Endpoint::v4([10, 0, 1, 1], 8080);
const DENIED_PORT: u16 = 25;
/// The packets of a talk. The server sends the even ones, which no cluster would take for new.
const PACKETS: usize = 4;
const PAUSE_MAX_MS: u64 = 300;
const TENANT_ENTRIES: u32 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Course {
    Tcp,
    Udp,
    Forwarded,
    /// An ended flow of another host has brought the same external port.
    Successor,
    /// The flow ends at the old gateway after its copy.
    Ended,
    Denied,
}

use Course::{Denied, Ended, Forwarded, Successor, Tcp, Udp};

const COURSES: [Course; 6] = [Tcp, Udp, Forwarded, Successor, Ended, Denied];

struct Talk {
    course: Course,
    /// The client's side, and its packets as it sends them and as the server gets them.
    side: Side,
    sent: FlowTuple,
    received: FlowTuple,
    /// Whether the cluster must accept its copies. Beside a tenant, `default` may lack the room.
    is_copied: bool,
    /// Whether the packets must pass. During faults a late commit may follow the removal.
    passes: Option<bool>,
    /// Whether all questions about the flow have their answers.
    is_settled: bool,
}

impl Talk {
    fn new(number: usize, hosts: &Hosts) -> Self {
        let course = COURSES[number % COURSES.len()];
        let port = 2_000 + number as u16;
        let protocol = if course == Udp { udp::PROTOCOL } else { tcp::PROTOCOL };
        let flow = |source, destination| FlowTuple { protocol, source, destination };
        let host = Endpoint::v4([10, 0, 0, 10 + (number % 16) as u8], port);
        let remote =
            Endpoint::v4([192, 0, 2, 1], if course == Denied { DENIED_PORT } else { port });
        let is_default = hosts.tenant() == Tenant::Default;
        // Beside a tenant, `default` has no NAT, and copies the flow as it is.
        let external = if is_default { Endpoint::v4([198, 19, 0, 1], 7 * port) } else { host };
        let (side, sent, received) = match course {
            Forwarded => (Side::Outside, flow(remote, FORWARD), flow(remote, FORWARDED)),
            _ => (Side::Inside, flow(host, remote), flow(external, remote)),
        };
        let is_copied = is_default && course != Denied;
        let passes = match course {
            Ended if is_default => hosts.is_healthy.then_some(false),
            _ => Some(is_copied),
        };
        Self { course, side, sent, received, is_copied, passes, is_settled: false }
    }

    fn order(&self, order: FlowOrder, sent: FlowTuple) -> Question {
        let [arrives, leaves] = [sent, self.received].map(|it| PacketEnds {
            source: socket_address(it.source),
            destination: socket_address(it.destination),
        });
        let flows = vec![TrackedFlow { protocol: sent.protocol, arrives, leaves }];
        let question = Question::of(&TakeOverQuestion::TrackedFlows { order, flows });
        // A late commit of an earlier attempt may be in the way once.
        let is_accepted = |bytes: &[u8]| {
            TakeOverQuestion::read_answer(bytes).is_ok_and(|it| it.outcomes == [Ok(())])
        };
        if self.is_copied { Question { is_answer: is_accepted, ..question } } else { question }
    }

    /// Returns the side of a packet's sender, and its tuple before and after the cluster.
    fn way(&self, number: usize) -> (Side, [FlowTuple; 2]) {
        match number % 2 {
            0 => (self.side.opposite(), [self.received.reversed(), self.sent.reversed()]),
            _ => (self.side, [self.sent, self.received]),
        }
    }

    fn send(&self, hosts: &mut Hosts, step: Step) {
        let (side, [FlowTuple { protocol, source, destination }, _]) = self.way(step.number);
        let packet = match protocol {
            tcp::PROTOCOL => PacketBuilder::tcp(source, destination).flags(tcp::flags::ACK),
            _ => PacketBuilder::udp(source, destination),
        };
        let pause_ms = hosts.dice.below(PAUSE_MAX_MS);
        hosts.send_after(pause_ms, step, side, packet.build());
    }
}

#[derive(Default)]
pub(super) struct Inherited {
    talks: Vec<Talk>,
}

impl Script for Inherited {
    fn documents(&self) -> Vec<String> {
        let document = |number: u16| {
            format!(
                "[chain]\nfunctions = ['firewall', 'nat']\n\
                 firewall.rules = ['deny out tcp port {DENIED_PORT},{number}', \
                 'allow in tcp port 8080']\n\
                 nat.addresses = ['198.19.0.0/30']\nnat.mapping = 'address-and-port-dependent'\n\
                 nat.static = [{{ protocol = 'tcp', external = '{FORWARD}', \
                 inside = '{FORWARDED}' }}]\n"
            )
        };
        [1, 2].map(document).into()
    }

    /// Nodes compare a flow with the routes too.
    fn routed(&self) -> Option<RoutedSettings> {
        let sides = [Attachment::Inside, Attachment::Outside];
        let idle = wires::tenant_file(&sides, TENANT_ENTRIES, "[chain]\nfunctions = ['firewall']");
        Some(RoutedSettings {
            node_tables: self.documents().remove(0)
                + &wires::router_tables(Tenant::Default, &sides),
            tenant_files: vec![idle],
            is_calm: false,
        })
    }

    fn required_flag(&self) -> Option<&'static str> {
        Some(SILENCE_KEY)
    }

    fn questions(&self, _: Tenant, talk: usize) -> Vec<Question> {
        let talk = &self.talks[talk];
        let copy = talk.order(FlowOrder::Copy, talk.sent);
        match talk.course {
            Successor => {
                let source = Endpoint::v4([10, 0, 0, 9], talk.sent.source.port);
                vec![talk.order(FlowOrder::Copy, FlowTuple { source, ..talk.sent }), copy]
            }
            Ended => vec![copy, talk.order(FlowOrder::Remove, talk.sent)],
            _ => vec![copy],
        }
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        self.talks.push(Talk::new(talk, hosts));
        self.talks[talk].send(hosts, Step { talk, number: 0 });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let Step { talk: at, number } = verdict.step;
        let talk = &mut self.talks[at];
        talk.is_settled = true;
        let (_, [_, expected]) = talk.way(number);
        let left = match &verdict.fate {
            Fate::Left(_, frame) => parse(frame).ok().map(|it| it.tuple),
            _ => None,
        };
        if left.is_some_and(|it| it != expected) || talk.passes == Some(left.is_none()) {
            hosts.report(format!("the flow {} ({:?}): {verdict}", talk.sent, talk.course));
        } else if left.is_some() && number + 1 < PACKETS {
            talk.send(hosts, Step { talk: at, number: number + 1 });
        }
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        let is_named =
            |end| entries.iter().any(|(key, _)| [key.ends().0, key.ends().1].contains(end));
        // Beside a tenant, the entries are those of `default`, which denies no flow.
        let is_default = hosts.tenant() == Tenant::Default;
        let is_gone = |it: &&Talk| it.passes == Some(false) && it.is_settled;
        for talk in self.talks.iter().filter(is_gone).filter(|_| is_default) {
            if is_named(&talk.sent.source) || is_named(&talk.received.source) {
                hosts.report(format!("the flow {} ({:?}) has an entry", talk.sent, talk.course));
            }
        }
    }
}
