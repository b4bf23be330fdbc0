//! Whole clusters in one thread each: the same seed does the same twice, and seeds that once failed
//! do so no more. `cargo run --release -- sim --seeds 0..300` tries more, and faster.

mod together;

use nearstate_sim::{
    Counts, Followers, FunctionScenario, Options, Profile, Recording, simulate, simulate_edge,
    simulate_function, simulate_with_followers, simulate_with_placement,
};

/// Seeds that once broke a promise, each with what was wrong.
const ONCE_BROKEN: &[(Profile, u64, &str)] = &[
    (Profile::Packets, 343, "a node with a damaged version in a file took it for a newer one"),
    (
        Profile::Registers,
        441,
        "time stood still in a shard whose owner first read a clock, then the log",
    ),
    (Profile::Registers, 1767, "a node was given up that a shard needed for its majority"),
    (
        Profile::Packets,
        1459,
        "a replica died before it could vote, and its group waited for it for ever",
    ),
    (Profile::Packets, 211, "a table had no room for all datagrams in pieces"),
    (Profile::Packets, 610, "the map gave up a living replica just after another one had died"),
    (Profile::Packets, 424, "a packet was denied on a read that was older than the marker"),
    (Profile::Registers, 1247, "the system shard shrank to a voter with outdated files"),
    (Profile::Packets, 1669, "new moves kept the check from seeing a recovered cluster"),
    (Profile::Registers, 3509, "a one-sided read ended before the change that it found"),
    (Profile::Registers, 3668, "the same, beside a read at a follower"),
    (Profile::Registers, 5791, "what a cut way had held came before it was sent"),
    (Profile::Registers, 10_020, "the check took voters under a steady load for late ones"),
    (Profile::Packets, 27_049, "a voter lost power just after another one was told to leave"),
    (Profile::Packets, 30_014, "the check took a drop at a full disk for a lasting one"),
    (Profile::Registers, 31_470, "a kill relied on the voters that a deposed leader knew"),
    (Profile::Registers, 33_590, "a late orchestrator stopped a new voter just after a kill"),
];

fn options(profile: Profile) -> Options {
    Options { profile: Some(profile), ..Options::default() }
}

/// Options with few faults, for the short tests: an unoptimized simulation is slow.
fn brief(profile: Profile) -> Options {
    Options { faulty_ns: 3_000_000_000, ..options(profile) }
}

