//! Tests of a NAT that gets and loses addresses while it has mappings.

use super::*;
use core::net::Ipv4Addr;

/// The founding row 198.19.0.0/24 and a later row of one address.
fn rows() -> [PoolSpec; 2] {
    let first = chain().pools()[0].clone();
    let row = first.another_row(PoolId(2), vec![Ipv4Addr::new(203, 0, 113, 9)]).unwrap();
    [first, row]
}

fn chain_of(pools: &[PoolSpec]) -> Chain {
    Chain::with_pools(&ChainConfig::named(&["nat"]).unwrap(), SLOTS, pools).unwrap()
}

fn first_addresses() -> impl Iterator<Item = Ipv4Addr> {
    rows()[0].addresses().to_vec().into_iter()
}

#[test]
fn mappings_of_closing_addresses_go_on_and_new_ones_are_on_the_new_row() {
    let old_chain = chain();
    let [first, row] = rows();
    let (mut store, [_, external, _]) = mapped(&old_chain);
    let chain = chain_of(&[first.with_closing(first_addresses()), row.clone()]);
    store.follow(&chain);
    let mut exchange = |inside: &str, external: Option<Endpoint>| {
        let (sent, _) = store.send(&chain, Side::Inside, &udp(inside, "192.0.2.1:5000"));
        let sent = sent.unwrap().source;
        assert!(external.is_none_or(|external| external == sent), "{inside} was {sent}");
        let answer = udp("192.0.2.1:5000", &sent.to_string());
        let (received, _) = store.send(&chain, Side::Outside, &answer);
        assert_eq!(received.unwrap().destination, end(inside));
        sent
    };
    exchange("10.0.0.1:1000", Some(external));
    let new = exchange("10.0.0.1:2000", None);
    assert!(row.holds(new.ipv4().unwrap()), "{new}");
    // Both addresses are the NAT's own, so packets from inside come back.
    for own in [external, new] {
        let (sent, _) = store.send(&chain, Side::Inside, &udp("10.0.0.2:7", &own.to_string()));
        assert!(chain.turns_round(Side::Inside, &sent.unwrap()), "{own}");
    }
}

#[test]
fn a_lost_address_is_like_any_other() {
    let [first, row] = rows();
    let chain = chain_of(&[first.without_addresses(first_addresses()), row]);
    let mut store = TestStore::new(&chain);
    let packet = udp("192.0.2.1:5000", "198.19.0.7:2000");
    assert_eq!(store.send(&chain, Side::Outside, &packet).0, Ok(packet.tuple), "it is routed");
    assert_eq!(chain.external_addresses().len(), 1);
    let host = &end("198.19.0.7:2000").address;
    let inside = udp("198.19.0.7:1", "192.0.2.1:1").tuple;
    let outside = packet.tuple;
    let slot = |side, tuple| chain.steering(1).slot(TenantId(0), side, tuple);
    assert_eq!(slot(Side::Outside, &outside), slot(Side::Inside, &inside), "{host:?}");
}

/// Protocols without ports.
#[test]
fn only_open_addresses_are_candidates() {
    let [first, row] = rows();
    let open = [3, 7].map(|last| Ipv4Addr::new(198, 19, 0, last));
    let closing = first_addresses().filter(|address| !open.contains(address));
    let chain = chain_of(&[first.with_closing(closing), row.clone()]);
    let gre = FlowTuple { protocol: 47, ..udp("10.0.0.1:0", "192.0.2.1:0").tuple };
    let steering = chain.steering(7);
    let candidates = (0..).map_while(|number| chain.candidate(&steering, &gre, number));
    let mut found: Vec<Ipv4Addr> =
        candidates.map(|one| one.rival().ends().1.ipv4().unwrap()).collect();
    found.sort_unstable();
    assert_eq!(found, [open[0], open[1], row.addresses()[0]]);
}

#[test]
fn pools_that_contradict_the_configuration_are_refused() {
    let config = |more: &str| {
        let text = format!("functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/24\"]\n{more}");
        toml::from_str::<ChainConfig>(&text).unwrap()
    };
    let forward = |external: &str| {
        let inside = "10.0.0.1:22";
        let protocol = "tcp";
        config(&format!(
            "[[nat.static]]\nexternal = \"{external}\"\ninside = \"{inside}\"\n\
             protocol = \"{protocol}\""
        ))
    };
    let [first, row] = rows();
    let refused = |config: &ChainConfig, pools: &[PoolSpec]| {
        Chain::with_pools(config, SLOTS, pools).map(drop).map_err(|error| error.to_string())
    };
    let port = (Ipv4Addr::new(203, 0, 113, 9), 8443);
    let forward = forward("203.0.113.9:8443");
    let pools = [first.clone(), row.clone()];
    assert!(refused(&forward, &pools).unwrap_err().contains("gives out the ports"));
    let pools = [first.clone(), row.with_reserved([port].into_iter())];
    assert_eq!(refused(&forward, &pools), Ok(()));
    let twice = first.another_row(PoolId(2), vec![Ipv4Addr::new(198, 19, 0, 9)]).unwrap();
    assert!(refused(&config(""), &[first, twice]).unwrap_err().contains("198.19.0.9 twice"));
}
