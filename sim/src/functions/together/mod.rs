//! The scenario with all functions together: `default` and another tenant run one drawn chain.
//!
//! Both tenants have the same hosts. Half of the talks run in both at once, with the same endpoints
//! and numbers. The others run in one tenant, and the other one must know nothing of them (I1).

mod cases;
mod comparison;
mod draw;
mod talk;

use super::{Coverage, Fate, Hosts, Script, Step, Verdict};
use crate::dice::Dice;
use crate::log;
use crate::traffic::packet_settings::RoutedSettings;
use crate::traffic::wires::{Tenant, Wire};
use cases::{Case, Conversation, Ends};
use comparison::Facts;
use core::net::Ipv4Addr;
use draw::{DOCUMENTS, Draw};
use nearstate_nf_node::packet::headers::tcp::flags::{FIN, SYN};
use nearstate_nf_node::packet::parse;
use nearstate_store::{Endpoint, Entry, Key, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use talk::{Duty, Message, Role, Talk, transport_of};

/// At most one of this many chances begins talks. They are long, and most run in both tenants.
const BEGINS_ONE_OF: u64 = 3;
/// Shorter faults than this get fewer talks, because the chances then follow each other faster.
const USUAL_FAULTY_NS: u64 = 10_000_000_000;
/// Longest pause before a packet, so that talks last through faults and changes.
const PAUSE_MAX_MS: u64 = 200;
/// How often a calm cluster gets each case. The second talk meets the limit of connections.
const CALM_ROUNDS: usize = 2;
/// Owners report all counts within this time.
const COUNTS_MS: u64 = 14_000;

/// A talk, and how far it has come.
struct Progress {
    talk: Talk,
    /// Its name, which its twin in the other tenant has too.
    name: String,
    route: &'static str,
    /// The wire and the frame with which each turn has first left.
    left: BTreeMap<usize, (Option<Wire>, Vec<u8>)>,
    has_repeated_syn: bool,
    is_closing: bool,
    is_complete: bool,
}

impl Progress {
    /// Whether a late copy of the SYN may have opened the closed connection again.
    const fn may_have_reopened(&self) -> bool {
        self.has_repeated_syn && self.is_closing
    }

    /// Whether the client has sent the end of a signature, which is its last turn.
    fn may_be_blocked(&self) -> bool {
        matches!(self.talk.conversation, Conversation::Signature)
            && self.left.len() + 1 >= self.talk.turns.len()
    }
}

/// An endpoint that a chain has given to a client: for one server, or for all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    tenant: Tenant,
    protocol: u8,
    source: Endpoint,
    server: Option<Endpoint>,
}

pub(super) struct Together {
    draw: Draw,
    is_calm: bool,
    /// One of this many chances begins talks.
    begins_one_of: usize,
    /// The cases of each tenant, in the order in which talks take them.
    cases: [Vec<Case>; 2],
    talks: Vec<Progress>,
    holders: BTreeMap<Holding, Endpoint>,
    /// The clients of talks that only one tenant has.
    lone_clients: BTreeMap<Endpoint, Tenant>,
    facts: [Facts; 2],
}

impl Together {
    pub(super) fn new(seed: u64, is_calm: bool, faulty_ns: u64, dice: &mut Dice) -> Self {
        let haste = if is_calm { 1 } else { USUAL_FAULTY_NS.div_ceil(faulty_ns.max(1)) };
        let begins_one_of = (BEGINS_ONE_OF * haste) as usize;
        let draw = Draw::new(seed, dice);
        let order = dice.word();
        let cases = Tenant::BOTH.map(|tenant| {
            let mut cases = cases::cases(&draw, tenant);
            Dice::new(order).shuffle(&mut cases);
            cases
        });
        let (talks, holders, lone_clients, facts) = Default::default();
        Self { draw, is_calm, begins_one_of, cases, talks, holders, lone_clients, facts }
    }

    fn start(&mut self, hosts: &mut Hosts, talk: Talk, route: &'static str) {
        let Ends { client, target, .. } = talk.ends;
        // The client of a sequel has the same port in all talks.
        let port = talk.ends.server.port.map_or(client.port, |port| port.max(client.port));
        let name = format!("{} ({route}, port {port})", talk.conversation.name());
        log::note_for(
            NodeId(0),
            format!("talk {} of {} is {name}: {client} to {target}", self.talks.len(), talk.tenant),
        );
        self.talks.push(Progress {
            talk,
            name,
            route,
            left: BTreeMap::new(),
            has_repeated_syn: false,
            is_closing: false,
            is_complete: false,
        });
        self.send(hosts, Step { talk: self.talks.len() - 1, number: 0 });
    }

