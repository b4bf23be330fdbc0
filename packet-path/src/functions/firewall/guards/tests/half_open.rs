//! The budget of half-open connections.

use super::*;

const BUDGET: usize = 20;
const GUARDS: &str = "half_open = { budget = 20, timeout_s = 5 }";
const FULL: &str = "half-open-budget";

fn all_entries(network: &Network) -> usize {
    network.entries((1..=6).chain(56..=57).chain(72..=74))
}

#[test]
fn a_flood_fills_no_table_and_service_returns_after_it() {
    let attempts: [&[(usize, u8)]; 4] = [
        &[(OPENER, SYN)],
        &[(OPENER, SYN), (RESPONDER, SYN | ACK)],
        &[(OPENER, SYN), (RESPONDER, SYN | ACK), (OPENER, RST), (OPENER, SYN)],
        &[(OPENER, SYN), (RESPONDER, RST | ACK), (OPENER, RST)],
    ];
    for site in SITES {
        let mut network = site.start(GUARDS);
        let [mut busy, mut silent] = [998, 999].map(|port| site.connection(1, port));
        assert_eq!([network.open(&mut busy), network.open(&mut silent)], [PASSES; 2]);
        network.cluster.advance_ms(20_000);
        let before = all_entries(&network);
        for second in 0..40 {
            for host in 1..30 {
                let attempt = attempts[network.below(4) as usize];
                let verdict = network.talk(&mut site.connection(host, 1000 + second), attempt);
                assert!([PASSES, FULL].contains(&verdict), "{site:?}: {verdict}");
            }
            assert!(all_entries(&network) <= before + (before / 2 + 1) * BUDGET + 1, "{site:?}");
            assert_eq!(network.talk(&mut busy, &[(OPENER, ACK), (RESPONDER, ACK)]), PASSES);
            network.cluster.advance_ms(1_000);
        }
        network.cluster.advance_ms(9_000);
        assert!(all_entries(&network) <= before + 1, "{site:?}");
        assert_eq!(network.open(&mut site.connection(1, 997)), PASSES);
        network.cluster.advance_ms(600_000);
        let ends = silent.ends;
        assert_eq!(network.talk(&mut silent, &[(RESPONDER, ACK), (OPENER, ACK)]), PASSES);
        assert_eq!(silent.ends, ends, "{site:?}");
    }
}

#[test]
fn the_budget_of_each_side_agrees_with_a_model() {
    let mut network = FIREWALL.start(GUARDS);
    let mut waiting: [Vec<Connection>; 2] = Default::default();
    for port in 1000..1400 {
        let side = network.below(2) as usize;
        let waiting = &mut waiting[side];
        if network.below(3) == 0
            && let Some(mut it) = waiting.pop()
        {
            assert_eq!(network.open(&mut it), PASSES);
        } else {
            let mut it = [FIREWALL, NAT][side].connection(1, port);
            let fits = waiting.len() < BUDGET;
            assert_eq!(network.talk(&mut it, &[(OPENER, SYN)]), if fits { PASSES } else { FULL });
            waiting.extend(fits.then_some(it));
        }
        network.cluster.advance_ms(10);
    }
    assert!(network.cluster.count(FULL, "half-open-in") > 0);
}

#[test]
fn repeated_syns_keep_their_place_in_the_budget() {
    let mut network = FIREWALL.start("half_open.budget = 1");
    for _ in 0..5 {
        assert_eq!(network.talk(&mut FIREWALL.connection(1, 1000), &[(OPENER, SYN)]), PASSES);
        network.cluster.advance_ms(9_000);
        assert_eq!(network.open(&mut FIREWALL.connection(2, 1000)), FULL);
    }
}
