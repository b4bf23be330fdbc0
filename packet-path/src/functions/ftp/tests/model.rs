//! Runs the helper beside a model that translates whole lines, over a link that loses, repeats and
//! divides segments.

use super::session::{Host, Mode, Session, segment_of};
use crate::functions::expected::test_network::{Network, end};
use crate::functions::nat::mapping::Mapping;
use crate::nf::state_key::KeyKind;
use core::ops::Range;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;
use std::collections::BTreeMap;

/// The client's stream. Positions count from the sequence numbers of the session.
struct Link {
    session: Session,
    written: Vec<u8>,
    acknowledged: usize,
    /// What the server has got, by position.
    arrived: BTreeMap<usize, u8>,
    /// How much of that has no gap.
    complete: usize,
}

impl Link {
    /// Sends a part of the stream. The server gets a random first part of the segment.
    fn send(&mut self, range: Range<usize>) -> Result<(), &'static str> {
        let Session { network, client, server } = &mut self.session;
        let sequence = client.sent.wrapping_add(range.start as u32);
        let frame =
            network.send(Inside, &client.packet().seq(sequence).payload(&self.written[range]))?;
        let segment = segment_of(&frame);
        let start = segment.sequence().wrapping_sub(server.received) as usize;
        for (at, byte) in (start..).zip(segment.payload()).take(network.below(40)) {
            assert_eq!(self.arrived.entry(at).or_insert(*byte), byte, "byte {at} has changed");
        }
        Ok(())
    }

    fn acknowledge(&mut self) {
        let Session { network, client, server } = &mut self.session;
        while self.arrived.contains_key(&self.complete) {
            self.complete += 1;
        }
        let number = server.received.wrapping_add(self.complete as u32);
        let frame = network.send(Outside, &server.packet().ack(number)).unwrap();
        let position = segment_of(&frame).acknowledgement().wrapping_sub(client.sent) as usize;
        assert!((self.acknowledged..=self.written.len()).contains(&position));
        self.acknowledged = position;
    }

    /// Writes text, and repeats random parts until the server has acknowledged all of it.
    fn deliver(&mut self, text: &str) {
        let start = self.written.len();
        self.written.extend(text.bytes());
        let end = self.written.len();
        assert_eq!(self.send(start + 1..end), Err("ftp-early"));
        self.send(start..end).unwrap();
        for _ in 0..1000 {
            self.acknowledge();
            if self.acknowledged == end {
                return;
            }
            let network = &mut self.session.network;
            let from =
                (self.acknowledged + network.below(8)).saturating_sub(5).clamp(start, end - 1);
            let to = from + 1 + network.below(end - from);
            self.send(from..to).unwrap();
        }
        panic!("the stream stands at {} of {end}", self.acknowledged);
    }

    fn external_of(&self, inside: Endpoint) -> Endpoint {
        let mappings = self.session.network.cluster.entries(KeyKind::NatOut as u8);
        let (_, entry) = mappings.iter().find(|(key, _)| key.ends().0 == inside).unwrap();
        Mapping::decode(&entry.value).to
    }
}

#[test]
fn with_losses_and_repeats_the_peer_gets_the_stream_of_the_model() {
    // The lines of these clients grow, shrink, or do both.
    let clients = ["10.0.0.1:4000", "192.168.100.100:4000", "10.100.10.100:4000"];
    for (seed, client) in (0..6).zip(clients.map(end).into_iter().cycle()) {
        let network = Network { seed, ..Network::new(super::ALL, "") };
        let session = Session::open(network, Host::new(Inside, client, end("192.0.2.1:21")));
        let arrived = BTreeMap::new();
        let mut link = Link { session, written: vec![], acknowledged: 0, arrived, complete: 0 };
        let mut model = String::new();
        for _ in 0..20 {
            let network = &mut link.session.network;
            network.kill_one();
            let count = 1 + network.below(2);
            let draw = |_| {
                let port = 1024 + network.below(20_000) as u16;
                (Mode::ALL[network.below(2)], Endpoint { port, ..client })
            };
            let lines: Vec<_> = (0..count).map(draw).collect();
            let text = |mode: Mode, end| mode.line(end) + "LIST\r\n";
            link.deliver(&lines.iter().map(|(mode, end)| text(*mode, *end)).collect::<String>());
            model.extend(lines.iter().map(|(mode, end)| text(*mode, link.external_of(*end))));
        }
        assert_eq!(String::from_utf8(link.arrived.into_values().collect()).unwrap(), model);
    }
}