#[test]
fn the_same_seed_lets_the_same_happen_to_the_last_event() {
    for profile in [Profile::Registers, Profile::Packets] {
        // In another thread, after other things, and beside others.
        let twice = std::thread::scope(|scope| {
            let simulate = |seed| simulate(seed, &brief(profile)).unwrap();
            let first = scope.spawn(move || simulate(7));
            let second = scope.spawn(move || (simulate(8), simulate(7)).1);
            [first.join().unwrap(), second.join().unwrap()]
        });
        let [first, second] = twice
            .each_ref()
            .map(|outcome| outcome.lines().map(|line| line.to_string()).collect::<Vec<_>>());
        let differs = first.iter().zip(&second).position(|(first, second)| first != second);
        let around = |lines: &[String]| differs.map(|at| lines[at].clone());
        assert_eq!(around(&first), around(&second), "{profile:?}, line {differs:?}");
        assert_eq!((first.len(), twice[0].hash), (second.len(), twice[1].hash));
        assert_eq!(twice[0].violations, [], "{profile:?}");
    }
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn seeds_that_once_broke_a_promise_do_so_no_more() {
    for (profile, seed, what) in ONCE_BROKEN {
        let outcome = simulate(*seed, &options(*profile)).unwrap();
        assert_eq!(outcome.violations, [], "seed {seed}: {what}");
    }
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn seeds_that_once_broke_the_promise_of_a_function_do_so_no_more() {
    let seeds = [("limits", 19), ("limits", 48), ("meter", 45), ("ftp", 113), ("domains", 54)];
    for (name, seed) in seeds {
        let scenario = FunctionScenario::all().iter().find(|it| it.name() == name).unwrap();
        let outcome = simulate_function(seed, &Options::default(), *scenario).unwrap();
        assert_eq!(outcome.violations, [], "{name}, seed {seed}");
    }
}

/// A copy of a SYN read young entries of the balancer, and no source yet.
#[test]
#[ignore = "long: .ci/long seeds"]
fn a_syn_that_races_its_copy_leaves_with_source_nat() {
    let scenario = FunctionScenario::all().iter().find(|it| it.name() == "server-nat").unwrap();
    let options = Options { nodes: Some(3), ..Options::default() };
    assert_eq!(simulate_function(3640, &options, *scenario).unwrap().violations, []);
}

/// A node returns with old files while the witness that knows better is cut off.
#[test]
#[ignore = "long: .ci/long seeds"]
fn seeds_that_once_broke_a_promise_of_an_edge_do_so_no_more() {
    for seed in [27, 42] {
        let outcome = nearstate_sim::simulate_edge(seed, &Options::default()).unwrap();
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
}

#[test]
fn an_operator_ends_entries_that_are_in_use() {
    let outcome = simulate(1, &options(Profile::Registers)).unwrap();
    assert!(outcome.faults.ended > 0, "{}", outcome.faults);
    assert_eq!(outcome.violations, []);
}

/// The first seed has a NAT, the second a load balancer.
#[test]
fn a_kernel_path_forwards_a_fair_share_of_the_packets() {
    for seed in [6, 5] {
        let outcome = simulate(seed, &brief(Profile::Packets)).unwrap();
        let (all, forwarded) = (outcome.packets, outcome.kernel_packets);
        assert!(forwarded > all / 20, "seed {seed}: {forwarded} of {all} packets");
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
}

#[test]
fn followers_serve_clients_under_faults_that_aim_at_them() {
    let outcome = simulate_with_followers(3, &brief(Profile::Registers), Followers::Troubled);
    let outcome = outcome.unwrap();
    assert_eq!(outcome.violations, []);
    assert!(outcome.follower_hits.reads > 100, "{}", outcome.follower_hits);
    assert!(outcome.faults.at_holders > 0, "{}", outcome.faults);
}

/// The nodes of this seed have the kernel path.
#[test]
fn each_function_keeps_its_promises_under_faults() {
    for scenario in FunctionScenario::all() {
        let outcome = simulate_function(6, &brief(Profile::Packets), *scenario).unwrap();
        assert_eq!(outcome.violations, [], "{}", scenario.name());
        assert!(outcome.packets > 100, "{}: {} packets", scenario.name(), outcome.packets);
    }
}

/// Runs a seed that must keep all promises, and returns its faults.
fn faults_of(seed: u64) -> Counts {
    let outcome = simulate(seed, &Options::default()).unwrap();
    assert_eq!(outcome.violations, [], "seed {seed}");
    outcome.faults
}

/// The first cluster is durable. The second is in memory, and its founder has lost its files.
#[test]
#[ignore = "long: .ci/long seeds"]
fn a_cluster_returns_when_all_its_nodes_get_other_addresses() {
    for seed in [127, 42] {
        let faults = faults_of(seed);
        assert!(faults.address_changes > 0, "seed {seed}: {faults}");
    }
}

/// The seeds of the founder refuse its connections meanwhile.
#[test]
#[ignore = "long: .ci/long seeds"]
fn a_founder_in_a_new_container_forms_no_second_cluster() {
    for seed in [4, 42] {
        let faults = faults_of(seed);
        assert!(faults.containers > 0, "seed {seed}: {faults}");
    }
}

#[test]
fn a_cluster_has_as_many_nodes_as_are_asked_for() {
    for seed in 1..3 {
        let asked = Options { nodes: Some(5), ..brief(Profile::Registers) };
        let outcome = simulate(seed, &asked).unwrap();
        assert!(outcome.lines().any(|line| line.to_string().contains("(n5) alive")), "{seed}");
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn the_key_of_a_cluster_may_change_while_everything_else_fails() {
    for (profile, seed) in [(Profile::Registers, 1), (Profile::Registers, 2), (Profile::Packets, 3)]
    {
        let asked = Options { key_changes: true, ..options(profile) };
        assert_eq!(simulate(seed, &asked).unwrap().violations, [], "seed {seed}");
    }
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn nodes_may_be_drained_and_change_their_domains_while_everything_else_fails() {
    let mut drains = 0;
    for seed in 0..8 {
        let outcome =
            simulate_with_placement(seed, &Options { nodes: Some(5), ..Options::default() });
        let outcome = outcome.unwrap();
        drains += outcome.lines().filter(|line| line.to_string().contains("is drained")).count();
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
    assert!(drains > 8, "{drains} drains");
}

#[test]
fn the_sessions_and_labels_of_an_edge_survive_all_faults() {
    let outcome =
        simulate_edge(1, &Options { nodes: Some(4), ..options(Profile::Registers) }).unwrap();
    assert_eq!(outcome.violations, []);
    assert!(outcome.packets > 100, "{} packets", outcome.packets);
}

/// Seeds that real traffic crosses. One in three has a load balancer, and one in three sends
/// datagrams in pieces.
const CROSSED: core::ops::Range<u64> = 0..9;

#[test]
#[ignore = "long: .ci/long seeds"]
fn what_one_node_lets_through_a_cluster_that_suffers_lets_through() {
    let Some(path) = nearstate_test_needs::capture("enterprise-mix.pcap") else { return };
    let recording = Recording::open(&path).unwrap();
    assert!(recording.len() > 1_000, "{} talks", recording.len());
    let options = Options { recording: Some(recording), ..options(Profile::Packets) };
    for seed in CROSSED {
        let outcome = simulate(seed, &options).unwrap();
        assert_eq!(outcome.violations, [], "seed {seed}");
        assert!(outcome.packets > 1_000, "seed {seed}: {} packets", outcome.packets);
    }
}
