//! Tests of the decisions about tenants: admission, terms, shares and reports.

use super::admission::Surroundings;
use super::customers::obstacle_to_removal;
use super::meter::{Moment, Outbox};
use super::shares::share;
use super::terms_keeper::missing_terms;
use crate::config::chain::ChainConfig;
use crate::config::router::RouterConfig;
use crate::config::tenant::Roster;
use crate::router::layout::{Layout, LayoutParts};
use crate::service::messages::tenants::TenantChange;
use nearstate_placement::map::ShardPlacement;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::{Map, Side};
use nearstate_store::splitmix::splitmix64;
use nearstate_store::{NodeId, ShardId, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

const SLOTS: u32 = 64;

fn file(name: &str, vlan: u16, address: &str) -> String {
    format!(
        "name = '{name}'\n[quota]\nentries = 400\n[router.inside]\nvlan = {vlan}\n\
         addresses = ['10.0.0.1/24']\n[chain]\nfunctions = ['nat']\n\
         [chain.nat]\naddresses = ['{address}']\n"
    )
}

/// A cluster with two shards of 1000 entries.
#[derive(Default)]
struct Cluster(Roster);

impl Cluster {
    fn around<T>(&self, check: impl FnOnce(&Surroundings<'_>) -> T) -> T {
        let router = "[inside]\naddresses = ['10.9.0.1/24']\nvlan = 9\n\
            [outside]\naddresses = ['192.0.2.2/24']\nroutes = ['default via 192.0.2.1']";
        let config: &RouterConfig = &toml::from_str(router).unwrap();
        let (port, before, exchange) = Default::default();
        let layout =
            &Layout::new(LayoutParts { config, cluster: "c", node: "n", port, before, exchange });
        let shard = |number| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![],
            owner: None,
            preferred: NodeId(1),
        };
        let (slot_to_shard, shards) = (Map::first_slots(SLOTS, 2), (0..3).map(shard).collect());
        let map = &Map { slots: SLOTS, slot_to_shard, shards, ..Map::unformed() };
        let chain = &ChainConfig::named(&["nat"]).unwrap();
        check(&Surroundings {
            roster: &self.0,
            map,
            layout,
            chain,
            closing: &[],
            capacity: 1000,
            now_s: 5,
            level: 3,
            own: &Default::default(),
            failover_ms: 800,
        })
    }

    fn apply_edge(&mut self, document: &str) -> Result<(), String> {
        let change = TenantChange { document: document.to_owned(), ..TenantChange::default() };
        let admitted = self.around(|it| it.admit_edge(&change)).map_err(|it| it.to_string())?;
        self.0.edge = Some(Arc::new(admitted.edge));
        Ok(())
    }

    fn apply(&mut self, document: &str, by_tenant: Option<&str>) -> Result<Vec<String>, String> {
        let (document, by_tenant) = (document.to_owned(), by_tenant.map(str::to_owned));
        let change = TenantChange { document, by_tenant, ..TenantChange::default() };
        let admitted = self.around(|it| it.admit(&change)).map_err(|error| error.to_string())?;
        (self.0.revision, self.0.index) = (admitted.tenant.revision, admitted.index);
        self.0.tenants.insert(admitted.tenant.file.name.as_str().into(), Arc::new(admitted.tenant));
        Ok(admitted.effects)
    }

    fn with_acme() -> Self {
        let mut cluster = Self::default();
        cluster.apply(&file("acme", 100, "203.0.113.8/31"), None).unwrap();
        cluster
    }
}

#[test]
fn as_many_tenants_fit_as_the_room_says() {
    for slots in [1, 2, 4] {
        let mut cluster = Cluster::default();
        let large = file("large", 100, "203.0.113.100").replace("400", "700");
        cluster.apply(&format!("slots = 1\n{large}"), None).unwrap();
        let small = |at: u16| {
            let file = file(&format!("t{at}"), 10 + at, &format!("203.0.113.{at}"));
            format!("slots = {slots}\n{}", file.replace("400", "120"))
        };
        let change = TenantChange { document: small(1), ..TenantChange::default() };
        let room = cluster.around(|it| it.admit(&change)).unwrap().room.unwrap();
        let fitting = (1..).take_while(|at| cluster.apply(&small(*at), None).is_ok()).count();
        assert_eq!(room.tenants + 1, fitting as u64, "with {slots} slots");
    }
}

#[test]
fn a_tenant_cannot_take_what_another_has() {
    let mut cluster = Cluster::with_acme();
    for (document, said) in [
        (file("b", 100, "203.0.113.1"), "line 4: VLAN 100 belongs to the tenant acme"),
        (file("b", 9, "203.0.113.1"), "the nodes use it for their attachment inside"),
        (file("b", 7, "203.0.113.9"), "203.0.113.9 overlaps an address of the tenant acme"),
        (file("b", 7, "198.19.0.7"), "overlaps 198.19.0.0/24 of the cluster's own chain"),
        (file("b", 7, "192.0.2.1"), "overlaps 192.0.2.1 of [router]"),
        (file("b", 7, "10.9.0.77"), "overlaps 10.9.0.0/24 of [router]"),
        (file("b", 7, "203.0.113.1").replace("400", "1500"), "room, which is 1400 for this"),
        (file("b", 7, "203.0.113.1").replace("400", "400\nports = 100"), "at least 256 ports"),
        (file("b", 7, "203.0.113.64/26"), "at most 32 addresses"),
    ] {
        let error = cluster.apply(&document, None).unwrap_err();
        assert!(error.contains(said), "{error}");
    }
    // A closing address stays with its tenant.
    cluster.apply(&file("acme", 101, "203.0.113.8"), None).unwrap();
    assert!(cluster.apply(&file("b", 100, "203.0.113.9"), None).unwrap_err().contains("acme"));
    cluster.apply(&file("b", 100, "203.0.113.1").replace("400", "1400"), None).unwrap();
    let [acme, b] = ["acme", "b"].map(|name| &cluster.0.tenants[name]);
    assert!(acme.id() != b.id() && acme.run() != b.run());
}

#[test]
fn a_tenant_changes_only_its_own_chain_within_its_grant() {
    let mut cluster = Cluster::with_acme();
    let own = file("acme", 100, "203.0.113.8/31");
    for (document, said) in [
        (file("b", 7, "203.0.113.1"), "`name` must be \"acme\""),
        (own.replace("400", "401"), "`quota` must stay"),
        (own.replace("100", "101"), "`router` must stay"),
        (own.replace("8/31", "7"), "203.0.113.7 is no address of the tenant"),
        (own.replace("['nat']", "['firewall', 'nat']"), "may not use firewall"),
        (format!("addresses = ['203.0.113.0/24']\n{own}"), "`addresses` must stay"),
    ] {
        let error = cluster.apply(&document, Some("acme")).unwrap_err();
        assert!(error.contains(said), "{error}");
    }
    for addresses in ["9", "8/31"] {
        let effects = cluster.apply(&own.replace("8/31", addresses), Some("acme")).unwrap();
        assert!(effects[0].starts_with("nat addresses: 1 "), "{effects:?}");
    }
    assert_eq!(cluster.0.tenants["acme"].record.version.number, 3);
}

#[test]
fn a_tenant_cannot_outgrow_its_limits_by_its_chain() {
    let mut cluster = Cluster::default();
    let own = file("acme", 1, "203.0.113.8").replace("400", "400\nports = 256");
    let own = format!("addresses = ['203.0.113.8/30']\nfunctions = ['nat', 'ips']\n{own}");
    cluster.apply(&own, None).unwrap();
    let with_address = |last| own.replace(".8']", &format!(".{last}']"));
    cluster.apply(&with_address(9), Some("acme")).unwrap();
    let error = cluster.apply(&with_address(10), Some("acme")).unwrap_err();
    assert!(error.contains("203.0.113.8 is still closing"), "{error}");
    let rule = format!("alert tcp any any -> any any (msg:\"{}\"; sid:7;)", "x".repeat(2000));
    let loud = with_address(9).replace("= ['nat']", "= ['ips', 'nat']");
    let error = cluster.apply(&format!("{loud}[chain.ips]\nrules = ['{rule}']"), Some("acme"));
    assert!(error.as_ref().unwrap_err().contains("of the signature 7 may have"), "{error:?}");
}

/// A panic would end the node that checks the file.
#[test]
fn any_number_in_a_file_gets_an_answer() {
    let document =
        file("a", 1, "203.0.113.8").replace("['nat']", "['firewall', 'nat', 'load-balancer']");
    let document = format!(
        "slots = 2\n{document}port_blocks_per_subscriber = 9\nport_hold_down_s = 120\n\
         static = [{{ external = '203.0.113.8:2000-2009', \
         inside = '10.0.0.5:80-89', protocol = 'tcp' }}]\n\
         [chain.firewall]\nrule_epoch = 1\nhalf_open = {{ budget = 5 }}\n\
         [chain.timeouts]\nudp_s = 300\n\
         [chain.load_balancer]\ntable_size = 1009\nservice = [{{ protocol = 'tcp', \
         address = '203.0.113.9:80', backends = [{{ endpoint = '10.0.0.6:80', weight = 2 }}] }}]"
    );
    let document =
        document.replace("400", "400\nports = 9999\nstream_bytes = 5\npackets_per_s = 3");
    Cluster::default().apply(&document, None).unwrap();
    let is_digit = |it: char| it.is_ascii_digit();
    let mut accepted = 0;
    for (at, _) in
        document.match_indices(is_digit).filter(|it| !document[..it.0].ends_with(is_digit))
    {
        let rest = document[at..].trim_start_matches(is_digit);
        for number in [0, 1, 64, 255, 65_535, u32::MAX.into(), i64::MAX] {
            let changed = format!("{}{number}{rest}", &document[..at]);
            accepted += usize::from(Cluster::default().apply(&changed, None).is_ok());
        }
    }
    assert!(accepted > 50, "{accepted}");
}

#[test]
fn every_port_leads_to_the_slot_that_gives_it_out_and_the_quota_holds() {
    let mut cluster = Cluster::default();
    let document = file("a", 1, "203.0.113.8/31").replace("400", "400\nports = 70000");
    cluster.apply(&document, None).unwrap();
    cluster
        .apply(
            &document.replace("'a'", "'b'").replace("= 1\n", "= 2\n").replace(".8/", ".2/"),
            None,
        )
        .unwrap();
    let tenant = &cluster.0.tenants["b"];
    let chain = tenant.chain(SLOTS).unwrap();
    let given = |slot| chain.pools().iter().map(|pool| pool.blocks_given(slot)).sum::<u32>();
    assert!(tenant.run().slots().all(|slot| given(slot) == 70_000 / 4 / 64));
    for port in (1024..=65_535).step_by(97) {
        let flow = nearstate_placement::FlowTuple {
            protocol: 17,
            source: nearstate_store::Endpoint::v4([192, 0, 2, 9], 53),
            destination: nearstate_store::Endpoint::v4([203, 0, 113, 3], port),
        };
        let slot = chain.steering(7).slot(tenant.id(), Side::Outside, &flow);
        assert!(tenant.run().contains(slot) && tenant.run().first > 0);
        assert_eq!(chain.pools()[1].slot_of([203, 0, 113, 3].into(), port), Some(slot));
    }
    assert_eq!(missing_terms(&cluster.0, &[], SLOTS).len(), 2);
}

#[test]
fn shares_add_up_to_the_quota_and_leave_a_quiet_node_its_part() {
    assert_eq!(share(1000.0, 5000.0, 0.0), 1000.0);
    assert_eq!(share(1000.0, 3000.0, 1000.0) + share(1000.0, 1000.0, 3000.0), 1000.0);
    assert_eq!(share(1000.0, 100.0, 300.0), 700.0);
    assert_eq!(share(6400.0, 0.0, 1e9), 200.0);
}

#[test]
fn reports_add_up_to_the_counters() {
    for mut seed in 0..20 {
        let (mut outbox, mut pages) = (Outbox::new(NodeId(1), 77), Pages::default());
        let (mut counted, mut jumps, mut wall_ms) = (0, 0, 3_500_000);
        for second in 0..=300 {
            let mut roll = |sides| splitmix64(&mut seed) % sides;
            let has_jumped = second > 0 && roll(100) == 0;
            wall_ms += if has_jumped { 7_200_000 } else { 1000 };
            let tenants = if roll(100) == 0 { 2500 } else { roll(3) };
            let counts: BTreeMap<_, _> =
                (0..tenants).map(|it| (format!("t{it}"), [1; 5].into())).collect();
            (counted, jumps) = (counted + tenants, jumps + usize::from(has_jumped));
            outbox.add(
                Moment { since_boot: Time(0).plus_ms(second * 1000), wall_ms },
                counts,
                second == 300,
            );
            // A report is lost, or its confirmation, or neither.
            while let Some(report) = outbox.reports.front().filter(|_| second == 300 || roll(3) > 0)
            {
                pages.add_usage(report, &Map::unformed());
                if roll(2) == 0 {
                    outbox.reports.pop_front();
                }
            }
        }
        assert_eq!(pages.usage().map(|row| row.usage.flows).sum::<u64>(), counted);
        assert_eq!((pages.usage_gaps().len(), pages.usage_processes().len()), (jumps, 0));
    }
}

const EDGE: &str = "as = 65000\naddress = '10.255.0.1'\nlabels = [16, 20]\n";

fn customer(number: u16) -> String {
    format!(
        "name = 'c{number}'\n[router.inside]\nvlan = {number}\naddresses = ['10.1.0.1/24']\n\
         [vpn]\ndistinguisher = '1:{number}'\ntargets = ['2:{number}']\n"
    )
}

#[test]
fn a_customer_needs_an_edge_a_distinguisher_and_labels() {
    let mut cluster = Cluster::with_acme();
    assert!(cluster.apply(&customer(1), None).unwrap_err().contains("nearstate edge apply"));
    let error = cluster.apply_edge(&EDGE.replace("10.255.0.1", "203.0.113.8")).unwrap_err();
    assert!(error.contains("line 2: `address` belongs to the tenant acme"), "{error}");
    cluster.apply_edge(EDGE).unwrap();
    // The tables have no room for the default quota, which a customer without a chain lacks.
    cluster.apply(&customer(1), None).unwrap();
    let error = cluster.apply(&customer(2).replace("1:2", "1:1"), None).unwrap_err();
    assert!(error.contains("line 6: `vpn.distinguisher` is 1:1, which the customer c1"), "{error}");
    // Within a VPN any external address is free.
    let nat =
        "[quota]\nentries = 400\n[chain]\nfunctions = ['nat']\nnat.addresses = ['203.0.113.8']";
    cluster.apply(&(customer(2) + nat), None).unwrap();
    cluster.apply(&customer(1).replace("2:1", "2:9"), None).unwrap();
    assert!(cluster.0.labels().map(u32::from).eq(16..20));
    assert!(cluster.apply(&customer(3), None).unwrap_err().contains("4 of the edge's 5 labels"));
    let error = cluster.apply_edge(&EDGE.replace("20", "18")).unwrap_err();
    assert!(error.contains("the label 19, which the customer c2 holds"), "{error}");
    assert!(obstacle_to_removal(&cluster.0).unwrap().contains("the customer c1 and 1 more"));
    cluster.0.tenants.remove("c1");
    cluster.apply(&customer(3), None).unwrap();
    assert!(cluster.0.labels().map(u32::from).eq([18, 19, 20, 16]));
    let peer = "[[peer]]\naddress = '10.1.0.2'\nas = 1";
    for (document, key) in
        [(customer(3).replace("2:3", "2:2"), "vpn"), (customer(3) + peer, "peer")]
    {
        let error = cluster.apply(&document, Some("c3")).unwrap_err();
        assert!(error.contains(&format!("`{key}` must stay")), "{error}");
    }
}

#[test]
fn the_operator_is_warned_of_leaks_and_of_sessions_that_would_not_work() {
    let mut cluster = Cluster::default();
    cluster.apply_edge(EDGE).unwrap();
    cluster.apply(&customer(1), None).unwrap();
    let peer = "[[peer]]\naddress = '10.1.0.2'\nas = 1\nbfd = true\naccept = []\n";
    for (rest, said) in [
        ("import = ['2:1']", "c2 takes the routes of c1 by the target 2:1. If that is intended"),
        ("export = ['2:1']", "c1 takes the routes of c2"),
        ("import = ['2:1']\nshared-targets = ['2:1']", ""),
        (peer, "gives no route to the external peer 10.1.0.2"),
        (&format!("{peer}announce = []\nbfd-interval-ms = 300"), "after a silence of 600 ms"),
    ] {
        let change = TenantChange { document: customer(2) + rest, ..TenantChange::default() };
        let warnings = cluster.around(|it| it.admit(&change)).unwrap().warnings;
        let count = usize::from(!said.is_empty());
        assert!(warnings.len() == count && warnings.concat().contains(said), "{warnings:?}");
    }
}

#[test]
fn a_table_must_fit_an_entry_of_the_routing_log() {
    let pools = (0..200).map(|it| format!("2001:db8:{it:x}:aaaa:bbbb:cccc:dddd:1"));
    let tenant = format!("addresses = {:?}\n", pools.collect::<Vec<_>>())
        + "name = 'a'\nquota.entries = 400\nchain.functions = ['firewall']\n\
           [router.inside]\nvlan = 1\naddresses = ['10.0.0.1/24']";
    let peer =
        |host| format!("[[peer]]\naddress = '192.0.2.{host}'\nas = 1\nannounce = ['pools']\n");
    let edge = EDGE.to_owned() + &(10..20).map(peer).collect::<String>();
    let (mut first, mut second) = (Cluster::default(), Cluster::default());
    first.apply_edge(&edge).unwrap();
    second.apply(&tenant, None).unwrap();
    for error in [first.apply(&tenant, None).unwrap_err(), second.apply_edge(&edge).unwrap_err()] {
        assert!(error.contains("replace `pools` by a prefix that covers them"), "{error}");
    }
}

#[test]
fn a_ban_of_the_operator_leaves_a_tenant_its_chain_and_its_grant() {
    let mut cluster = Cluster::with_acme();
    let own = file("acme", 100, "203.0.113.8") + "[[chain.set]]\nname = 'a'\nelements = []\n";
    cluster.apply(&own, Some("acme")).unwrap();
    let document = own.replace("[]", "['192.0.2.9']");
    let ban = TenantChange { document, after: Some(2), is_of_set: true, ..TenantChange::default() };
    let record = cluster.around(|it| it.admit(&ban)).unwrap().tenant.record;
    assert!(record.version.keeps_tenants_chain && !record.version.is_by_tenant);
    assert_eq!(record.grant, cluster.0.tenants["acme"].record.grant);
    let repeated = TenantChange { document: own, ..ban };
    assert!(cluster.around(|it| it.admit(&repeated)).unwrap().is_unchanged);
}

#[test]
fn a_skipped_signature_gets_a_warning() {
    let rules = "[chain.ips]\nrules = ['drop ip any any -> any any (odd; sid:1;)', \
                 'drop ip any any -> any any (sid:2;)']";
    let document = file("a", 7, "198.51.100.1").replace("['nat']", "['ips', 'nat']") + rules;
    let change = TenantChange { document, ..TenantChange::default() };
    let warnings = Cluster::default().around(|it| it.admit(&change)).unwrap().warnings;
    assert!(warnings.concat().contains("ips skips sid 1"), "{warnings:?}");
}
