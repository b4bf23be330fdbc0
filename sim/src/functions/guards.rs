//! Clients open more connections than a limit allows, with window checks and a half-open budget.

use super::{Fate, Hosts, Script, Step, Verdict};
use nearstate_nf_node::LimitUnit;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::{Bucket, Endpoint, Entry, Key};

const CLIENTS: usize = 8;
const CONNECTIONS_MAX: usize = 2;
const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
/// The kind of the entries with counts.
const COUNT_KIND: u8 = 72;
/// The pause before a client repeats a refused SYN.
const REPEAT_MS: u64 = 1_000;

/// Side, flags, sequence number and acknowledgement number of a connection's segments.
const SEGMENTS: [(Side, u8, u32, u32); 9] = [
    (Inside, SYN, 0, 0),
    (Outside, SYN | ACK, 0, 1),
    (Inside, ACK, 1, 1),
    (Inside, ACK, 1, 60_000),
    (Inside, ACK, 1, 120_000),
    (Outside, RST, 1, 0),
    (Outside, ACK, 180_000, 1),
    (Inside, FIN | ACK, 1, 180_000),
    (Outside, FIN | ACK, 180_000, 2),
];
const LAST_OF_HANDSHAKE: usize = 2;
const FORGED: usize = 5;
const FIRST_FIN: usize = 7;

#[derive(Default)]
pub(super) struct Guarded {
    /// The connections of each client between their handshake and their last FIN.
    open: [usize; CLIENTS],
    /// Handshakes that a client has given up after a repeated ACK. Another copy may have passed.
    uncertain: usize,
    closed: usize,
    /// The only talk in which the client repeats a refused SYN.
    repeating: Option<usize>,
}

impl Guarded {
    /// Whether the client of a refused handshake begins it again.
    ///
    /// After a long outage the waiting SYNs are a flood. Their units fill the limits for longer
    /// than new talks begin, so one client goes on until the firewall admits a connection.
    fn repeats(&mut self, hosts: &Hosts, talk: usize) -> bool {
        hosts.is_healthy && self.closed == 0 && *self.repeating.get_or_insert(talk) == talk
    }
}

fn send(hosts: &mut Hosts, step: Step) {
    let pause_ms = if step.number == FIRST_FIN { hosts.dice.below(400) } else { 0 };
    send_after(hosts, pause_ms, step);
}

fn send_after(hosts: &mut Hosts, pause_ms: u64, step @ Step { talk, number }: Step) {
    let Some(&(side, flags, sequence, acknowledgement)) = SEGMENTS.get(number) else { return };
    let client = Endpoint::v4([10, 0, 0, 1 + (talk % CLIENTS) as u8], 1024 + talk as u16);
    let (from, to) = if side == Inside { (client, SERVER) } else { (SERVER, client) };
    let segment = PacketBuilder::tcp(from, to).flags(flags).seq(sequence).ack(acknowledgement);
    hosts.send_after(pause_ms, step, side, segment.build());
}

impl Script for Guarded {
    fn documents(&self) -> Vec<String> {
        let document = |(budget, slack_bytes)| {
            format!(
                "[chain]\nfunctions = ['firewall']\n[chain.firewall]\n\
                 half_open = {{ budget = {budget}, timeout_s = 3 }}\n\
                 tcp_window.slack_bytes = {slack_bytes}\n\
                 [[chain.firewall.limit]]\nname = 'client'\nmatch = 'out tcp'\nper = 'source'\n\
                 connections = {CONNECTIONS_MAX}\n"
            )
        };
        [(100, 0), (4, 70_000)].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        send(hosts, Step { talk, number: 0 });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let Step { talk, number } = verdict.step;
        let open = &mut self.open[talk % CLIENTS];
        match (number, &verdict.fate) {
            (FORGED, Fate::Dropped("out-of-window")) => {}
            (FORGED, _) => hosts.report(format!("a reset with an old number: {verdict}")),
            (LAST_OF_HANDSHAKE, Fate::Left(..)) => {
                *open += 1;
                if *open > CONNECTIONS_MAX {
                    hosts.report(format!("a client has {open} connections: {verdict}"));
                }
            }
            (FIRST_FIN, Fate::Left(..)) => {
                *open -= 1;
                self.closed += 1;
            }
            (_, Fate::Left(..)) => {}
            // A handshake may be refused, or expire during a fault.
            (..=LAST_OF_HANDSHAKE, Fate::Dropped(reason)) if *reason != "out-of-window" => {
                self.uncertain += usize::from(number == LAST_OF_HANDSHAKE && verdict.copies > 1);
                if self.repeats(hosts, talk) {
                    send_after(hosts, REPEAT_MS, Step { talk, number: 0 });
                }
                return;
            }
            // A late copy of the SYN may come between two copies of the last FIN.
            _ if number > FIRST_FIN && verdict.copies > 1 => {}
            _ => hosts.report(format!("a valid segment: {verdict}")),
        }
        send(hosts, Step { talk, number: number + 1 });
    }

    /// On lossy links, copies of a SYN wait in a pipe for seconds after the faults, and take units.
    fn rest_ms(&self) -> u64 {
        15_000
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        let units =
            entries.iter().filter_map(|(key, it)| LimitUnit::decode(key, &it.value)).count();
        let counts = entries.iter().filter(|(key, _)| key.kind() == COUNT_KIND);
        let sum: u64 = counts.map(|(_, entry)| Bucket::decode(&entry.value).level).sum();
        let closed = self.closed;
        if units > self.uncertain || sum != units as u64 || closed == 0 {
            hosts.report(format!("{closed} connections leave {units} units, counted as {sum}"));
        }
    }
}
