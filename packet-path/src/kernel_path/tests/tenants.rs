//! Tenants with equal hosts and equal flows in one flow map. The program gets no VLAN tag in a test
//! run, so these tests use its twin. `tests/network/routing/tenants.rs` has the program.

use super::kernel::Reader;
use super::node::{FIREWALL_AND_NAT, LINKS, Node, Packet, chain_of};
use super::talk::WARMING_MAX;
use crate::config::tenant::TenantFile;
use crate::frame::{FramePool, Wire};
use crate::kernel_path::flow::Flow;
use crate::kernel_path::flow_map::{FlowMap, WAYS};
use crate::kernel_path::twin;
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::{PacketBuilder, parse};
use crate::pipe::Stages as _;
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::tenants::Tenancy as _;
use crate::router::edge::Treatment;
use crate::router::tenants::{Directory, Listing, TenantRouting};
use crate::tenant_counts::TenantCounts;
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Endpoint, TenantId};
use std::collections::BTreeMap;
use std::sync::Arc;

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 53);
const HOST: Endpoint = Endpoint::v4([10, 0, 0, 7], 4000);

/// The tenant `number` has the VLAN `number` inside, and the public network 203.0.`number`.0/24.
fn file(number: u16, more: &str) -> TenantFile {
    let text = format!(
        "name = 't{number}'\naddresses = ['203.0.{number}.0/24']\n{more}\n[router.inside]\n\
         vlan = {number}\naddresses = ['10.0.0.1/24', '203.0.{number}.1/24']\nneighbours = [\
         '10.0.0.7 at 02:00:00:00:0{number}:07', '203.0.{number}.7 at 02:00:00:00:0{number}:07']\n\
         [chain]\nfunctions = ['firewall']"
    );
    TenantFile::parse(&text).unwrap()
}

fn with_outside(number: u16) -> TenantFile {
    let outside = format!(
        "[router.outside]\nvlan = 1{number}\naddresses = ['192.0.2.2/24']\n\
         neighbours = ['192.0.2.1 at 02:00:00:00:1{number}:01']"
    );
    file(number, &outside)
}

struct Site {
    node: Node,
    tenants: BTreeMap<u16, (TenantFile, TenantRouting, Arc<TenantCounts>)>,
    last_tag: u16,
}

/// A frame without its tag, and the VLAN of that.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Tagged(u16, Packet);

impl Site {
    fn new() -> Self {
        let node = Node::new(Reader::Twin, FIREWALL_AND_NAT);
        let mut site = Self { node, tenants: BTreeMap::new(), last_tag: 0 };
        site.put(1, with_outside(1));
        site.put(2, with_outside(2));
        site.put(3, file(3, ""));
        site
    }

    fn set_directory(&mut self) {
        let shared = |file: &TenantFile| file.addresses.clone().filter(|_| file.shares_outside());
        let all =
            Vec::from_iter(self.tenants.iter().map(|it| (it, shared(&it.1.0).unwrap_or_default())));
        let listings = all.iter().map(|((id, (_, routing, _)), prefixes)| Listing {
            tenant: TenantId(**id),
            layout: &routing.layout,
            prefixes,
        });
        let router = &mut self.node.links.router;
        router.set_directory(Arc::new(Directory::new(router.layout(), listings)), &Arc::default());
    }

    fn put(&mut self, number: u16, file: TenantFile) {
        let config = crate::ChainConfig { tenant: number, ..file.chain.clone() };
        let chain = chain_of(&toml::to_string(&config).unwrap());
        let routing = TenantRouting {
            layout: Arc::new(self.node.links.router.layout().of_tenant(&file.router(), None)),
            addresses: chain.router_addresses(),
            topology: chain.topology(),
            treatment: Treatment::of(&file),
        };
        let counts = self.tenants.remove(&number).map(|it| it.2).unwrap_or_default();
        self.tenants.insert(number, (file, routing.clone(), counts.clone()));
        self.set_directory();
        self.last_tag += 1;
        let Node { pipe, links, .. } = &mut self.node;
        pipe.serve_tenants(&Arc::default());
        pipe.offer_pass_buffers(&mut pipe.tenant_chain_maker().buffers());
        pipe.put_tenant(
            pipe.tenant_chain_maker().make(&chain, counts.clone()),
            CacheTag(self.last_tag),
        );
        links.router.put_tenant(TenantId(number), routing, counts, &mut FramePool::new(0));
        self.node.round(&[]);
    }

