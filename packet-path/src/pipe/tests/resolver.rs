//! DNS resolvers that use a new port for each query, with the defaults of a new cluster.

use super::nodes::Nodes;
use crate::packet::PacketBuilder;
use nearstate_placement::Side;
use nearstate_store::Endpoint;

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 53);

fn query(host: u8, port: u16) -> Vec<u8> {
    PacketBuilder::udp(Endpoint::v4([10, 0, 0, host], port), SERVER).build()
}

/// R4787-5a: 5,400 ports within the time that an ordinary UDP port needs to become free.
#[test]
fn a_resolver_with_a_new_port_for_each_query_is_not_refused() {
    let chain = "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";
    let mut nodes = Nodes::new(1, chain, 0, 64);
    for second in 0..450 {
        for port in (0..12).map(|number| 2000 + second * 12 + number) {
            nodes.send(0, port.into(), Side::Inside, &query(7, port));
        }
        nodes.wait_ns(1_000_000_000);
    }
    assert_eq!((nodes.ends.left.len(), nodes.ends.dropped.len()), (5400, 0));
}

/// A household that sends as many queries at the same time.
#[test]
fn thousands_of_simultaneous_queries_are_not_refused() {
    let chain = "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";
    let mut nodes = Nodes::new(1, chain, 0, 64);
    for port in 2000..8000 {
        nodes.send(0, port.into(), Side::Inside, &query(7, port));
    }
    assert_eq!((nodes.ends.left.len(), nodes.ends.dropped.len()), (6000, 0));
}
