//! Clients use a range of ports, while the backends' name and the set of clients change.
//!
//! The scenario writes the feeds itself, and waits for no node. So nodes meet flows with backends
//! that they do not know yet. They may drop such a packet, and must keep the connection.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::traffic::frame_view::{self, Ipv4Endpoint, TCP};
use crate::traffic::test_flows::packet;
use crate::traffic::wires::Tenant;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::feeds::FeedId;
use nearstate_nf_node::config::feeds::download::Download;
use nearstate_nf_node::config::feeds::names::Addresses;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, SYN};
use nearstate_placement::Side;
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_store::{Bucket, Entry, Key, TenantId};
use std::collections::BTreeMap;

/// The segments of a talk. The client sends those with even numbers.
const SEGMENTS: [u8; 6] = [SYN, SYN | ACK, ACK, ACK, ACK, FIN | ACK];
const CONNECTIONS_MAX: usize = 12;
const ADDRESSES: u8 = 6;
/// The kinds of the entries that count a backend's connections.
const COUNT: u8 = 54;
const UNIT: u8 = 55;
/// The last one is in no list.
const CLIENTS: usize = 8;
const PAUSE_MS_MAX: u64 = 100;
/// One of so many chances gives other answers.
const CHANGES_ONE_OF: u64 = 10;

#[derive(Default)]
pub(super) struct Fed {
    /// The source and the backend of each talk that the backend has not closed.
    open: BTreeMap<usize, [Ipv4Endpoint; 2]>,
    closed: BTreeMap<usize, [Ipv4Endpoint; 2]>,
    /// Decides the answers of DNS and of the URL.
    round: u8,
}

fn document(method: &str) -> String {
    format!(
        "[chain]\nfunctions = ['firewall', 'load-balancer']\ndns.servers = ['10.0.0.53']\n\
         set = [{{ name = 'clients', url = 'http://10.0.0.80/' }}]\n\
         firewall.rules = ['allow in tcp from @clients']\n\
         [chain.load_balancer]\ntable_size = 1009\n[[chain.load_balancer.service]]\n\
         protocol = 'tcp'\naddress = '203.0.113.80:8000-8009'\nmethod = '{method}'\n\
         source_nat = '10.0.9.1'\n\
         backends = [{{ endpoint = 'web.test', max_connections = {CONNECTIONS_MAX} }}]\n"
    )
}

/// Returns the client and the service of a talk.
const fn ends_of(talk: usize) -> [Ipv4Endpoint; 2] {
    [
        Ipv4Endpoint([198, 51, 100, 1 + (talk % CLIENTS) as u8], 2_000 + talk as u16),
        Ipv4Endpoint([203, 0, 113, 80], 8_000 + talk as u16 % 10),
    ]
}

impl Fed {
    fn send(&mut self, hosts: &mut Hosts, step: Step) {
        let Some(&flags) = SEGMENTS.get(step.number) else { return };
        if flags & FIN != 0 {
            self.closed.extend(self.open.remove_entry(&step.talk));
        }
        let (side, [from, to]) = match self.open.get(&step.talk).or(self.closed.get(&step.talk)) {
            Some(&[source, backend]) if step.number % 2 == 1 => (Side::Inside, [backend, source]),
            _ => (Side::Outside, ends_of(step.talk)),
        };
        let pause_ms = 1 + hosts.dice.below(PAUSE_MS_MAX);
        hosts.send_after(pause_ms, step, side, packet(TCP, from, to, flags, 0));
    }

    /// Whether a frame has left with the endpoints of its talk, and within the limit.
    fn is_right(&mut self, talk: usize, side: Side, [from, to]: [Ipv4Endpoint; 2]) -> bool {
        if side == Side::Outside {
            return [to, from] == ends_of(talk);
        }
        *self.open.entry(talk).or_insert([from, to]) == [from, to]
            && to.1 == ends_of(talk)[1].1
            && talk % CLIENTS != CLIENTS - 1
            && self.open.values().filter(|[_, it]| it.0 == to.0).count() <= CONNECTIONS_MAX
    }
}

impl Script for Fed {
    fn documents(&self) -> Vec<String> {
        ["hash", "round-robin"].map(document).into()
    }

    fn change_feeds(&mut self, hosts: &mut Hosts, known: &Pages) -> Option<PageChange> {
        self.round = (self.round + u8::from(hosts.dice.below(CHANGES_ONE_OF) == 0)) % ADDRESSES;
        let chain = ClusterDocument::parse(&document("hash")).expect("it is valid").chain;
        // The first tenant that an operator adds gets the id 1.
        let tenant = TenantId((hosts.tenant() == Tenant::Other).into());
        let (service, name) = chain.names().next()?;
        let id = FeedId::of_name(tenant, service, name);
        let answer = [0, 1].map(|at| [10, 0, 1, 1 + (self.round + at) % ADDRESSES].into());
        let old = Addresses::read(&id, known);
        let next = old.towards(&answer.into());
        if next != old {
            return Some(next.writing(&id, known));
        }
        let text = format!("198.51.100.{}-198.51.100.{}", 1 + self.round % 2, CLIENTS - 1);
        let list = Download::read(text.as_bytes(), &[]).expect("it is valid");
        list.next_change(&FeedId::of_download(tenant, &chain.sets[0]), known, 0).expect("it fits")
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        self.send(hosts, Step { talk, number: 0 });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let Step { talk, number } = verdict.step;
        match &verdict.fate {
            Fate::Left(side, frame)
                if frame_view::parse(frame)
                    .is_some_and(|it| self.is_right(talk, *side, [it.from, it.to])) =>
            {
                self.send(hosts, Step { talk, number: number + 1 });
            }
            Fate::Rejected("service-down") | Fate::Dropped("backends-full" | "no-state")
                if number == 0 => {}
            // The run has no end unless the node catches up.
            Fate::Dropped("backend-down" | "no-state") => self.send(hosts, verdict.step),
            _ => hosts.report(verdict.to_string()),
        }
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        let units = entries.iter().filter(|(key, _)| key.kind() == UNIT).count();
        let counts = entries.iter().filter(|(key, _)| key.kind() == COUNT);
        let counted: u64 = counts.map(|(_, entry)| Bucket::decode(&entry.value).level).sum();
        if counted != units as u64 {
            hosts.report(format!("the backends count {counted} connections for {units} units"));
        }
    }
}
