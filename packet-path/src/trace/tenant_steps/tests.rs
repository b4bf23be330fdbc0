//! Traces of a customer, line by line.

use super::*;
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::tenant::{TenantFile, TenantRecord};
use crate::packet::PacketBuilder;
use crate::pipe::SteeredChain;
use crate::pipe::driver::EdgePath;
use crate::router::edge::Treatment;
use crate::trace::{Found, Reads};
use nearstate_routing::edge::{TableId, Way};
use nearstate_store::{Endpoint, Key, ShardId, Time};

const ROUTER: &str = "inside.addresses = ['172.16.0.1/24']\noutside.addresses = ['192.0.2.2/24']";
const CUSTOMER: &str = "name = 'red'\nvpn = { distinguisher = '1:1', targets = ['1:1'] }\n\
    access-list.rules = ['deny in udp to 10.1.0.3']\npolicer.bits-per-s = 9000\n\
    router.inside = { vlan = 7, addresses = ['10.1.0.1/24'] }\n";

fn trace(rest: &str, side: Side, from: [u8; 4], to: [u8; 4]) -> String {
    let text = format!("{CUSTOMER}{rest}");
    let mut path = EdgePath::new(ROUTER, core::slice::from_ref(&text)).unwrap();
    let remote =
        |last| Way::Remote { edge: [10, 255, 0, last].into(), label: Label::from_bits(21) };
    let core = Way::Core { via: [192, 0, 2, 9].into(), label: Some(Label::from_bits(300)) };
    path.transports.insert("10.255.0.2/32".parse().unwrap(), &[core], 1).unwrap();
    let near = Way::Neighbour([10, 1, 0, 2].into());
    for (second, way) in [(2, remote(2)), (3, remote(3)), (4, near), (5, Way::Table(TableId(2)))] {
        path.tables[1].insert(format!("10.{second}.0.0/16").parse().unwrap(), &[way], 1).unwrap();
    }
    let labels = Some([0, 1].map(|at| Label::from_bits(EdgePath::label_of(1) + at)));
    let record = TenantRecord { id: 1, labels, ..TenantRecord::default() };
    let tenant = Tenant { revision: 1, record, file: TenantFile::parse(&text).unwrap() };
    let routing = TenantRouting {
        layout: path.router.vrf_of(TenantId(1)).unwrap().layout().clone(),
        addresses: Default::default(),
        topology: Default::default(),
        treatment: Treatment::of(&tenant.file),
    };
    let mut router = path.router.fresh();
    router.set_forwarding(path.forwarding());
    let chain = Chain::new(&ChainConfig::named(&["firewall"]).unwrap(), 64).unwrap();
    let steered = SteeredChain::new(Arc::new(chain), 9);
    let tracer = ChainTracer { chain: steered.chain(), steering: steered.steering(), now: Time(1) };
    let traced = TracedTenant { tenant: &tenant, routing: &routing, name_of: &|_| "blue".into() };
    let frame = PacketBuilder::udp(Endpoint::v4(from, 9), Endpoint::v4(to, 53)).build();
    let mut read = |_, _: &Key| Some(Found { entry: None, shard: ShardId(1), access: None });
    let records = tracer.trace_of_tenant((side, &frame), traced, router, &mut Reads(&mut read));
    records.iter().map(|record| format!("{record}\n")).collect()
}

#[test]
fn a_trace_shows_the_list_the_route_the_labels_and_the_next_hop() {
    let (host, far) = ([10, 1, 0, 2], [10, 2, 0, 9]);
    let way = "route     10.2.0.0/16 (vpn) to the edge 10.255.0.2\nlabels    pushes 300 over 21\n\
               next hop  192.0.2.9 on the attachment outside\nleaves    ";
    let plain = "list      no rule matches: pass\npolicer   passes it within 9000 bit/s at all \
                 nodes together\nchain     none: the packet needs no state\n";
    let chain = "chain.functions = ['firewall']";
    for (rest, side, from, to, wanted) in [
        ("", Side::Inside, host, far, &[plain, way, "to outside"][..]),
        (chain, Side::Inside, host, far, &["step 1/1  firewall", way]),
        ("", Side::Inside, host, [10, 3, 0, 9], &["edge      no-transport: ", "ICMP error"]),
        ("", Side::Inside, host, [10, 5, 0, 9], &["10.5.0.0/16 to the customer blue"]),
        ("", Side::Inside, host, [10, 4, 0, 9], &["next hop 10.1.0.2\n", "to inside"]),
        ("", Side::Inside, host, [8, 8, 8, 8], &["dropped   no-route"]),
        ("", Side::Outside, far, host, &["pops 1002", "10.1.0.0/24 (connected)", "to inside"]),
        ("", Side::Outside, far, [10, 1, 0, 3], &["list      rule number 1: deny", "access-list"]),
    ] {
        let text = trace(rest, side, from, to);
        println!("{text}");
        assert!(wanted.iter().all(|it| text.contains(it)), "{wanted:?} in\n{text}");
    }
}