    /// Sends the packet of a step. After the last one, begins the talk that a helper expects.
    fn send(&mut self, hosts: &mut Hosts, step: Step) {
        let progress = &mut self.talks[step.talk];
        let talk = &progress.talk;
        let Some(&turn) = talk.turns.get(step.number) else {
            progress.is_complete = true;
            if let Some((conversation, ends)) = talk.sequel() {
                let turns = talk::turns(conversation, &self.draw, false);
                let route = progress.route;
                let sequel = Talk::new(talk.tenant, conversation, turns, ends, [0, u32::MAX]);
                self.start(hosts, sequel, route);
            }
            return;
        };
        progress.is_closing |=
            matches!(turn.message, Message::Segment(flags, _) if flags & FIN != 0);
        let tenant =
            if turn.message == Message::Trespass { talk.tenant.opposite() } else { talk.tenant };
        let pause_ms = if self.is_calm { 0 } else { hosts.dice.below(PAUSE_MAX_MS) };
        hosts.send_on(
            pause_ms,
            step,
            tenant,
            talk.wire_of(&self.draw, tenant, turn.from),
            talk.frame(turn),
        );
    }

    fn report(&self, hosts: &mut Hosts, property: &'static str, verdict: &Verdict, what: &str) {
        let Progress { talk, name, .. } = &self.talks[verdict.step.talk];
        hosts.report_as(property, format!("{name} of {}: {verdict}: {what}", talk.tenant));
    }

    /// Reports a packet that has left although the chain must drop it.
    fn report_passed(&self, hosts: &mut Hosts, verdict: &Verdict, message: Message) {
        match message {
            Message::Trespass => {
                self.report(hosts, "I1", verdict, "only the other tenant has its flow")
            }
            _ => self.report(hosts, "G2", verdict, "the chain must drop it"),
        }
    }

    /// Returns the talks in which a tenant's host tries the limit of one connection.
    fn limited(&self, tenant: Tenant) -> impl Iterator<Item = &Progress> {
        let is_limited =
            move |it: &Talk| it.tenant == tenant && it.conversation == Conversation::Limited;
        self.talks.iter().filter(move |it| is_limited(&it.talk))
    }

    /// Whether the chain may drop a packet for this reason.
    fn may_drop(&self, verdict: &Verdict, reason: &str) -> bool {
        let progress = &self.talks[verdict.step.talk];
        let talk = &progress.talk;
        match talk.turns[verdict.step.number].duty {
            Duty::Pass => progress.may_have_reopened(),
            Duty::Drop(reasons) => reasons.contains(&reason),
            Duty::MayDrop(allowed) if talk.conversation == Conversation::Limited => {
                reason == allowed && self.limited(talk.tenant).count() > 1
            }
            Duty::MayDrop(allowed) => reason == allowed && verdict.document == 0,
        }
    }

    /// Checks a frame that has left, and the holders of the endpoints that it shows.
    fn receive(&mut self, verdict: &Verdict, frame: &[u8]) -> Result<(), (&'static str, String)> {
        let Step { talk, number } = verdict.step;
        let progress = &mut self.talks[talk];
        progress.left.insert(number, (verdict.wire, frame.to_vec()));
        let talk = &mut progress.talk;
        talk.receive(number, frame).map_err(|what| ("G1", what))?;
        let turn = talk.turns[number];
        let receiver = if turn.from == Role::Client { Role::Server } else { Role::Client };
        let wire = talk.wire_of(&self.draw, talk.tenant, receiver);
        if verdict.wire != Some(wire) {
            return Err(("G1", format!("it must leave by {wire}")));
        }
        let tenant = talk.tenant;
        let server = &talk.hosts[Role::Server as usize];
        let (source, holder) = match talk.announced {
            Some(announced) if turn.message == Message::Announcement => {
                (announced, talk.listener())
            }
            _ if number == 0 && talk.ends.source.port.is_none() => {
                (server.remote, talk.ends.client)
            }
            _ => return Ok(()),
        };
        let protocol = parse(frame).map_or(0, |parsed| parsed.tuple.protocol);
        let server = (!talk.ends.source.is_mapping).then_some(server.local);
        match *self.holders.entry(Holding { tenant, protocol, source, server }).or_insert(holder) {
            first if first == holder => Ok(()),
            first => Err(("N2", format!("{source} belongs to {first}"))),
        }
    }

