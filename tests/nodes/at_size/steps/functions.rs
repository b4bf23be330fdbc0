//! Counters, meter, alerts, backends and decisions of the cluster's own chain.

use crate::at_size::answers::{assert_part, assert_same, column, item, list, sum, texts};
use crate::at_size::items::{self, BUSY_HOST};
use crate::at_size::site::Site;
use crate::at_size::size::{BACKENDS, BUSY_FLOWS, CLIENTS, SKIPPED_SIGNATURES};
use nearstate_control::LIST_MAX;
use serde_json::Value;

pub(super) fn descriptions(site: &mut Site) {
    for report in [site.json("nf list"), site.get("/v1/functions")] {
        let names = column(list(&report["functions"]), "/name");
        assert!(
            ["firewall", "meter", "ips", "nat"]
                .iter()
                .all(|it| names.iter().any(|name| name == it))
        );
    }
    let described = site.json("nf show firewall");
    assert_eq!(described["name"], "firewall");
    assert_eq!(site.get("/v1/functions/firewall"), described);
}

pub(super) fn counters(site: &mut Site) {
    let report = site.json("nf counters firewall");
    assert_eq!(report["is_all"], true);
    let paged = site.pages("/v1/counters?function=firewall&limit=1000", "counters");
    for counters in [list(&report["counters"]), &paged] {
        let denials = counters.iter().filter(|it| it["name"] == "denied" && it["value"] == 1);
        let wanted = (0..site.size.rules).map(|it| format!("r{it}")).chain(["blocked".to_owned()]);
        assert_same(column(&Vec::from_iter(denials.cloned()), "/label"), wanted.collect());
    }
}

fn metered_hosts(site: &Site) -> Vec<String> {
    texts((0..site.size.hosts).map(items::host).chain([BUSY_HOST]))
}

/// Returns the counts of the hosts that have sent packets, which leaves out the backends.
fn senders(report: &Value) -> Vec<Value> {
    list(&report["hosts"]).iter().filter(|it| it["packets_out"] != 0).cloned().collect()
}

pub(super) fn meter(site: &mut Site) {
    let report = site.json("meter --limit 999999");
    assert_eq!(report["is_all"], true);
    assert_same(column(&senders(&report), "/host"), metered_hosts(site));
    let page = site.get(&format!("/v1/meter?limit={LIST_MAX}"));
    assert!(page["is_all"] == false && list(&page["hosts"]).len() == LIST_MAX);
    for report in [report, page] {
        assert_eq!(report["no_answer"], Value::Array(Vec::new()));
        site.assert_count(&report["classes"][0]["packets_out"], site.size.flows());
        assert_eq!(report["hosts"][0]["host"], BUSY_HOST.to_string());
        site.assert_count(&report["hosts"][0]["packets_out"], BUSY_FLOWS);
    }
}

pub(super) fn meter_of_services(site: &mut Site) {
    assert_eq!(
        site.json("meter --limit 1")["classes"][0]["packets_in"],
        CLIENTS,
        "metered requests"
    );
}

pub(super) fn reset_meter(site: &mut Site) {
    assert_same(column(&senders(&site.json("meter --reset")), "/host"), metered_hosts(site));
    assert_eq!(senders(&site.json("meter")).len(), 0);
}

/// Checks the newest alerts of the busy host. One answer cannot have all of them.
pub(super) fn assert_alerts(alerts: &[Value]) {
    assert!(alerts.len() > 100 && alerts.iter().all(|it| it["sid"] == 1));
    let flows = texts(items::flows_of(BUSY_HOST, BUSY_FLOWS));
    assert_part(&column(alerts, "/source"), alerts.len(), &flows);
}

pub(super) fn alerts(site: &mut Site) {
    let page = site.get(&format!("/v1/alerts?limit={LIST_MAX}"));
    assert_eq!(page["is_cut"], true);
    assert_alerts(list(&page["alerts"]));
    assert_alerts(&site.json_lines("watch alerts --once"));
    let first = site.json_lines(&format!("watch alerts --once sport={}", items::FIRST_PORT));
    assert_eq!(first[0]["signature"], "Rule 1");
}

pub(super) fn signatures(site: &mut Site) {
    let report = &site.get("/v1/signatures")["signatures"];
    assert_eq!(report["loaded"], site.size.signatures);
    assert_eq!(report["skipped"], SKIPPED_SIGNATURES);
    assert_eq!(list(&report["first_skipped"]).len(), 500);
}

pub(super) fn backends(site: &mut Site) {
    let reports = [site.json("backends"), site.get("/v1/backends"), site.get("/v1/services")];
    for report in &reports {
        assert_eq!(list(&report["services"]).len(), site.size.services as usize);
        for number in 0..site.size.services {
            let service = item(&report["services"], "address", &items::service(number).to_string());
            let wanted = texts((0..BACKENDS).map(|it| items::backend(number, it)));
            assert_same(column(list(&service["backends"]), "/endpoint"), wanted);
        }
    }
    for report in &reports[..2] {
        let first = item(&report["services"], "address", &items::service(0).to_string());
        assert_eq!(sum(list(&first["backends"]), "connections"), u64::from(CLIENTS));
    }
}

pub(super) fn decisions(site: &mut Site) {
    for report in [site.json("decisions list"), site.get("/v1/decisions")] {
        let wanted = texts((0..site.size.decisions).map(items::offender));
        assert_same(column(list(&report["decisions"]), "/subject"), wanted);
    }
}

pub(super) fn change_decisions(site: &mut Site) {
    let subject = items::offender(site.size.decisions).to_string();
    site.run(&format!("decisions add {subject} --limit 10"));
    assert_eq!(
        item(&site.json("decisions list")["decisions"], "subject", &subject)["flows_per_s"],
        10
    );
    site.run(&format!("decisions remove {subject}"));
    decisions(site);
}
