//! All tenants together, and the lists of the large one.

use super::flows::{pairs, pairs_of};
use super::functions::assert_alerts;
use super::nat::BLOCK_PORTS;
use crate::at_size::answers::{assert_same, column, item, list, number, texts};
use crate::at_size::items::{self, BUSY_HOST, LARGE};
use crate::at_size::site::Site;
use crate::at_size::size::BUSY_FLOWS;
use serde_json::{Value, json};

/// Returns a path below the large tenant.
pub(super) fn of_large(rest: &str) -> String {
    format!("/v1/tenants/{LARGE}{rest}")
}

pub(super) fn lists(site: &mut Site) {
    for report in [site.json("tenant list"), site.get("/v1/tenants")] {
        assert!(report["no_answer"] == json!([]) && report["silent_shards"] == json!([]));
        let names = texts(site.tenant_flows.keys().copied().map(items::tenant));
        assert_same(column(list(&report["tenants"]), "/name"), names);
        for (number, flows) in &site.tenant_flows {
            let tenant = item(&report["tenants"], "name", &items::tenant(*number));
            assert_eq!(tenant["vlans"], json!([items::vlan(*number)]), "{tenant}");
            let in_blocks =
                if items::maps_connections(&site.size, *number) { 0 } else { flows.len() };
            assert_eq!(
                tenant["ports"],
                (in_blocks as u32).next_multiple_of(BLOCK_PORTS),
                "{tenant}"
            );
            assert!(tenant["entries"].as_u64() >= Some(3 * flows.len() as u64), "{tenant}");
            assert_eq!(tenant["problems"], json!([]), "{tenant}");
        }
    }
}

pub(super) fn single(site: &mut Site) {
    for number in [1, site.size.tenants] {
        let name = items::tenant(number);
        let file = items::tenant_file(&site.size, number);
        let served = site.get(&format!("/v1/tenants/{name}"));
        assert_eq!(served["document"], file);
        for report in [site.json(&format!("tenant show {name}")), served] {
            site.assert_count(&report["counts"]["packets_out"], items::tenant_flows(number));
        }
        assert_eq!(site.run(&format!("tenant show {name} --file")), file);
    }
}

pub(super) fn flows(site: &mut Site) {
    let wanted = || pairs_of(&site.tenant_flows[&1], BUSY_HOST);
    let watched = site.json_lines(&format!("watch flows --once --tenant {LARGE}"));
    assert_same(pairs(&watched, "/source"), wanted());
    assert_same(pairs(&site.pages(&of_large("/flows?limit=1000"), "flows"), "/source"), wanted());
    let listed = site.json(&format!("nat mappings --limit 9999 --tenant {LARGE}"));
    assert_same(pairs(list(&listed["mappings"]), "/inside"), wanted());
    let paged = site.pages(&of_large("/mappings?limit=1000"), "mappings");
    assert_same(pairs(&paged, "/inside"), wanted());
    let pools = format!("nat pools --interval 0 --tenant {LARGE}");
    for report in [site.json(&pools), site.get(&of_large("/pools"))] {
        assert_eq!(report["pools"][0]["live"]["udp"], BUSY_FLOWS);
    }
    let subscribers = format!("nat subscribers --tenant {LARGE}");
    for report in [site.json(&subscribers), site.get(&of_large("/subscribers"))] {
        assert_eq!(column(list(&report["subscribers"]), "/subscriber"), [BUSY_HOST.to_string()]);
    }
    let (inside, external) =
        site.tenant_flows[&1].last_key_value().map(|it| (*it.0, *it.1)).unwrap();
    let report = site.get(&of_large(&format!("/explain?protocol=udp&source={inside}")));
    assert!(report["entries"].to_string().contains(&external.to_string()), "{report}");
}

