//! Hosts that talk through a test cluster, with a random node for each frame.

use crate::counters::Event;
use crate::extension::{Fate, TestCluster};
use crate::nf::test_store::{ACK, SYN, tuple};
use crate::packet::cutter::cut;
use crate::packet::{PacketBuilder, parse, parse_fragment};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::splitmix::splitmix64;

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

/// Packets on one side of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) side: Side,
    pub(crate) tuple: FlowTuple,
}

impl Traffic {
    /// Hosts in 10/8 and fd00::/8 are inside.
    pub(crate) fn new(protocol: u8, from: &str, to: &str) -> Self {
        let is_inside = from.starts_with("10.") || from.starts_with("[fd");
        let side = if is_inside { Side::Inside } else { Side::Outside };
        Self { side, tuple: tuple(protocol, from, to) }
    }

    pub(crate) const fn reversed(self) -> Self {
        Self { tuple: self.tuple.reversed(), ..self }
    }

    pub(crate) fn packet(self, flags: u8) -> PacketBuilder {
        let FlowTuple { protocol, source, destination } = self.tuple;
        match protocol {
            TCP => PacketBuilder::tcp(source, destination).flags(flags),
            _ => PacketBuilder::udp(source, destination),
        }
    }
}

/// How a packet leaves, or why it is dropped.
pub(crate) type Arrival = Result<Traffic, &'static str>;

pub(crate) fn arrival(fate: &Fate) -> Arrival {
    match fate {
        Fate::Left(side, frame) => {
            let parsed = parse(frame).or_else(|_| parse_fragment(frame).map(|it| it.parsed));
            Ok(Traffic { side: *side, tuple: parsed.unwrap().tuple })
        }
        Fate::Dropped(reason) | Fate::Rejected(reason, _) => Err(reason),
    }
}

pub(crate) struct Hosts {
    pub(crate) cluster: TestCluster,
    seed: u64,
}

impl Hosts {
    pub(crate) fn new(settings: &str) -> Self {
        Self { cluster: TestCluster::new(settings).unwrap(), seed: 1 }
    }

    pub(crate) fn roll(&mut self, limit: usize) -> usize {
        splitmix64(&mut self.seed) as usize % limit
    }

    fn send_frame(&mut self, side: Side, frame: &[u8]) -> Arrival {
        let node = self.roll(TestCluster::NODES);
        arrival(&self.cluster.send(node, side, frame))
    }

    pub(crate) fn send(&mut self, way: Traffic, flags: u8) -> Arrival {
        self.send_frame(way.side, &way.packet(flags).build())
    }

    /// Sends an ICMP error about a packet of the opposite direction. For IPv4.
    pub(crate) fn send_error(&mut self, way: Traffic) -> Arrival {
        let quoted = way.reversed().packet(ACK).build();
        let error = PacketBuilder::icmp_error(way.tuple.source, (3, 3), &quoted);
        self.send_frame(way.side, &error.build())
    }

    /// Sends a packet in two fragments, which must leave alike.
    pub(crate) fn send_fragments(&mut self, way: Traffic) -> Arrival {
        let whole = way.packet(ACK).ident(self.roll(1 << 16) as u16).payload(&[7; 64]).build();
        let fragments = cut(&whole, 1, &[4]);
        let first = self.send_frame(way.side, &fragments[0])?;
        let mut later = first;
        (later.tuple.source.port, later.tuple.destination.port) = (0, 0);
        assert_eq!(self.send_frame(way.side, &fragments[1]), Ok(later));
        Ok(first)
    }

    /// Opens a flow, and returns it as the server sees it. The answer must reach the client.
    pub(crate) fn open(&mut self, way: Traffic) -> Arrival {
        let seen = self.send(way, SYN)?;
        assert_eq!(self.send(seen.reversed(), SYN | ACK), Ok(way.reversed()));
        self.talk(way, seen);
        Ok(seen)
    }

    /// Checks both directions of an open flow.
    pub(crate) fn talk(&mut self, way: Traffic, seen: Traffic) {
        assert_eq!(self.send(way, ACK), Ok(seen));
        assert_eq!(self.send(seen.reversed(), ACK), Ok(way.reversed()));
    }

    /// Checks that the flow cache of a node takes both directions.
    pub(crate) fn assert_cached(&mut self, way: Traffic, seen: Traffic) {
        for (sent, expected) in [(way, seen), (seen.reversed(), way.reversed())] {
            let hits = [(); 3].map(|()| {
                let fate = self.cluster.send(0, sent.side, &sent.packet(ACK).build());
                assert_eq!(arrival(&fate), Ok(expected));
                self.cluster.pipe_counts().event(Event::Shortcuts)
            });
            assert_eq!(hits[2], hits[1] + 1, "{sent:?}");
        }
    }
}

/// Returns the settings of a service for TCP and UDP, with further keys.
pub(crate) fn service(address: &str, backends: &[&str], keys: &str) -> String {
    let backends = Vec::from_iter(backends.iter().map(|it| format!("{{ endpoint = '{it}' }}")));
    let backends = backends.join(",");
    let table = |protocol| {
        format!(
            "[[chain.load_balancer.service]]\nprotocol = '{protocol}'\naddress = '{address}'\n\
             backends = [{backends}]\n{keys}\n"
        )
    };
    table("tcp") + &table("udp")
}

/// Returns the settings of a chain. Its functions are separated by spaces.
pub(crate) fn settings(functions: &str, services: &str) -> String {
    let names: Vec<_> = functions.split(' ').collect();
    let section = |name: &&str| match *name {
        "firewall" => {
            "[chain.firewall]\nrules = ['deny in any from 192.0.2.66', 'allow in any']\n".into()
        }
        "nat" => NAT.into(),
        "nat64" => "[chain.nat64]\naddresses = ['198.19.1.0']\nprefix = '2001:db8:64::/96'\n\
                    filtering = 'address-dependent'\n"
            .into(),
        _ => format!("[chain.load_balancer]\ntable_size = 1009\n{services}"),
    };
    format!("[chain]\nfunctions = {names:?}\n{}", names.iter().map(section).collect::<String>())
}

const NAT: &str = "[chain.nat]
    addresses = ['198.19.0.1']
    filtering = 'address-and-port-dependent'
    static = [
        { external = '198.19.0.1:5000-5199', inside = '10.0.1.2:8000', protocol = 'tcp' },
        { external = '198.19.0.1:5000-5199', inside = '10.0.1.2:8000-8199', protocol = 'udp' },
    ]\n";
