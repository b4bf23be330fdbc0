//! Clients use two services with the same backends, while one backend goes down and up again.
//!
//! Two talks in a row have the same client endpoint, so they compete for the backends. The scenario
//! writes the verdicts itself, because simulated nodes send no probes.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::traffic::frame_view::{self, Ipv4Endpoint, TCP};
use crate::traffic::test_flows::packet;
use crate::traffic::wires::Tenant;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::service::live::{BackendId, ProbeFailure, Verdicts};
use nearstate_placement::Side;
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::TenantId;
use std::collections::BTreeMap;

const SERVICES: [Ipv4Endpoint; 2] =
    [Ipv4Endpoint([203, 0, 113, 80], 80), Ipv4Endpoint([203, 0, 113, 81], 80)];
/// The backend that fails the checks of the first service at times.
const FLAKY: Ipv4Endpoint = Ipv4Endpoint([10, 0, 1, 1], 8080);
/// The segments of a talk. The client sends those with even numbers.
const SEGMENTS: [u8; 7] = [SYN, SYN | ACK, ACK, ACK, ACK, ACK, ACK];
const PAUSE_MS_MAX: u64 = 200;
/// One of so many chances changes the verdict.
const VERDICTS_ONE_OF: u64 = 10;

#[derive(Default)]
pub(super) struct Balanced {
    /// The backend of each talk.
    backends: BTreeMap<usize, Ipv4Endpoint>,
}

fn document(method: &str) -> String {
    let services = SERVICES.map(|address| {
        format!(
            "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{address}'\n\
             method = '{method}'\ncheck = {{}}\nbackends = [{{ endpoint = '{FLAKY}' }}, \
             {{ endpoint = '10.0.1.2:8080' }}, {{ endpoint = '10.0.1.3:8080' }}]\n"
        )
    });
    let head = "[chain]\nfunctions = ['load-balancer']\n[chain.load_balancer]\ntable_size = 1009";
    format!("{head}\n{}", services.concat())
}

impl Balanced {
    fn send(&self, hosts: &mut Hosts, step: Step) {
        let Some(&flags) = SEGMENTS.get(step.number) else { return };
        let client = Ipv4Endpoint([198, 51, 100, 1], 2_000 + (step.talk / 2) as u16);
        let (side, from, to) = match step.number % 2 {
            0 => (Side::Outside, client, SERVICES[step.talk % 2]),
            _ => (Side::Inside, self.backends[&step.talk], client),
        };
        let pause_ms = hosts.dice.below(PAUSE_MS_MAX);
        hosts.send_after(pause_ms, step, side, packet(TCP, from, to, flags, 0));
    }

    fn may_lose_backend(&self, talk: usize) -> bool {
        talk.is_multiple_of(2) && self.backends.get(&talk) == Some(&FLAKY)
    }

    /// Whether a frame has left with the backend or the service of its talk (L1).
    fn is_translated(&mut self, talk: usize, side: Side, frame: &[u8]) -> bool {
        frame_view::parse(frame).is_some_and(|left| match side {
            Side::Inside => *self.backends.entry(talk).or_insert(left.to) == left.to,
            Side::Outside => left.from == SERVICES[talk % 2],
        })
    }
}

impl Script for Balanced {
    fn documents(&self) -> Vec<String> {
        ["hash", "least-connections"].map(document).into()
    }

    fn change_records(&mut self, hosts: &mut Hosts, known: &Records) -> Option<RecordChange> {
        (hosts.dice.below(VERDICTS_ONE_OF) == 0).then(|| {
            let chain = ClusterDocument::parse(&document("hash")).expect("it is valid").chain;
            let service = &chain.services()[0];
            // The first tenant that an operator adds gets the id 1.
            let tenant = TenantId((hosts.tenant() == Tenant::Other).into());
            let outage = Verdicts::of_tenant(known, tenant).outage(service, &service.backends[0]);
            let opposite = outage.map(drop).ok_or(ProbeFailure::Refused);
            let backend = BackendId::new(service, &service.backends[0]);
            backend.judge_in(tenant, RecordChange::new(), known, opposite, 0)
        })
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        self.send(hosts, Step { talk, number: 0 });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let Step { talk, number } = verdict.step;
        let is_right = match &verdict.fate {
            Fate::Left(side, frame) => self.is_translated(talk, *side, frame),
            // Only the flows of the backend that is down may end (L2).
            Fate::Rejected("backend-down") if self.may_lose_backend(talk) => return,
            // The other talk of the client may move between the two attempts of this one.
            Fate::Rejected("backend-taken") if number == 0 && talk % 2 == 1 => return,
            _ => false,
        };
        // Another copy may meet the backend while it is down, and then moves or ends the flow.
        if verdict.copies > 1 && self.may_lose_backend(talk) {
            return;
        }
        match is_right {
            true => self.send(hosts, Step { talk, number: number + 1 }),
            false => hosts.report(verdict.to_string()),
        }
    }
}