    /// Checks that each signature has an alert of its tenant, and that there are no others.
    fn check_alerts(&self, hosts: &mut Hosts) {
        let signed = self.talks.iter().filter(|it| it.talk.conversation == Conversation::Signature);
        let mut due = BTreeSet::new();
        let mut allowed = BTreeSet::new();
        for Progress { talk, is_complete, .. } in signed {
            let alert = (talk.tenant.id().0, talk.ends.client.port);
            allowed.insert(alert);
            due.extend(is_complete.then_some(alert));
        }
        let found: BTreeSet<_> =
            hosts.alerts.iter().map(|it| (it.tenant.0, it.client_port)).collect();
        for (tenant, port) in due.difference(&found) {
            hosts.report_as("G2", format!("port {port} of tenant {tenant} has no alert"));
        }
        for (tenant, port) in found.difference(&allowed) {
            hosts.report_as("I1", format!("port {port} of tenant {tenant} has a foreign alert"));
        }
    }

    /// Checks that no tenant has an entry for the talk of another one.
    fn check_entries(&self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        for (key, _) in entries {
            let (first, second) = key.ends();
            let owner = [first, second].iter().find_map(|end| self.lone_clients.get(end));
            let is_known = Tenant::BOTH.iter().any(|tenant| tenant.id() == key.tenant());
            if !is_known || owner.is_some_and(|owner| owner.id() != key.tenant()) {
                let kind = key.kind();
                let tenant = key.tenant().0;
                hosts.report_as(
                    "I1",
                    format!("tenant {tenant} has an entry of kind {kind} for {first} and {second}"),
                );
            }
        }
    }

    fn compare(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        for (tenant, facts) in Tenant::BOTH.into_iter().zip(&mut self.facts) {
            facts.note_report(&hosts.reports[tenant as usize]);
            for alert in hosts.alerts.iter().filter(|alert| alert.tenant == tenant.id()) {
                facts.note_alert(alert);
            }
            for (key, entry) in entries.iter().filter(|(key, _)| key.tenant() == tenant.id()) {
                facts.note_entry(key, entry);
            }
        }
        for text in comparison::differences(&self.draw, &self.facts) {
            hosts.report_as("I2", text);
        }
    }

    fn note_fact(&mut self, what: &str, verdict: &Verdict) {
        if self.is_calm {
            let Progress { talk, name, .. } = &self.talks[verdict.step.talk];
            let packet = format!("{what} {} of {name}", verdict.step.number);
            self.facts[talk.tenant as usize].note_packet(&packet, verdict);
        }
    }
}

impl Script for Together {
    fn documents(&self) -> Vec<String> {
        (0..DOCUMENTS).map(|number| self.draw.chain(Tenant::Default, number)).collect()
    }

    fn routed(&self) -> Option<RoutedSettings> {
        Some(RoutedSettings {
            node_tables: self.draw.node_tables(),
            tenant_files: (0..DOCUMENTS).map(|number| self.draw.tenant_file(number)).collect(),
            is_calm: self.is_calm,
        })
    }

    fn begin(&mut self, hosts: &mut Hosts, chance: usize) {
        let number = chance / self.begins_one_of;
        let count = self.cases[0].len();
        if !chance.is_multiple_of(self.begins_one_of)
            || self.is_calm && number >= CALM_ROUNDS * count
        {
            return;
        }
        let lone = Tenant::BOTH.get(hosts.dice.below(4) as usize).filter(|_| !self.is_calm);
        let first = [(); 2].map(|()| hosts.dice.word() as u32);
        let is_long = hosts.has_kernel_path && hosts.dice.below(2) == 0;
        for tenant in Tenant::BOTH.into_iter().filter(|it| lone.is_none_or(|lone| lone == it)) {
            let case = self.cases[tenant as usize][number % count];
            let ends = case.ends(number);
            let trespasses = lone.is_some() && case.route.fits_both() && self.draw.has("firewall");
            let mut turns = talk::turns(case.conversation, &self.draw, trespasses);
            if is_long {
                talk::lengthen(case.conversation, &mut turns);
            }
            self.lone_clients.extend(lone.map(|_| (ends.client, tenant)));
            self.start(
                hosts,
                Talk::new(tenant, case.conversation, turns, ends, first),
                case.route.name,
            );
        }
    }