    fn remove(&mut self, number: u16) {
        self.tenants.remove(&number);
        self.set_directory();
        self.node.links.router.remove_tenant(TenantId(number));
        self.node.pipe.remove_tenant(TenantId(number));
    }

    fn in_kernel(&self, Tagged(vlan, packet): &Tagged) -> Option<Tagged> {
        let (mut frame, wire) = (packet.frame(), Wire::new(packet.side.into(), *vlan));
        let memory = &self.node.kernel.memory;
        let wire = twin::forward(memory, self.node.links.now, wire, &mut frame).ok()?;
        frame.side = wire.link().side()?;
        Some(Tagged(wire.vlan(), Packet::of(&frame)))
    }

    fn in_pipe(&mut self, Tagged(vlan, packet): &Tagged) -> Option<Tagged> {
        let mut arriving = packet.clone();
        if *vlan != 0 {
            arriving.bytes.splice(12..12, [0x81, 0, 0, *vlan as u8]);
        }
        let mut left = self.node.round(&[arriving]).pop()?.ok()?;
        let is_tagged = left.bytes[12..14] == [0x81, 0];
        let vlan = if is_tagged { left.bytes.drain(12..16).next_back()?.into() } else { 0 };
        Some(Tagged(vlan, left))
    }

    /// Repeats a packet until it leaves in the kernel. Returns what pipe and kernel have sent.
    fn warm(&mut self, packet: &Tagged) -> [Option<Tagged>; 2] {
        let mut by_pipe = None;
        for _ in 0..WARMING_MAX {
            if let Some(left) = self.in_kernel(packet) {
                return [by_pipe, Some(left)];
            }
            by_pipe = self.in_pipe(packet).or(by_pipe);
        }
        [by_pipe, None]
    }

    /// Brings both directions of all tenants into the kernel. Returns them with what leaves.
    fn warm_all(&mut self) -> Vec<(Tagged, Tagged)> {
        let mut all = Vec::new();
        for (inside, outside) in [(0, 0), (1, 11), (2, 12), (3, 0)] {
            let host = if inside == 3 { Endpoint::v4([203, 0, 3, 7], 4000) } else { HOST };
            let mut packet = datagram(Inside, inside, host, SERVER);
            for vlan in [outside, inside] {
                let [by_pipe, by_kernel] = self.warm(&packet);
                assert_eq!(by_pipe.or_else(|| self.in_pipe(&packet)), by_kernel, "{packet:?}");
                let left = by_kernel.unwrap();
                assert_eq!(left.0, vlan);
                let from = parse(&left.1.bytes).unwrap().tuple.source;
                let answer = datagram(Outside, outside, SERVER, from);
                all.push((core::mem::replace(&mut packet, answer), left));
            }
        }
        all
    }

    /// Returns for each flow whether it still leaves in the kernel as before.
    fn staying(&self, flows: &[(Tagged, Tagged)]) -> Vec<bool> {
        flows.iter().map(|(packet, left)| self.in_kernel(packet).as_ref() == Some(left)).collect()
    }
}

fn datagram(side: Side, vlan: u16, from: Endpoint, to: Endpoint) -> Tagged {
    Tagged(vlan, Packet::to_node(side, PacketBuilder::udp(from, to).payload(b"?").build()))
}

