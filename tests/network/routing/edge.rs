//! The provider edge between BIRD, FRR and Open vSwitch, by the lab's experiments.

use crate::lab::Lab;
use crate::rig::can_use;
use serde_json::{Value, json};

fn lab(name: &str) -> Option<Lab> {
    can_use(&["bird", "vtysh", "tshark", "ovs-vswitchd"]).then(|| Lab::up(name, "")).flatten()
}

fn finds(lab: &Lab, experiment: &str, flags: &str) -> Value {
    lab.finds(experiment, &Vec::from_iter(flags.split(' ').chain(["--check"])))
}

#[test]
fn customers_with_equal_addresses_reach_their_own_sites_while_the_speaker_is_killed() {
    let Some(lab) = lab("lab-vpn") else { return };
    let found = finds(&lab, "edge", "--far=nearstate --kills=1");
    assert_eq!([&found["crossed"], &found["resets"]], [0, 0], "{found}");
    assert_eq!(found["stacks"][0]["stacks"], json!(["300/2000", "2000"]), "{found}");
    for (flags, reason) in [
        ("edge --far frr --guest /nowhere", "`lab/edge-guest build` makes one"),
        ("nonstop --prefixes 1", "`--prefixes` is 1; it must be from 100 to 2000000"),
    ] {
        let (succeeded, said) = lab.run(&format!("run {flags}"), &[]);
        assert!(!succeeded && said.contains(reason), "{flags}: {said}");
    }
}

#[test]
#[ignore = "long: .ci/long programs"]
fn bird_and_frr_count_no_reset_and_keep_their_routes_without_a_majority() {
    let Some(lab) = lab("lab-nonstop") else { return };
    let found = finds(&lab, "nonstop", "--kills=8 --prefixes=20000 --fallback");
    let routers = found["routers"].as_array().unwrap();
    assert!(routers.len() == 4 && routers.iter().all(|it| it["resets"] == 0), "{found}");
    // The same counters do show the ends of other sessions.
    assert!(routers[..2].iter().all(|it| it["ordinary_resets"] != 0), "{found}");
    assert!(found["fallback"]["resets"].as_array().unwrap().iter().all(|it| it != 0), "{found}");
}

#[test]
#[ignore = "long: .ci/long programs"]
fn all_nodes_learn_a_large_table_and_one_forwards_by_it() {
    let Some(lab) = lab("lab-million") else { return };
    let found = finds(&lab, "edge-routes", "--prefixes=200000");
    let nodes = found["nodes"].as_array().unwrap();
    assert!(nodes.len() == 3 && nodes.iter().all(|it| it["routes"] == 200_000), "{found}");
    let found = finds(&lab, "edge-speed", "--prefixes=20000 --rounds=1 --seconds=0.3");
    assert_eq!(found["runs"].as_array().unwrap().len(), 5, "{found}");
}
