//! Lists, explains and ends flows, and checks that their packets pass.

use crate::at_size::answers::{assert_part, assert_same, column, list, number, text, texts};
use crate::at_size::items::{self, BUSY_HOST, SERVER};
use crate::at_size::site::{Mappings, Site};
use crate::at_size::size::{BUSY_FLOWS, CLIENTS, ENTRIES_OF_FLOW};
use crate::at_size::switch::Datagram;
use nearstate_control::{LIST_MAX, TOP_MAX};
use nearstate_nf_node::DropReason;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

/// Number of flows that show that a change has kept the flows of all slots.
pub(super) const SAMPLE: usize = 1_000;

/// Returns `INSIDE EXTERNAL` for each flow of a list, which has the inside endpoint at a pointer.
pub(super) fn pairs(found: &[Value], inside: &str) -> Vec<String> {
    let both = column(found, inside).into_iter().zip(column(found, "/external"));
    both.map(|(inside, external)| format!("{inside} {external}")).collect()
}

/// Returns the same for the flows that a host has opened.
pub(super) fn pairs_of(flows: &Mappings, host: IpAddr) -> Vec<String> {
    let of_host = flows.range(SocketAddr::new(host, 0)..=SocketAddr::new(host, u16::MAX));
    of_host.map(|(inside, external)| format!("{inside} {external}")).collect()
}

/// Checks that answers through a node reach their hosts: for about `count` flows, and for tenants.
#[track_caller]
pub(super) fn assert_answered(site: &Site, node: usize, count: usize) {
    let own = site.flows.iter().step_by(site.flows.len().div_ceil(count));
    let of_tenants = site.tenant_flows.values().flat_map(|flows| flows.iter().take(count / SAMPLE));
    let flows = Vec::from_iter(own.chain(of_tenants));
    let answers = Vec::from_iter(flows.iter().map(|(_, to)| Datagram::inbound(SERVER, **to)));
    for ((inside, _), left) in flows.iter().zip(site.deliver(node, &answers)) {
        assert_eq!(left.to, **inside);
    }
}

/// Checks every flow.
pub(super) fn answers(site: &mut Site) {
    assert_answered(site, 1, usize::MAX);
}

pub(super) fn all(site: &mut Site) {
    let table = site.run("watch flows --once");
    let mut clients = Vec::new();
    let mut found: Vec<(SocketAddr, SocketAddr)> = Vec::new();
    for line in table.lines().skip(1) {
        match Vec::from_iter(line.split_whitespace())[..] {
            [_, "inside", "udp", from, _, external, ..] => {
                found.push((from.parse().unwrap(), external.parse().unwrap()));
            }
            [_, "outside", "udp", from, ..] => clients.push(from.to_owned()),
            _ => panic!("an unexpected flow: {line}"),
        }
    }
    assert_same(found, site.flows.clone().into_iter().collect());
    assert_same(clients, texts((0..CLIENTS).map(items::client)));
}

pub(super) fn pages(site: &mut Site) {
    // The hosts in this prefix have flows in both shards.
    let hosts = (0..16).map(items::host).chain([BUSY_HOST]);
    let path = format!("/v1/flows?limit=1000&filter=src%3D{}/28,{BUSY_HOST}", items::host(0));
    let wanted = hosts.flat_map(|host| pairs_of(&site.flows, host)).collect();
    assert_same(pairs(&site.pages(&path, "flows"), "/source"), wanted);
}

pub(super) fn top(site: &mut Site) {
    let report = &site.json(&format!("watch top --once --limit {TOP_MAX}"))["top"];
    assert_eq!(report["coverage"], 1.0);
    assert_part(
        &pairs(list(&report["flows"]), "/source"),
        TOP_MAX,
        &pairs_of(&site.flows, BUSY_HOST),
    );
    assert_eq!(list(&report["hosts"]).len(), TOP_MAX);
    assert_eq!(report["hosts"][0]["address"], BUSY_HOST.to_string());
}

pub(super) fn single(site: &mut Site) {
    let (inside, external) = site.flows.last_key_value().unwrap();
    let path = format!("/v1/explain?protocol=udp&source={inside}&destination={SERVER}");
    for report in [site.json(&format!("explain udp {inside} {SERVER}")), site.get(&path)] {
        assert_eq!(report["packets"][0]["leaves"]["source"], external.to_string());
        assert_eq!(report["packets"][1]["leaves"]["destination"], inside.to_string());
        assert!(list(&report["entries"]).len() >= 3);
    }
    let hex = |to| -> String {
        Datagram::outbound(*inside, to).frame().iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let trace = |to| site.run(&format!("trace --running --side inside --hex {}", hex(to)));
    assert!(trace(SERVER).contains(&external.to_string()));
    let last = site.size.rules - 1;
    assert!(trace(items::denied(last)).contains(&format!("r{last}")));
    let file = site.directory().join("frame");
    std::fs::write(&file, Datagram::outbound(*inside, SERVER).frame()).unwrap();
    let encoded = Command::new("base64").arg("-w0").arg(file).output().unwrap().stdout;
    let packet = json!({ "side": "inside", "frame": String::from_utf8(encoded).unwrap() });
    let traced = site.send("POST /v1/trace", &packet);
    assert_eq!(traced["leaves"]["source"], external.to_string());
}

pub(super) fn drops(site: &mut Site) {
    let denied = texts((0..site.size.rules).map(items::denied));
    let filter = "dst=40.0.0.0/8";
    let page =
        site.get(&format!("/v1/drops?limit={LIST_MAX}&filter={}", filter.replace('=', "%3D")));
    for drops in [list(&page["drops"]), &site.json_lines(&format!("watch drops --once {filter}"))] {
        // The sample has the newest drops, and shares its room with those of the routers.
        assert!(drops.len() > 100 && drops.iter().all(|it| it["reason"] == "denied"));
        let found = column(drops, "/destination");
        assert_part(&found, drops.len(), &denied);
        assert!(found.contains(denied.last().unwrap()));
    }
}

pub(super) fn end(site: &mut Site) {
    let planned = site.get(&format!("/v1/plans/end?host={BUSY_HOST}"));
    let planned = list(&planned["would_end"]).len();
    let report = site.json(&format!("end --host {BUSY_HOST}"));
    let ended = site.flows.extract_if(.., |inside, _| inside.ip() == BUSY_HOST);
    let answers = Vec::from_iter(ended.map(|(_, external)| Datagram::inbound(SERVER, external)));
    assert_eq!(list(&report["ended"]).len(), planned);
    assert!(planned >= 2 * BUSY_FLOWS as usize);
    assert!(list(&report["ended"]).iter().all(|it| text(it).contains(&BUSY_HOST.to_string())));
    let outcomes = site.switch.send(1, &answers, site.size.timeout);
    assert_eq!(outcomes.iter().find(|it| **it != Err(DropReason::NoMapping)), None);
    // The tenants have a host with the same address.
    let large = site.json(&format!("tenant show {}", items::LARGE));
    assert!(number(&large["entries"]) >= u64::from(ENTRIES_OF_FLOW * BUSY_FLOWS));
}
