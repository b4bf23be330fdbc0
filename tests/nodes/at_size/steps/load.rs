//! Fills the first node. The others then join, and so they copy all state at its size.

use crate::at_size::answers::{assert_same, column, list, text, texts};
use crate::at_size::items::{self, ALARM, BUSY_HOST, SERVER};
use crate::at_size::site::{KEY_FILE, Mappings, NODES, Site};
use crate::at_size::size::{BUSY_FLOWS, CLIENTS};
use crate::at_size::switch::Datagram;
use nearstate_nf_node::DropReason;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;

pub(super) fn first_node(site: &mut Site) {
    site.run(&format!("key {KEY_FILE}"));
    site.write("blocked.txt", &items::set_file(0..site.size.prefixes));
    site.write("local.rules", &items::signature_file(&site.size));
    let config = site.forming(site.size.table_capacity) + &items::chain(&site.size);
    site.write("n1.toml", &config);
    site.run("node --config n1.toml --check");
    site.start(1, &config, &[]);
    site.token = text(&site.json("token create admin --role administrator")["secret"]).to_owned();
    site.api().wait_until_served();
}

pub(super) fn tenants(site: &mut Site) {
    site.write("edge.toml", items::EDGE);
    assert_eq!(site.json("edge apply edge.toml")["version"], 1);
    let names = texts((1..=site.size.tenants).map(items::tenant));
    for (number, name) in (1..).zip(&names) {
        site.write(name, &items::tenant_file(&site.size, number));
    }
    let outcomes = site.json_lines(&format!("tenant apply {}", names.join(" ")));
    assert_same(column(&outcomes, "/name"), names);
}

/// Opens flows, and checks that no two of them have the same external endpoint.
fn open(site: &Site, datagrams: &[Datagram]) -> Mappings {
    let left = site.deliver(1, datagrams);
    assert_eq!(BTreeSet::from_iter(left.iter().map(|it| it.from)).len(), datagrams.len());
    datagrams.iter().zip(left).map(|(sent, left)| (sent.ends.from, left.from)).collect()
}

pub(super) fn flows(site: &mut Site) {
    let size = site.size;
    let quiet = (0..size.hosts).flat_map(|it| items::flows_of(items::host(it), size.flows_of_host));
    let quiet = quiet.map(|from| Datagram::outbound(from, SERVER));
    let busy = |count, vlan| {
        let datagram =
            move |from| Datagram { vlan, payload: ALARM, ..Datagram::outbound(from, SERVER) };
        items::flows_of(BUSY_HOST, count).map(datagram)
    };
    site.flows = open(site, &Vec::from_iter(quiet.chain(busy(BUSY_FLOWS, None))));
    for tenant in 1..=size.tenants {
        let datagrams = busy(items::tenant_flows(tenant), Some(items::vlan(tenant)));
        let flows = open(site, &Vec::from_iter(datagrams));
        assert!(flows.values().all(|external| external.ip() == items::tenant_address(tenant)));
        site.tenant_flows.insert(tenant, flows);
    }
    let request = |client| Datagram::inbound(items::client(client), items::service(0));
    site.deliver(1, &Vec::from_iter((0..CLIENTS).map(request)));
}

/// Sends a packet for each numbered rule, one for the set, and one for the large tenant's rule.
pub(super) fn denied_packets(site: &mut Site) {
    let from = SocketAddr::new(BUSY_HOST, 999);
    let denied = (0..site.size.rules).map(|rule| Datagram::outbound(from, items::denied(rule)));
    let blocked = SocketAddr::new(items::blocked(site.size.prefixes - 1), 80);
    let mail = Datagram::outbound(from, SocketAddr::new(SERVER.ip(), 25));
    let last = [Datagram::outbound(from, blocked), Datagram { vlan: Some(items::vlan(1)), ..mail }];
    // A node logs only the first drops of a burst, so each packet gets a burst of its own.
    for datagram in denied.chain(last) {
        let outcome = site.switch.send(1, &[datagram], site.size.timeout);
        assert_eq!(outcome, [Err(DropReason::RuleDenied)], "{datagram:?}");
    }
}

pub(super) fn decisions(site: &mut Site) {
    for number in 0..site.size.decisions {
        let subject = items::offender(number).to_string();
        let decision = json!({ "subject": subject, "action": "block", "lifetime_s": 86_400 });
        site.send("POST /v1/decisions", &decision);
    }
}

pub(super) fn further_nodes(site: &mut Site) {
    // Counts are soft state, which a change of the owner may lose until they are in the log.
    let packets = u64::from(site.size.flows());
    site.until("meter", |it| it["classes"][0]["packets_out"].as_u64() >= Some(packets));
    for node in &NODES[1..] {
        site.start(*node, &site.joining(*node), &[]);
    }
    super::placement::wait_for_own_shards(site);
    site.api().wait_until_served();
}

pub(super) fn routes(site: &mut Site) {
    let size = site.size;
    site.until("bgp", |report| {
        let has_all = |it: &&serde_json::Value| it["bgp"]["routes"] == size.routes;
        list(&report["speakers"]).iter().filter(has_all).count() == site.nodes.len()
    });
    site.until("edge sessions", |report| {
        let has = |table: &str, count: u32| {
            let mut sessions = list(&report["sessions"]).iter();
            sessions.any(|it| it["table"] == table && it["peer"]["accepted"] == count)
        };
        has("default", size.routes) && has(items::LARGE, size.tenant_routes)
    });
    site.until("edge tables", |report| {
        let nodes = list(&report["nodes"]);
        nodes.len() == site.nodes.len() && nodes.iter().all(|it| it["tables"] == nodes[0]["tables"])
    });
}
