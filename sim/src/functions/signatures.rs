//! One end of each TCP connection sends a text in parts, through intrusion prevention.
//!
//! The text has a word that a rule drops or reports, or a similar one. Its parts race through
//! several nodes, or follow each other so slowly that nodes die in between. Some senders also send
//! other bytes for the same offsets. The receiver keeps the first copy, and acknowledges.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::dice::Dice;
use crate::traffic::frame_view;
use core::ops::Range;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, SYN};
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::{Endpoint, Entry, Key};
use std::collections::{BTreeMap, BTreeSet};

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
const FIRST_PORT: u16 = 1024;
const CLIENTS: usize = 8;
const WORD_BYTES: usize = 12;
/// A long text makes the store free acknowledged bytes, and needs several pages of a pipe's cache.
const LONG_TEXT_BYTES: u64 = 4_000;
const SEGMENT_BYTES_MAX: usize = 1_200;
/// Longest pause before a part of a slow sender.
const PAUSE_MS: u64 = 1_500;
/// No text has this byte.
const FORGED_BYTE: u8 = b'#';

/// A word, and the rule that finds it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Word {
    text: &'static str,
    sid: Option<u32>,
}

const DROPPED: Word = Word { text: "stop-at-once", sid: Some(1) };
const REPORTED: Word = Word { text: "tell-of-this", sid: Some(2) };
const HARMLESS: Word = Word { text: "stop-at-ease", sid: None };
const WORDS: [Word; 3] = [DROPPED, REPORTED, HARMLESS];

/// What a segment is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Syn,
    SynAck,
    Established,
    /// Data from this offset.
    Data(usize),
    Ack,
    SenderFin,
    ReceiverFin,
    Closed,
}

struct Connection {
    talk: usize,
    word: Word,
    text: Vec<u8>,
    /// An offset within the word at which a part begins.
    split: usize,
    sender: Side,
    /// The sequence numbers of the first bytes from the sender and from the receiver.
    bases: [u32; 2],
    /// Whether the sender also sends other bytes for some offsets.
    forges: bool,
    /// By the number of their step.
    segments: Vec<Purpose>,
    /// The first copy of each byte that has left.
    received: Vec<Option<u8>>,
    /// Whether a segment was dropped for the word.
    is_blocked: bool,
}

impl Connection {
    /// The talks take all words, senders and splits in turn.
    fn new(dice: &mut Dice, talk: usize) -> Self {
        let word = WORDS[talk % WORDS.len()];
        let turn = talk / WORDS.len();
        let forges = dice.below(3) == 0;
        // A repeat of freed bytes may differ, so only a short text gets forged copies.
        let is_long = !forges && dice.below(6) == 0;
        let before = dice.below(if is_long { LONG_TEXT_BYTES } else { 40 }) as usize;
        let behind = dice.below(40) as usize;
        let mut text: Vec<u8> = (0..before + behind).map(|_| b'A' + dice.below(26) as u8).collect();
        text.splice(before..before, word.text.bytes());
        // The numbers of half of the senders wrap within the text.
        let wrapping = (dice.below(text.len() as u64) as u32).wrapping_neg();
        let base = if dice.below(2) == 0 { wrapping } else { dice.word() as u32 };
        Self {
            talk,
            word,
            split: before + 1 + turn % (WORD_BYTES - 1),
            sender: if turn.is_multiple_of(2) { Inside } else { Outside },
            bases: [base, dice.word() as u32],
            forges,
            segments: Vec::new(),
            received: vec![None; text.len()],
            text,
            is_blocked: false,
        }
    }

    /// Returns the bytes that the receiver can deliver.
    fn delivered(&self) -> Vec<u8> {
        self.received.iter().map_while(|byte| *byte).collect()
    }

    fn has_delivered_word(&self) -> bool {
        self.delivered().windows(WORD_BYTES).any(|bytes| bytes == self.word.text.as_bytes())
    }

