//! Mappings, ports and their holders.

use super::flows::{pairs, pairs_of};
use crate::at_size::answers::{assert_part, assert_same, column, list, texts};
use crate::at_size::items::{self, BUSY_HOST, SERVER};
use crate::at_size::site::{KEY_FILE, Site};
use crate::at_size::size::BUSY_FLOWS;
use crate::at_size::switch::Datagram;
use crate::process::CLUSTER;
use nearstate_control::{ClusterClient, LIST_MAX, Target};
use nearstate_nf_node::service::adoption::{Adopted, OpenConnection};
use std::net::SocketAddr;

pub(super) const BLOCK_PORTS: u32 = 64;

pub(super) fn mappings(site: &mut Site) {
    let table = site.run("nat mappings --limit 99999999");
    let mapping = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        ["udp", inside, "->", external, ..] => Some((inside.parse().ok()?, external.parse().ok()?)),
        _ => None,
    };
    let found: Vec<(SocketAddr, SocketAddr)> = table.lines().filter_map(mapping).collect();
    assert_same(found, site.flows.clone().into_iter().collect());
}

pub(super) fn pages(site: &mut Site) {
    let wanted = pairs_of(&site.flows, BUSY_HOST);
    let found = site.pages(&format!("/v1/mappings?limit=1000&inside={BUSY_HOST}"), "mappings");
    assert_same(pairs(&found, "/inside"), wanted);
    let (inside, external) = site.flows.last_key_value().unwrap();
    let report = site.json(&format!("nat mappings --external {external}"));
    assert_eq!(column(list(&report["mappings"]), "/inside"), [inside.to_string()]);
}

pub(super) fn pools(site: &mut Site) {
    for report in [site.json("nat pools --interval 0"), site.get("/v1/pools")] {
        let pool = &report["pools"][0];
        assert_eq!(pool["live"]["udp"], site.size.flows());
        assert_eq!(pool["blocks_held"], site.size.hosts + BUSY_FLOWS.div_ceil(BLOCK_PORTS));
    }
}

pub(super) fn subscribers(site: &mut Site) {
    let hosts = texts((0..site.size.hosts).map(items::host));
    let command = format!("nat subscribers --limit {LIST_MAX}");
    for report in [site.json(&command), site.get(&format!("/v1/subscribers?limit={LIST_MAX}"))] {
        let (first, others) = list(&report["subscribers"]).split_first().unwrap();
        assert!(first["subscriber"] == BUSY_HOST.to_string() && first["live"] == BUSY_FLOWS);
        assert_part(&column(others, "/subscriber"), LIST_MAX - 1, &hosts);
        assert!(others.iter().all(|it| it["live"] == site.size.flows_of_host));
        assert_eq!(report["is_all"], false);
    }
}

pub(super) fn holders(site: &mut Site) {
    let last_tenant = &site.tenant_flows[&site.size.tenants];
    for (flows, tenant) in
        [(&site.flows, "default"), (last_tenant, &items::tenant(site.size.tenants))]
    {
        let (inside, external) = flows.last_key_value().unwrap();
        let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        // The records reach a moment only some seconds later.
        let told =
            site.until(&format!("nat who {external} --at {now_s}"), |it| it["verdict"] != "gap");
        for report in [told, site.get(&format!("/v1/port-holders?endpoint={external}&at={now_s}"))]
        {
            assert_eq!(report["verdict"], "held");
            assert_eq!(column(list(&report["holders"]), "/host"), [inside.ip().to_string()]);
            assert_eq!(report["holders"][0]["tenant"], tenant);
        }
    }
}

pub(super) fn forwards(site: &mut Site) {
    let found = column(list(&site.get("/v1/forwards")["forwards"]), "/external");
    assert_same(found, texts((0..site.size.forwards).map(items::forward)));
}

fn outcomes_of(site: &Site, connections: &[OpenConnection]) -> Vec<Adopted> {
    let target = Target::new(CLUSTER, vec![site.nodes[&2].listen.parse().unwrap()]);
    let client = ClusterClient::new(target.with_key_file(Some(site.directory().join(KEY_FILE))));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = client.within_named(Some(&items::tenant(site.size.tenants))).await.unwrap();
        client.adopt(connections).await.unwrap()
    })
}

/// Later steps send the answers of these flows after moves, kills and a restore.
pub(super) fn adopt(site: &mut Site) {
    let tenant = site.size.tenants;
    let ports = (1..).map(|at: u16| SocketAddr::new(items::tenant_address(tenant), 3 * at));
    let free = ports.filter(|port| site.tenant_flows[&tenant].values().all(|it| it != port));
    let connection = |(external, port)| {
        let inside = SocketAddr::new(BUSY_HOST, port);
        OpenConnection { protocol: 17, inside, external, remote: SERVER }
    };
    let all = Vec::from_iter(free.zip(10_001..).map(connection).take(site.size.adopted as usize));
    assert_same(outcomes_of(site, &all), vec![Ok(()); all.len()]);
    let vlan = Some(items::vlan(tenant));
    let sent = all.iter().map(|it| Datagram { vlan, ..Datagram::outbound(it.inside, SERVER) });
    for (wanted, left) in all.iter().zip(site.deliver(3, &Vec::from_iter(sent))) {
        assert_eq!(left.from, wanted.external);
    }
    let rival = connection((all[0].external, 9_000));
    let moved = OpenConnection { external: SocketAddr::new(rival.external.ip(), 4), ..all[0] };
    let entries = super::store::entries(site);
    assert_same(outcomes_of(site, &all), vec![Ok(()); all.len()]);
    let refused = outcomes_of(site, &[rival, moved, connection((SERVER, 9_001))]);
    assert_eq!(refused.iter().filter(|it| it.is_err()).count(), 3, "{refused:?}");
    site.until("store stat", |report| super::store::entries_in(report) == entries);
    let flows = site.tenant_flows.get_mut(&tenant).unwrap();
    flows.extend(all.iter().map(|it| (it.inside, it.external)));
    let name = items::tenant(tenant);
    let listed = site.json(&format!("nat mappings --limit 99999 --tenant {name}"));
    let wanted = pairs_of(&site.tenant_flows[&tenant], BUSY_HOST);
    assert_same(pairs(list(&listed["mappings"]), "/inside"), wanted);
}
