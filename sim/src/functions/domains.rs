//! Clients send hellos and requests in parts through an allow list.
//!
//! The parts race through several nodes, or follow each other so slowly that nodes die in between.

use super::{Fate, Hosts, Script, Step, Verdict};
use core::ops::Range;
use nearstate_inspect::samples::{self, crypto, get, get2, hello, initial, preface, records};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::{Endpoint, Entry, Key};
use std::collections::BTreeSet;

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);
const ALLOWED: &str = "www.allowed.test";
const FORBIDDEN: &str = "www.forbidden.test";
const PART_BYTES_MAX: usize = 1_000;
/// Longest pause before a part of a slow client.
const PAUSE_MS: u64 = 1_500;

/// The numbers of the steps.
const OPENING: usize = 0;
const ACCEPTING: usize = 1;
const OPENED: usize = 2;
const ANSWER: usize = 3;
const LAST: usize = 4;
const FIRST_PART: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Tls,
    Quic,
    /// Both versions name the domain in their second request.
    Http,
    Http2,
}

struct Visit {
    talk: usize,
    protocol: Protocol,
    is_allowed: bool,
    message: Vec<u8>,
    parts: Vec<Range<usize>>,
    /// The steps that have left.
    passed: BTreeSet<usize>,
}

impl Visit {
    fn new(hosts: &mut Hosts, talk: usize) -> Self {
        let protocol = [Protocol::Tls, Protocol::Quic, Protocol::Http, Protocol::Http2][talk % 4];
        let is_allowed = !talk.is_multiple_of(3);
        let name = if is_allowed { ALLOWED } else { FORBIDDEN };
        let padding = hosts.dice.below(2) as usize * 1_500;
        let message = match protocol {
            Protocol::Tls => records(22, &hello(&[name], padding)),
            Protocol::Quic => hello(&[name], padding),
            Protocol::Http => [get(ALLOWED, 0), get(name, padding)].concat(),
            Protocol::Http2 => {
                [preface(), get2(1, Some(ALLOWED), "/"), get2(3, Some(name), "/")].concat()
            }
        };
        let mut cuts = BTreeSet::from_iter((0..message.len()).step_by(PART_BYTES_MAX));
        cuts.insert(message.len());
        cuts.extend(
            (0..hosts.dice.below(3)).map(|_| hosts.dice.below(message.len() as u64) as usize),
        );
        let parts = cuts.iter().zip(cuts.iter().skip(1)).map(|(a, b)| *a..*b).collect();
        Self { talk, protocol, is_allowed, message, parts, passed: BTreeSet::new() }
    }

    fn send(&self, hosts: &mut Hosts, delay_ms: u64, number: usize) {
        let answer = &match self.protocol {
            Protocol::Tls => samples::server_hello(),
            Protocol::Quic => vec![0x40; 40],
            Protocol::Http => samples::RESPONSE.into(),
            Protocol::Http2 => samples::frame(4, 0, 0, b""),
        };
        let end = 1 + self.message.len();
        let (side, flags, seq, ack, payload): (_, _, _, _, &[u8]) = match number {
            OPENING => (Inside, SYN, 0, 0, b""),
            ACCEPTING => (Outside, SYN | ACK, 0, 1, b""),
            OPENED => (Inside, ACK, 1, 1, b""),
            ANSWER => (Outside, ACK, 1, end, answer),
            LAST => (Inside, ACK, end, 1 + answer.len(), b""),
            _ => {
                let part = self.parts[number - FIRST_PART].clone();
                (Inside, ACK, 1 + part.start, 1, &self.message[part])
            }
        };
        let client = Endpoint::v4([10, 0, 0, 1 + self.talk as u8 % 7], 1024 + self.talk as u16);
        let (from, to) = if side == Inside { (client, SERVER) } else { (SERVER, client) };
        let datagram = |payload: &[u8]| PacketBuilder::udp(from, to).payload(payload).build();
        let frame = match self.protocol {
            Protocol::Quic if number < FIRST_PART => datagram(answer),
            Protocol::Quic => datagram(&initial([1; 2], number as u8, &crypto(seq - 1, payload))),
            _ => PacketBuilder::tcp(from, to)
                .flags(flags)
                .seq(seq as u32)
                .ack(ack as u32)
                .payload(payload)
                .build(),
        };
        hosts.send_after(delay_ms, Step { talk: self.talk, number }, side, frame);
    }

    fn send_parts(&self, hosts: &mut Hosts) {
        let pause_ms = if hosts.dice.below(2) == 0 { 1 } else { PAUSE_MS };
        for part in 0..self.parts.len() {
            let delay_ms = hosts.dice.below(pause_ms);
            self.send(hosts, delay_ms, FIRST_PART + part);
        }
    }

    fn on_passed(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        match verdict.step.number {
            number if !self.passed.insert(number) => {}
            number @ (OPENING | ACCEPTING | ANSWER) => self.send(hosts, 0, number + 1),
            OPENED => self.send_parts(hosts),
            LAST => {}
            _ if self.passed.range(FIRST_PART..).count() < self.parts.len() => {}
            _ if self.is_allowed => self.send(hosts, 0, ANSWER),
            _ => hosts.report(format!("the server has all of a forbidden message: {verdict}")),
        }
    }
}

/// The visits by the number of their talk.
#[derive(Default)]
pub(super) struct Visits(Vec<Visit>);

impl Script for Visits {
    fn documents(&self) -> Vec<String> {
        let document = |(rules, checks)| {
            format!(
                "[chain]\nfunctions = ['firewall']\nfirewall.rules = [{rules}]\n\
                 firewall.check_handshake = {checks}\n\
                 set = [{{ name = 'web', domains = true, elements = ['*.allowed.test'] }}]\n"
            )
        };
        let allowing = "'allow out tcp,udp domain @web', 'deny out any'";
        [(allowing, false), ("'deny out tcp,udp domain not @web'", true)].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let visit = Visit::new(hosts, talk);
        match visit.protocol {
            Protocol::Quic => visit.send_parts(hosts),
            _ => visit.send(hosts, 0, OPENING),
        }
        self.0.push(visit);
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let visit = &mut self.0[verdict.step.talk];
        match verdict.fate {
            Fate::Left(..) => visit.on_passed(hosts, verdict),
            _ if visit.is_allowed => hosts.report(format!("an allowed domain: {verdict}")),
            _ => {}
        }
    }

    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        self.on_verdict(hosts, verdict);
    }

    fn finish(&mut self, hosts: &mut Hosts, _: &[(Key, Entry)]) {
        for visit in self.0.iter().filter(|it| it.is_allowed && !it.passed.contains(&LAST)) {
            hosts.report(format!("talk {} has not reached its end", visit.talk));
        }
    }
}