    fn send(&mut self, hosts: &mut Hosts, delay_ms: u64, purpose: Purpose, payload: &[u8]) {
        let receiver = self.sender.opposite();
        let length = self.text.len() as u32;
        let delivered = self.delivered().len() as u32;
        let ends_with_data = !self.forges && self.talk % 5 < 2;
        // Both numbers count from the first byte, so a SYN is at -1.
        let (side, flags, offset, acked) = match purpose {
            Purpose::Syn => (Inside, SYN, u32::MAX, 0),
            Purpose::SynAck => (Outside, SYN | ACK, u32::MAX, 0),
            Purpose::Established => (Inside, ACK, 0, 0),
            Purpose::Data(at) if ends_with_data && at + payload.len() == self.text.len() => {
                (self.sender, FIN | ACK, at as u32, 0)
            }
            Purpose::Data(offset) => (self.sender, ACK, offset as u32, 0),
            Purpose::Ack => (receiver, ACK, 0, delivered),
            Purpose::SenderFin => (self.sender, FIN | ACK, length, 0),
            Purpose::ReceiverFin => (receiver, FIN | ACK, 0, length + 1),
            Purpose::Closed => (self.sender, ACK, length + 1, 1),
        };
        let [own, peer] = [side != self.sender, side == self.sender].map(usize::from);
        let host = [10, 0, 0, 1 + (self.talk % CLIENTS) as u8];
        let client = Endpoint::v4(host, FIRST_PORT + self.talk as u16);
        let (from, to) = if side == Inside { (client, SERVER) } else { (SERVER, client) };
        let segment = PacketBuilder::tcp(from, to)
            .flags(flags)
            .seq(self.bases[own].wrapping_add(offset))
            .ack(if flags == SYN { 0 } else { self.bases[peer].wrapping_add(acked) })
            .payload(payload);
        let step = Step { talk: self.talk, number: self.segments.len() };
        self.segments.push(purpose);
        hosts.send_after(delay_ms, step, side, segment.build());
    }

    /// Returns the parts of the text, and one more that overlaps them.
    fn parts(&self, dice: &mut Dice) -> Vec<Range<usize>> {
        let length = self.text.len();
        let mut cuts: BTreeSet<usize> = (0..length).step_by(SEGMENT_BYTES_MAX).collect();
        cuts.extend([self.split, length]);
        for _ in 0..dice.below(3) {
            cuts.insert(dice.below(length as u64) as usize);
        }
        let mut parts: Vec<_> = cuts.iter().zip(cuts.iter().skip(1)).map(|(a, b)| *a..*b).collect();
        let start = self.split.saturating_sub(dice.below(WORD_BYTES as u64) as usize);
        parts.push(start..length.min(start + 1 + dice.below(WORD_BYTES as u64 - 1) as usize));
        parts
    }

    fn send_text(&mut self, hosts: &mut Hosts) {
        let parts = self.parts(&mut hosts.dice);
        let mut copies: Vec<_> =
            parts.iter().map(|part| (part.start, self.text[part.clone()].to_vec())).collect();
        if self.forges {
            let part = &parts[hosts.dice.below(parts.len() as u64) as usize];
            copies.push((part.start, vec![FORGED_BYTE; part.len()]));
        }
        // Parts without a pause get their order from the delays on their ways.
        let pause_ms = if hosts.dice.below(2) == 0 { 1 } else { PAUSE_MS };
        for (offset, bytes) in copies {
            let delay_ms = hosts.dice.below(pause_ms);
            self.send(hosts, delay_ms, Purpose::Data(offset), &bytes);
        }
    }

    /// Takes data that has left, and answers if more bytes are in order.
    fn receive(&mut self, hosts: &mut Hosts, verdict: &Verdict, offset: usize, frame: &[u8]) {
        let Some(view) = frame_view::parse(frame) else {
            return hosts.report(format!("a damaged segment: {verdict}"));
        };
        let before = self.delivered().len();
        let had_word = self.has_delivered_word();
        let mut differs = false;
        for (first, byte) in self.received[offset..].iter_mut().zip(view.payload) {
            differs |= *first.get_or_insert(*byte) != *byte;
        }
        if differs {
            hosts.report(format!("other bytes than their first copy: {verdict}"));
        }
        if self.word == DROPPED && !had_word && self.has_delivered_word() {
            hosts.report(format!("the receiver has all of a signature that drops: {verdict}"));
        }
        let delivered = self.delivered().len();
        if delivered > before {
            self.send(hosts, 0, Purpose::Ack, &[]);
            // A forged copy may come after the end, when no bytes are stored.
            if delivered == self.text.len() && !self.forges {
                self.send(hosts, 0, Purpose::SenderFin, &[]);
            }
        }
    }