    fn lacks_address(&self, document: usize, address: Ipv4Addr) -> bool {
        draw::nat_lacks(document, address)
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        self.note_fact("packet", verdict);
        let step = verdict.step;
        let progress = &mut self.talks[step.talk];
        let turn = progress.talk.turns[step.number];
        progress.has_repeated_syn |=
            turn.message == Message::Segment(SYN, "") && verdict.copies > 1;
        let may_have_reopened = progress.may_have_reopened();
        match (&verdict.fate, turn.duty) {
            (Fate::Left(..), Duty::Drop(_)) => {
                return self.report_passed(hosts, verdict, turn.message);
            }
            (Fate::Left(_, frame), _) => match self.receive(verdict, frame) {
                Ok(()) => {}
                Err(_) if may_have_reopened => return,
                Err((property, what)) => return self.report(hosts, property, verdict, &what),
            },
            (Fate::Dropped(reason) | Fate::Rejected(reason), duty) => {
                if !self.may_drop(verdict, reason) {
                    return self.report(hosts, "G1", verdict, "one node would not do that");
                }
                if !matches!(duty, Duty::Drop(_)) {
                    self.talks[step.talk].is_complete = duty != Duty::Pass;
                    return;
                }
            }
        }
        self.send(hosts, Step { number: step.number + 1, ..step });
    }

    /// A chain may drop a late copy, but must not treat it in another way.
    fn on_duplicate(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let progress = &self.talks[verdict.step.talk];
        let turn = progress.talk.turns[verdict.step.number];
        let Fate::Left(_, frame) = &verdict.fate else { return };
        if progress.may_have_reopened() && turn.message != Message::Trespass {
            return;
        }
        match progress.left.get(&verdict.step.number) {
            _ if matches!(turn.duty, Duty::Drop(_)) => {
                self.report_passed(hosts, verdict, turn.message)
            }
            // A blocked connection ends like a reset one, so its SYN may get another backend.
            _ if verdict.step.number == 0 && progress.may_be_blocked() => {}
            Some((wire, first))
                if *wire != verdict.wire || transport_of(first) != transport_of(frame) =>
            {
                self.report(hosts, "G1", verdict, "it differs from its first copy");
            }
            _ => {}
        }
    }

    fn on_answer(&mut self, hosts: &mut Hosts, answer: &Verdict) {
        self.note_fact("answer", answer);
        let talk = &self.talks[answer.step.talk].talk;
        let turn = talk.turns[answer.step.number];
        let tenant =
            if turn.message == Message::Trespass { talk.tenant.opposite() } else { talk.tenant };
        let sender = talk.hosts[turn.from as usize].local;
        let Fate::Left(_, frame) = &answer.fate else { return };
        let is_to_sender = parse(frame).is_ok_and(|parsed| parsed.tuple.destination == sender);
        if !is_to_sender || answer.wire != Some(talk.wire_of(&self.draw, tenant, turn.from)) {
            self.report(hosts, "G1", answer, "this answer does not return to the sender");
        }
    }

    fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        for Progress { talk, route, is_complete, .. } in &self.talks {
            let Coverage { features, routes, conversations, .. } = &mut coverage;
            let count =
                |counts: &mut [u64; 2]| counts[talk.tenant as usize] += u64::from(*is_complete);
            count(routes.entry((*route).to_owned()).or_default());
            count(conversations.entry(talk.conversation.name().to_owned()).or_default());
            self.draw
                .features(talk.tenant)
                .for_each(|name| count(features.entry(name).or_default()));
        }
        coverage
    }

    fn rest_ms(&self) -> u64 {
        if self.is_calm { COUNTS_MS } else { 0 }
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        for tenant in Tenant::BOTH {
            let open = self.limited(tenant).filter(|it| it.left.contains_key(&0)).count();
            if open > 1 {
                hosts
                    .report_as("G2", format!("a host of {tenant} has {open} connections, not one"));
            }
        }
        self.check_alerts(hosts);
        self.check_entries(hosts, entries);
        if self.is_calm {
            self.compare(hosts, entries);
        }
    }
}
