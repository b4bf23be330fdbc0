//! Hosts open flows while a set changes. A new flow follows the set, and an open flow goes on.

use super::{Fate, Hosts, Script, Step, Verdict};
use crate::traffic::frame_view::{Ipv4Endpoint, UDP};
use crate::traffic::test_flows::packet;
use nearstate_placement::Side;

/// Talks use the servers in turn. The last one is always in the set, and the one before it never.
const SERVERS: usize = DOCUMENTS + 2;
/// Each document also has the server with its own number in the set.
const DOCUMENTS: usize = 3;
const REQUEST: usize = 0;
const ANSWER: usize = 1;

#[derive(Default)]
pub(super) struct Listed;

fn ends(talk: usize) -> [Ipv4Endpoint; 2] {
    let server = Ipv4Endpoint([203, 0, 113, (talk % SERVERS) as u8], 7_000);
    [Ipv4Endpoint([10, 0, 0, 1], 2_000 + talk as u16), server]
}

impl Script for Listed {
    fn documents(&self) -> Vec<String> {
        let document = |number| {
            format!(
                "[chain]\nfunctions = ['firewall']\n\
                 firewall.rules = ['reject out tcp,udp to @listed name list', 'deny in any']\n\
                 set = [{{ name = 'listed', elements = ['203.0.113.{number}', '203.0.113.{}'] }}]",
                SERVERS - 1
            )
        };
        (0..DOCUMENTS).map(document).collect()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let [host, server] = ends(talk);
        hosts.send(Step { talk, number: REQUEST }, Side::Inside, packet(UDP, host, server, 0, 0));
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let Step { talk, number } = verdict.step;
        let is_always_listed = talk % SERVERS == SERVERS - 1;
        let is_listed = is_always_listed || talk % SERVERS == verdict.document;
        match (number, &verdict.fate) {
            // Another document may have opened the flow while the packet waited for its commit.
            (REQUEST, Fate::Left(..)) if !is_always_listed => {
                let [host, server] = ends(talk);
                let answer = packet(UDP, server, host, 0, 0);
                let delay_ms = hosts.dice.below(500);
                hosts.send_after(delay_ms, Step { talk, number: ANSWER }, Side::Outside, answer);
            }
            (REQUEST, Fate::Rejected("denied")) if is_listed => {}
            (ANSWER, Fate::Left(..)) => {}
            _ => hosts.report(verdict.to_string()),
        }
    }
}
