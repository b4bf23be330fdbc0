//! Tenants: their pages and reports in logs, the messages about them, and their files.

use crate::engine::{Recode, Target, read_each};
use crate::record_targets::machine;
use crate::seal;
use nearstate_nf_node::config::edge::{EdgeFile, EdgeSettings, OwnSide, plan_of};
use nearstate_nf_node::config::tenant::{Roster, Tenant, TenantFile};
use nearstate_nf_node::service::edge_state::{EdgeAtNode, EdgeQuestion};
use nearstate_nf_node::service::{TenantAnswer, TenantChange, TenantQuestion};
use nearstate_placement::messages::pages::{PageAnswer, PageCopy};
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_placement::system::usage::UsageReport;
use nearstate_store::flow::tenants::{decode_terms, encode_terms};
use nearstate_store::pools::PortRun;
use nearstate_store::{
    LogIndex, Machine, PoolId, PoolSpec, SlotId, SlotRun, TenantId, TenantTerms,
};
use std::sync::Arc;

const FILE: &str = "name = 'a'\n[quota]\nports = 256\n[router.inside]\nvlan = 1\n\
    addresses = ['10.0.0.1/24']\n[chain]\nfunctions = ['nat']\nnat.addresses = ['192.0.2.8/31']\n";

const EDGE: &str = "as = 1\naddress = '10.255.0.1'\nlabels = [16, 99]\n\
    transport = [{ to = '10.255.0.2/32', via = '192.0.2.1', label = 300 }]\n\
    [[peer]]\naddress = '10.255.0.9'\nas = 1\nfamilies = ['vpnv4']\nbfd = true\n";
const CUSTOMER: &str = "[vpn]\ndistinguisher = '1:2'\ntargets = ['192.0.2.1:3']\n\
    [[peer]]\naddress = '10.0.0.2'\nas = 2\nannounce = ['pools', 'deny 10.0.0.0/8 le 9']\n";

pub(crate) const TENANTS: Target =
    Target { name: "tenants", samples, is_fresh: false, read, seal: seal::nothing };

fn change() -> PageChange {
    PageChange::default().expect("a", 0).put("tenants/a", "text".to_owned()).delete("b")
}

fn edge_page() -> String {
    serde_json::json!({ "document": EDGE }).to_string()
}

/// Makes the plan of a cluster that has this text as the page of its edge, or of a tenant.
fn plan(text: &str) -> bool {
    let (edge, tenant) = (EdgeSettings::read(text).ok(), Tenant::read(1, text).ok());
    if edge.is_none() && tenant.is_none() {
        return false;
    }
    let mut roster = Roster::default();
    roster.edge = edge.or_else(|| EdgeSettings::read(&edge_page()).ok()).map(Arc::new);
    roster.tenants.extend(tenant.map(|it| ("a".into(), Arc::new(it))));
    assert!(plan_of(&roster, &OwnSide::default()).core.is_some());
    true
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let mut report = UsageReport::default();
    (report.serial, report.until_ms, report.expected_ms) = (1, 7_200_000, Some(5));
    report.counts.insert("a".to_owned(), [1, 2, 3, 4, 5].into());
    let (mut pages, question) = (Pages::default(), PageCopy::new("tenants/").question());
    pages.apply(&change()).unwrap();
    let mut file = TenantChange::default();
    file.document = FILE.to_owned();
    let runs = vec![PortRun::new(0..640, SlotId(4), true)];
    let pool = PoolSpec::of_tenant(PoolId(0), PoolId(0), [192, 0, 2, 8].into(), 8, runs).unwrap();
    let terms = TenantTerms::new(TenantId(1), 2, SlotRun::new(4, 1)).with_pools(vec![pool]);
    let record = serde_json::json!({ "id": 1, "slots": 4, "version": { "document": FILE } });
    let document = [FILE, CUSTOMER].concat();
    let customer = serde_json::json!({
        "id": 1, "slots": 4, "labels": [16, 17], "version": { "document": document },
    });
    let paths = EdgeQuestion::Paths { table: 1, to: "10.0.0.0/8".parse().ok(), limit: 5 };
    let mut edge = EdgeAtNode::default();
    (edge.sessions, edge.tables) = (vec![Default::default()], vec![Default::default()]);
    edge.paths.push(Default::default());
    vec![
        ("edge-file", EDGE.into()),
        ("edge-page", edge_page().into()),
        ("edge-question", TenantQuestion::Edge(paths).encode()),
        ("edge-answer", TenantAnswer::Edge(edge).encode()),
        ("customer", customer.to_string().into()),
        ("change", change().encode()),
        ("report", report.encode()),
        ("pages", TenantAnswer::Pages(PageAnswer::of(&pages, &question)).encode()),
        ("question", TenantQuestion::Pages(question).encode()),
        ("apply", TenantQuestion::ApplyTenant(file).encode()),
        ("terms", encode_terms(vec![&terms]).remove(0)),
        ("record", record.to_string().into()),
        ("file", FILE.into()),
    ]
}

const DECODERS: &[Recode] = &[
    |text| TenantQuestion::decode(text).map(|it| it.encode()),
    |text| TenantAnswer::decode(text).map(|it| it.encode()),
    |text| encode_terms(decode_terms(text).ok()?.1.iter().collect()).pop(),
];

fn read(bytes: &[u8]) -> bool {
    let is_entry = PageChange::decode(bytes).is_ok() || UsageReport::decode(bytes).is_ok();
    if is_entry && SystemMachine::check(bytes).is_ok() {
        let mut machine = machine();
        machine.apply(LogIndex(3), bytes);
        let mut other = SystemMachine::new(Arc::new(drop));
        other.install(&machine.snapshot()).expect("its own snapshot");
        assert_eq!(other.state_hash(), machine.state_hash());
    }
    let text = String::from_utf8_lossy(bytes);
    let is_file = TenantFile::parse(&text).is_ok() || EdgeFile::parse(&text).is_ok() || plan(&text);
    is_entry || is_file || read_each(DECODERS, bytes)
}