pub(super) fn functions(site: &mut Site) {
    let names = column(list(&site.get(&of_large("/functions"))["functions"]), "/name");
    assert_same(names, texts(["firewall", "meter", "ips", "nat"]));
    for report in [site.json(&format!("rules --tenant {LARGE}")), site.get(&of_large("/rules"))] {
        assert_eq!(item(&report["rules"], "name", "mail")["count"], 1);
        site.assert_count(&item(&report["rules"], "name", "rest")["count"], BUSY_FLOWS);
    }
    let counters = Value::from(site.pages(&of_large("/counters?function=firewall"), "counters"));
    assert_eq!(item(&counters, "label", "mail")["value"], 1);
    let drops = site.get(&of_large("/drops?filter=rule-denied"));
    assert_eq!(column(list(&drops["drops"]), "/destination"), ["203.0.113.1:25"]);
    assert_eq!(site.get(&of_large("/signatures"))["signatures"]["loaded"], 1);
    assert_alerts(list(&site.get(&of_large("/alerts?limit=1000"))["alerts"]));
    let metered = site.json(&format!("meter --tenant {LARGE}"));
    site.assert_count(&metered["classes"][0]["packets_out"], BUSY_FLOWS);
    sets_and_backends(site);
}

fn sets_and_backends(site: &mut Site) {
    let name = items::tenant(items::BALANCING);
    let both = |command: &str, path: &str| {
        [
            site.json(&format!("{command} --tenant {name}")),
            site.get(&format!("/v1/tenants/{name}{path}")),
        ]
    };
    for report in both("sets list", "/sets") {
        assert_eq!(column(list(&report["sets"]), "/name"), ["own", "banned"]);
    }
    for report in both("sets show own", "/sets/own") {
        assert_eq!(report["elements"], json!([items::vlan(items::BALANCING).to_string()]));
    }
    for report in both("backends", "/backends") {
        assert_eq!(column(list(&report["services"]), "/backends/0/endpoint"), ["10.0.0.200:80"]);
        assert_eq!(report["no_answer"], json!([]));
    }
}

pub(super) fn usage(site: &mut Site) {
    // A month may begin during the check.
    let from = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 86_400;
    let command = format!("usage --from {from}");
    for sheet in [site.json(&command), site.get(&format!("/v1/usage?from={from}"))] {
        for tenant in 1..=site.size.tenants {
            let line = item(&sheet["lines"], "tenant", &items::tenant(tenant));
            assert_eq!(line["packets_out"], items::tenant_flows(tenant), "{line}");
        }
        assert_eq!(item(&sheet["lines"], "tenant", "default")["packets_out"], site.size.flows());
    }
    // The titles and the cluster's own chain have a line too.
    assert_eq!(
        site.run(&format!("{command} --csv")).lines().count(),
        site.size.tenants as usize + 2
    );
    let own = site.get(&of_large(&format!("/usage?from={from}")));
    assert_eq!(column(list(&own["lines"]), "/tenant"), [LARGE]);
    assert_eq!(own["lines"][0]["packets_out"], BUSY_FLOWS);
}

pub(super) fn change(site: &mut Site) {
    let edited = items::tenant_file(&site.size, 1).replace("port 25", "port 26");
    site.write(LARGE, &edited);
    let report = site.json(&format!("tenant apply {LARGE}"));
    assert_eq!(report["version"], 2);
    for history in [site.json(&format!("tenant history {LARGE}")), site.get(&of_large("/versions"))]
    {
        assert_eq!(
            column(list(&history["versions"]), "/document"),
            [items::tenant_file(&site.size, 1), edited.clone()]
        );
    }
    site.write(LARGE, &edited.replace("port 26", "port 27"));
    site.json(&format!("tenant apply {LARGE} --confirm-within 1h"));
    assert_eq!(site.json(&format!("tenant confirm {LARGE}"))["version"], 3);
    assert_eq!(site.json(&format!("tenant undo {LARGE}"))["version"], 4);
    assert_eq!(site.run(&format!("tenant show {LARGE} --file")), edited);
    let entries = super::store::entries(site);
    let owned = number(&site.json("tenant show t2")["entries"]);
    assert_eq!(site.json("tenant remove t2")["name"], "t2");
    site.tenant_flows.remove(&2);
    site.until("store stat", |report| super::store::entries_in(report) == entries - owned);
    lists(site);
}
