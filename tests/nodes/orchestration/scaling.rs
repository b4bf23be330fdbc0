//! A cluster that grows and shrinks with the load of its pipes.

use super::site::{Site, until};
use crate::sender::WEB;
use nearstate_placement::{Affinity, FlowTuple, Map, Side, Steering};
use nearstate_store::{Endpoint, TenantId};
use std::collections::BTreeMap;

const FLOWS: u16 = 200;
const FIREWALL: &str = r#"
    chain.functions = ["firewall"]
    chain.firewall.rules = ["allow out any"]
    "#;
const SIZE: &str = "size = { min = 2, max = 3, node-cores = 0 }";
/// Any traffic is too much for two nodes. On a slow machine, idle pipes may be too.
const GROWING: &str = "scaling = { busy-target = 0.004, out-after = '0s', in-after = '1h' }";
const SHRINKING: &str = "scaling = { busy-target = 0.9, out-after = '1h', in-after = '0s' }";

fn client(flow: u16) -> Endpoint {
    Endpoint::v4([10, 0, 0, 1], 1000 + flow)
}

/// Returns the flows of each node, as a steerer divides them.
fn steer(map: &Map) -> BTreeMap<String, Vec<Endpoint>> {
    let steering = Steering::new(0, map.slots, Affinity::FiveTuple, Vec::new());
    let mut flows: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for source in (0..FLOWS).map(client) {
        let tuple = FlowTuple { protocol: 17, source, destination: WEB };
        let owner = map.owner_of(steering.slot(TenantId(0), Side::Inside, &tuple));
        if let Some(owner) = owner.and_then(|owner| map.member(owner)) {
            flows.entry(owner.name.clone()).or_default().push(source);
        }
    }
    flows
}

/// Whether three nodes have about the same number of flows.
fn is_even(flows: &BTreeMap<String, Vec<Endpoint>>) -> bool {
    flows.len() == 3 && flows.values().all(|own| own.len() * 5 <= usize::from(FLOWS) * 2)
}

#[test]
fn load_adds_a_node_that_relieves_the_others_and_an_idle_one_is_drained_and_ended() {
    let site = Site::new(&format!("{SIZE}\n{GROWING}"), "", FIREWALL);
    let growing = site.orchestrate();
    until("two nodes", || site.status().filter(|it| it.is_healthy() && it.replicas_present() > 1));
    let pids = [site.pid("a"), site.pid("b")];
    let mut senders = BTreeMap::new();
    until("an even load on three nodes", || {
        let steered = steer(&site.status()?.map);
        for (name, flows) in &steered {
            let sender = senders.entry(name.clone()).or_insert_with(|| site.sender(name));
            flows.iter().cycle().take(1000).for_each(|flow| _ = sender.external_of(*flow));
        }
        (is_even(&steered) && growing.log().contains("has evened out the load")).then_some(())
    });
    growing.says("adds c: the pipes are");
    site.has_nodes(&["a", "b", "c"]);
    drop((growing, senders));

    site.edit("shrinking.toml", GROWING, SHRINKING);
    let shrinking = site.orchestrate_by("shrinking.toml");
    shrinking.says("c has stopped");
    let log = shrinking.log();
    assert!(log.find("c is drained").unwrap() < log.find("stops c").unwrap());
    site.has_nodes(&["a", "b"]);
    assert_eq!([site.pid("a"), site.pid("b")], pids);
    let mut sender = site.sender("a");
    for flow in (0..FLOWS).map(client) {
        assert_eq!(until("an answer", || sender.answer(flow).ok()), flow);
    }
    until("the end of the drain", || {
        let nodes = site.runtime.block_on(site.client.placement()).ok()?.nodes;
        (nodes.iter().all(|node| !node.is_drained) && site.pid("c").is_none()).then_some(())
    });
}
