//! Tests of the guards, with real pipes and a random node for each packet.

mod half_open;
mod limits;
mod windows;

use crate::extension::{Fate, TestCluster};
use crate::nf::test_store::end;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::{self, PacketBuilder};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;

const PASSES: &str = "passes";
const OPENER: usize = 0;
const RESPONDER: usize = 1;

/// A chain, and the connections that it serves.
#[derive(Clone, Copy, Debug)]
struct Site {
    functions: &'static str,
    sections: &'static str,
    opened_from: Side,
    /// The first three bytes of the clients' addresses.
    clients: &'static str,
    server: &'static str,
}

const FIREWALL: Site = Site {
    functions: "'firewall'",
    sections: "",
    opened_from: Side::Outside,
    clients: "192.0.2",
    server: "203.0.113.80:80",
};
const NAT: Site = Site {
    functions: "'firewall', 'nat'",
    sections: "nat = { addresses = ['198.19.0.0/28'], filtering = 'address-and-port-dependent' }",
    opened_from: Side::Inside,
    clients: "10.0.0",
    ..FIREWALL
};
const BALANCER: Site = Site {
    functions: "'firewall', 'load-balancer'",
    sections: "[chain.load_balancer]\ntable_size = 1009\n[[chain.load_balancer.service]]\n\
               protocol = 'tcp'\naddress = '203.0.113.80:80'\n\
               backends = [{ endpoint = '10.0.1.1:80' }]",
    ..FIREWALL
};
const SOURCE_NAT: Site = Site {
    sections: "nat.addresses = ['198.19.0.0/28']\nload_balancer.table_size = 1009\n\
               [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '203.0.113.80:80'\n\
               backends = [{ endpoint = '10.0.1.1:80' }]\nsource_nat = '10.0.0.1'",
    functions: "'firewall', 'nat', 'load-balancer'",
    ..FIREWALL
};
/// All affinities, and both orders of firewall and balancer.
const SITES: [Site; 5] = [
    FIREWALL,
    NAT,
    BALANCER,
    Site { functions: "'load-balancer', 'firewall'", ..BALANCER },
    SOURCE_NAT,
];

impl Site {
    fn settings(&self, guards: &str) -> String {
        let Self { functions, sections, .. } = self;
        let firewall = "[chain.firewall]\nrules = ['allow in any']";
        format!("[chain]\nfunctions = [{functions}]\n{sections}\n{firewall}\n{guards}\n")
    }

    fn start(&self, guards: &str) -> Network {
        Network { cluster: TestCluster::new(&self.settings(guards)).unwrap(), seed: 1 }
    }

    fn connection(&self, host: u32, port: u32) -> Connection {
        Connection::new(self.opened_from, &format!("{}.{host}:{port}", self.clients), self.server)
    }
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    opened_from: Side,
    /// Source and destination of each end's packets.
    ends: [[Endpoint; 2]; 2],
}

impl Connection {
    fn new(opened_from: Side, client: &str, server: &str) -> Self {
        Self { opened_from, ends: [[client, server].map(end), [server, client].map(end)] }
    }

    fn segment(&self, from: usize, flags: u8) -> PacketBuilder {
        let [source, destination] = self.ends[from];
        PacketBuilder::tcp(source, destination).flags(flags)
    }

    fn side(&self, from: usize) -> Side {
        if from == OPENER { self.opened_from } else { self.opened_from.opposite() }
    }
}

struct Network {
    cluster: TestCluster,
    seed: u64,
}

impl Network {
    fn below(&mut self, bound: u32) -> u32 {
        (splitmix64(&mut self.seed) % u64::from(bound)) as u32
    }

    /// Gives a packet to a random node. Its receiver learns the translated endpoints.
    fn deliver(
        &mut self,
        it: &mut Connection,
        from: usize,
        packet: &PacketBuilder,
    ) -> &'static str {
        let node = self.below(3) as usize;
        let fate = self.cluster.send(node, it.side(from), &packet.build());
        if let Fate::Left(_, frame) = &fate {
            let tuple = packet::parse(frame).unwrap().tuple;
            it.ends[1 - from] = [tuple.destination, tuple.source];
        }
        verdict(&fate)
    }

    /// Sends segments without numbers, up to the first one that is dropped.
    fn talk(&mut self, it: &mut Connection, segments: &[(usize, u8)]) -> &'static str {
        let mut verdicts = segments.iter().map(|&(from, flags)| {
            let segment = it.segment(from, flags);
            self.deliver(it, from, &segment)
        });
        verdicts.find(|verdict| *verdict != PASSES).unwrap_or(PASSES)
    }

    fn open(&mut self, it: &mut Connection) -> &'static str {
        self.talk(it, &[(OPENER, SYN), (RESPONDER, SYN | ACK), (OPENER, ACK)])
    }

    fn entries(&self, kinds: impl IntoIterator<Item = u8>) -> usize {
        kinds.into_iter().map(|kind| self.cluster.entries(kind).len()).sum()
    }
}

fn verdict(fate: &Fate) -> &'static str {
    match fate {
        Fate::Left(..) => PASSES,
        Fate::Dropped(reason) | Fate::Rejected(reason, _) => reason,
    }
}
