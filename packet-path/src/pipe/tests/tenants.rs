//! Tenants with equal addresses and flows in one pipe.

use super::dice::Dice;
use super::nodes::Nodes;
use crate::frame::NOTES_AT;
use crate::packet::{PacketBuilder, parse};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::mutant::AnyMutant;

const OPEN: &str = "functions = ['firewall']";
const CLOSED: &str = "functions = ['firewall']\n[firewall]\nrules = ['deny out udp port 53']";
/// The packets of this chain pass a function of the interface.
const EXTENDED: &str = "functions = ['firewall', 'tftp']";

fn packet(side: Side, host: u8) -> Vec<u8> {
    let ends = [Endpoint::v4([10, 0, 0, host], 4000), Endpoint::v4([192, 0, 2, 1], 53)];
    PacketBuilder::udp(ends[side as usize], ends[1 - side as usize]).build()
}

/// Sends equal packets for all tenants. Each must be judged by its own rules and flows alone.
fn judge_apart(seed: u64) -> Result<(), String> {
    let mut dice = Dice::new(seed);
    let mut nodes = Nodes::new(2, OPEN, dice.roll(40), 64).with_caches();
    for (tenant, chain) in [(1, OPEN), (2, CLOSED), (3, EXTENDED), (4, OPEN)] {
        nodes.put_tenant(tenant, chain);
    }
    let mut is_open = [[false; 3]; 5];
    for tag in 0..400 {
        let [tenant, host, node] = [5, 3, 2].map(|sides| dice.roll(sides) as usize);
        let side = if dice.roll(3) == 0 { Side::Inside } else { Side::Outside };
        nodes.tenant = tenant as u16;
        nodes.send(node, tag, side, &packet(side, host as u8 + 1));
        nodes.run_dry();
        is_open[tenant][host] |= side == Side::Inside && tenant != 2;
        if nodes.ends.left.contains_key(&tag) != is_open[tenant][host] {
            return Err(format!(
                "seed {seed}: packet {tag} of tenant {tenant} has a wrong verdict"
            ));
        }
    }
    Ok(())
}

#[test]
fn each_tenant_is_judged_by_its_own_rules_and_flows() {
    (0..20).for_each(|seed| judge_apart(seed).unwrap());
}

#[test]
#[cfg(debug_assertions)]
fn the_mutant_with_a_flow_cache_without_tenants_is_found() {
    AnyMutant::set(Some(AnyMutant::CacheWithoutTenant));
    let found = judge_apart(0);
    AnyMutant::set(None);
    assert!(found.is_err());
}

#[test]
fn each_connection_on_the_same_ports_is_one_new_flow() {
    use crate::packet::headers::tcp::flags::{ACK, FIN, SYN};
    use Side::{Inside, Outside};
    let ends = [Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80)];
    let opening = [(Inside, SYN), (Inside, SYN), (Outside, SYN | ACK), (Inside, ACK)];
    let course = [&opening[..], &[(Inside, FIN | ACK), (Outside, FIN | ACK)]].concat();
    for is_checked in [true, false] {
        let mut nodes = Nodes::new(1, OPEN, 0, 64);
        nodes.put_tenant(1, &format!("{OPEN}\nfirewall.check_handshake = {is_checked}"));
        nodes.tenant = 1;
        for (tag, (side, flags)) in (0..).zip(course.repeat(3)) {
            let segment = PacketBuilder::tcp(ends[side as usize], ends[1 - side as usize]);
            nodes.send(0, tag, side, &segment.flags(flags).build());
        }
        assert_eq!((nodes.ends.left.len(), nodes.flows_of(1)), (18, 3));
    }
}

#[test]
fn a_tenant_goes_while_its_packets_wait() {
    let mut nodes = Nodes::new(1, OPEN, 100, 64);
    nodes.put_tenant(1, EXTENDED);
    nodes.tenant = 1;
    (0..5).for_each(|tag| nodes.push(0, tag, Side::Inside, &packet(Side::Inside, tag as u8 + 1)));
    nodes.put_tenant(1, OPEN);
    nodes.remove_tenant(1);
    assert_eq!(nodes.parked(), 5);
    nodes.run_dry();
    nodes.remove_tenant(1);
    assert_eq!(nodes.ends.left.len() + nodes.ends.dropped.len(), 5);
}

#[test]
fn a_translation_never_reaches_the_mark_of_its_frame() {
    let chain = "functions = ['nat64']\n[nat64]\naddresses = ['198.19.1.1']\nprefix = '3fff::/96'";
    let mut nodes = Nodes::new(1, chain, 0, 64).with_caches();
    let end = |text: &str| Endpoint::new(text.parse().unwrap(), 4000);
    nodes.send(
        0,
        0,
        Side::Inside,
        &PacketBuilder::udp(end("2001:db8::5"), end("3fff::192.0.2.1")).build(),
    );
    let external = parse(&nodes.ends.left[&0].1).unwrap().tuple.source;
    // The later ones find their flow in the cache.
    for (tag, bytes) in (1..).zip([NOTES_AT + 1, NOTES_AT, NOTES_AT, NOTES_AT + 1]) {
        let answer = PacketBuilder::udp(end("192.0.2.1"), external).payload(&vec![7; bytes - 62]);
        nodes.send(0, tag, Side::Outside, &answer.build());
        assert_eq!(nodes.ends.left.contains_key(&tag), bytes == NOTES_AT);
    }
}

#[test]
fn the_clusters_own_chain_has_all_parking_places_once_it_is_alone() {
    let mut nodes = Nodes::new(1, OPEN, 100, 64);
    nodes.put_tenant(1, OPEN);
    nodes.remove_tenant(1);
    (1..=99).for_each(|host| nodes.push(0, host.into(), Side::Inside, &packet(Side::Inside, host)));
    assert_eq!(nodes.parked(), 64);
}

#[test]
fn a_flood_of_one_tenant_leaves_parking_places_for_the_others() {
    let mut nodes = Nodes::new(1, OPEN, 100, 64);
    [1, 2].into_iter().for_each(|tenant| nodes.put_tenant(tenant, OPEN));
    nodes.tenant = 1;
    (1..=200)
        .for_each(|host| nodes.push(0, host.into(), Side::Inside, &packet(Side::Inside, host)));
    assert_eq!(nodes.parked(), 13);
    assert!(nodes.ends.dropped.values().all(|reason| *reason != DropReason::RuleDenied));
    nodes.tenant = 2;
    nodes.push(0, 999, Side::Inside, &packet(Side::Inside, 1));
    nodes.run_dry();
    assert!(nodes.ends.left.contains_key(&999));
}