    fn on_drop(&mut self, hosts: &mut Hosts, verdict: &Verdict, reason: &str) {
        let is_allowed = match reason {
            "signature" | "flow-blocked" => self.word == DROPPED,
            "stream-conflict" => self.forges,
            // A late copy of the SYN makes a blocked or closed connection begin again.
            "tcp-state" if self.word == DROPPED => true,
            _ => self.segments.contains(&Purpose::ReceiverFin),
        };
        self.is_blocked |= reason == "signature";
        if !is_allowed {
            hosts.report(format!("a valid segment: {verdict}"));
        }
    }

    /// Checks the connection's end. `alerts` has the rule and the id of each of its alerts.
    fn check(&self, hosts: &mut Hosts, alerts: &BTreeSet<(u32, u64)>) {
        let Self { talk, word, .. } = self;
        if *word != DROPPED && !self.forges && self.delivered() != self.text {
            hosts.report(format!("the text of talk {talk} has not arrived"));
        }
        let is_due = word.sid.is_some() && (self.is_blocked || self.has_delivered_word());
        // A segment may raise its alert, and then lose against a forged copy.
        let is_right = match alerts.first() {
            None => !is_due,
            Some((sid, _)) => Some(*sid) == word.sid && alerts.len() == 1,
        };
        if !is_right {
            hosts.report(format!("talk {talk} with `{}` has the alerts {alerts:x?}", word.text));
        }
    }
}

#[derive(Default)]
pub(super) struct Inspected {
    /// By the number of their talk.
    connections: Vec<Connection>,
}

impl Script for Inspected {
    fn documents(&self) -> Vec<String> {
        let rule = |action: &str, Word { text, sid }: Word| {
            let sid = sid.unwrap_or_default();
            format!("'{action} tcp any any -> any any (content:\"{text}\"; sid:{sid};)'")
        };
        let dropping = rule("drop", DROPPED);
        let reporting = rule("alert", REPORTED);
        // The second document needs another engine, which goes on with the flows of the first.
        let unused = rule("drop", Word { text: "never-sent", sid: Some(3) });
        let document = |rules: String| {
            format!("[chain]\nfunctions = ['firewall', 'ips']\n[chain.ips]\nrules = [{rules}]\n")
        };
        [format!("{dropping}, {reporting}"), format!("{unused}, {reporting}, {dropping}")]
            .map(document)
            .into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let mut connection = Connection::new(&mut hosts.dice, talk);
        connection.send(hosts, 0, Purpose::Syn, &[]);
        self.connections.push(connection);
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        self.on_duplicate(hosts, verdict);
        if !matches!(verdict.fate, Fate::Left(..)) {
            return;
        }
        let connection = &mut self.connections[verdict.step.talk];
        let next = match connection.segments[verdict.step.number] {
            Purpose::Syn => Purpose::SynAck,
            Purpose::SynAck => Purpose::Established,
            Purpose::Established => return connection.send_text(hosts),
            Purpose::SenderFin => Purpose::ReceiverFin,
            Purpose::ReceiverFin => Purpose::Closed,
            Purpose::Data(_) | Purpose::Ack | Purpose::Closed => return,
        };
        connection.send(hosts, 0, next, &[]);
    }

    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let connection = &mut self.connections[verdict.step.talk];
        match (&verdict.fate, connection.segments[verdict.step.number]) {
            (Fate::Left(_, frame), Purpose::Data(offset)) => {
                connection.receive(hosts, verdict, offset, frame);
            }
            (Fate::Left(..), _) => {}
            (Fate::Dropped(reason) | Fate::Rejected(reason), _) => {
                connection.on_drop(hosts, verdict, reason);
            }
        }
    }

    fn finish(&mut self, hosts: &mut Hosts, _: &[(Key, Entry)]) {
        let mut alerts = vec![BTreeSet::new(); self.connections.len()];
        let mut talks_of_ids = BTreeMap::new();
        for alert in core::mem::take(&mut hosts.alerts) {
            let talk = usize::from(alert.client_port - FIRST_PORT);
            alerts[talk].insert((alert.sid, alert.id));
            let first = *talks_of_ids.entry(alert.id).or_insert(talk);
            if first != talk {
                hosts.report(format!("talks {first} and {talk} have the alert {:x}", alert.id));
            }
        }
        for (connection, alerts) in self.connections.iter().zip(&alerts) {
            connection.check(hosts, alerts);
        }
        if !self.connections.iter().any(|connection| connection.is_blocked) {
            hosts.report("no signature was dropped".to_owned());
        }
    }
}