#[test]
fn the_kernel_path_sends_the_packets_of_tenants_as_their_routers_do() {
    let mut site = Site::new();
    let flows = site.warm_all();
    assert_eq!(site.staying(&flows), [true; 8]);
    assert_eq!(flows[3].1.1.receiver(), MacAddress([2, 0, 0, 0, 1, 7]));
    assert!(flows[3].1.1.bytes[6..].starts_with(&LINKS[0].shared_mac.0));
    let public = Endpoint::v4([203, 0, 3, 7], 4000);
    site.put(4, file(4, ""));
    for (why, packet) in [
        ("a foreign source", datagram(Inside, 3, HOST, SERVER)),
        ("the chain of default", datagram(Inside, 3, public, Endpoint::v4([198, 19, 0, 1], 53))),
        ("another tenant", datagram(Inside, 3, public, Endpoint::v4([203, 0, 4, 7], 53))),
        ("the outside of another tenant", datagram(Outside, 11, SERVER, public)),
    ] {
        assert_eq!(site.warm(&packet)[1], None, "{why}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn the_mutant_with_lines_without_tenants_is_found() {
    AnyMutant::set(Some(AnyMutant::KernelLineWithoutTenant));
    let mut site = Site::new();
    let flows = site.warm_all();
    let staying = site.staying(&flows);
    AnyMutant::set(None);
    assert_ne!(staying, [true; 8]);
}

#[test]
fn a_changed_or_removed_tenant_loses_its_lines_and_the_others_keep_theirs() {
    let mut site = Site::new();
    let flows = site.warm_all();
    site.put(1, with_outside(1));
    assert_eq!(site.staying(&flows), [true, true, false, false, true, true, true, true]);
    assert_eq!(site.warm_all(), flows);
    // The lines end before the next round, in which the tenant's VLANs may be another one's.
    site.remove(2);
    assert_eq!(site.staying(&flows), [true, true, true, true, false, false, true, true]);
    site.node.round(&[]);
    assert_eq!(site.warm(&flows[4].0), [None, None]);
}

#[test]
fn a_flow_keeps_its_own_way_where_another_tenant_has_filled_the_map() {
    let mut site = Site::new();
    let set_of = |Tagged(vlan, packet): &Tagged| {
        let tuple = parse(&packet.bytes).unwrap().tuple;
        let flow = Flow::of_tuple(Wire::new(Inside.into(), *vlan), &tuple);
        FlowMap(&site.node.kernel.memory).home_of(&flow).set
    };
    let late = datagram(Inside, 2, HOST, SERVER);
    let full = set_of(&late);
    let all = (1024..=u16::MAX).map(|port| datagram(Inside, 1, Endpoint { port, ..HOST }, SERVER));
    let mut rivals = Vec::from_iter(all.filter(|it| set_of(it) == full).take(WAYS));
    rivals.push(datagram(Inside, 1, HOST, SERVER));
    let warm = |packet: Tagged| (packet.clone(), site.warm(&packet)[1].clone().unwrap());
    let flows = Vec::from_iter(rivals.into_iter().map(warm));

    assert_eq!(site.warm(&late).map(|left| left.map(|it| it.0)), [Some(12), None]);
    assert!(site.node.kernel.memory.counts().map_full > 0);
    assert_eq!(site.staying(&flows), [true; WAYS + 1]);
}

#[test]
fn a_tenant_with_a_rate_stays_in_the_pipe() {
    let mut site = Site::new();
    let flows = site.warm_all();
    for limit in ["quota.packets_per_s = 1000", "policer.bits-per-s = 8000000"] {
        site.put(3, file(3, limit));
        for (packet, left) in &flows[6..] {
            assert_eq!(site.warm(packet), [Some(left.clone()), None], "{limit}");
        }
    }
}

#[test]
fn tenants_on_the_shared_outside_follow_its_gateway() {
    let mut site = Site::new();
    let flows = site.warm_all();
    let mac = MacAddress([2, 9, 9, 9, 9, 9]);
    site.node.links.introduce(Outside, super::node::GATEWAYS[0], mac);
    site.node.round(&[]);
    let receivers = [0, 6].map(|at| site.in_kernel(&flows[at].0).map(|left| left.1.receiver()));
    assert_eq!(receivers, [Some(mac); 2]);
}

#[test]
fn a_tenant_with_one_interface_has_clients_and_backends_in_one_vlan() {
    let text = "name = 't4'\nrouter.one-interface = true\n[router.inside]\nvlan = 4\n\
        addresses = ['10.0.0.1/24']\n\
        neighbours = ['10.0.0.7 at 02:00:00:00:04:07', '10.0.0.9 at 02:00:00:00:04:09']\n\
        [chain]\nfunctions = ['load-balancer']\n[[chain.load_balancer.service]]\n\
        protocol = 'udp'\naddress = '10.0.0.80:53'\nbackends = [{ endpoint = '10.0.0.9:53' }]\n";
    assert!(TenantFile::parse(text).unwrap_err().to_string().contains("without `source_nat`"));
    let mut site = Site::new();
    site.put(4, TenantFile::parse(&format!("{text}source_nat = '10.0.0.1'")).unwrap());
    let mut pass = |from, to| {
        let [by_pipe, by_kernel] = site.warm(&datagram(Inside, 4, from, to));
        assert_eq!(by_pipe, by_kernel);
        by_kernel.filter(|left| left.0 == 4).map(|left| parse(&left.1.bytes).unwrap().tuple)
    };
    let [service, backend] = [80, 9].map(|last| Endpoint::v4([10, 0, 0, last], 53));
    let seen = pass(HOST, service).unwrap();
    assert_eq!(seen.destination, backend);
    let answer = pass(backend, seen.source).unwrap();
    assert_eq!([answer.source, answer.destination], [service, HOST]);
    assert_eq!(pass(HOST, backend), None);
}
