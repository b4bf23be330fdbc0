//! Chains from all functions together, as `default` and as another tenant.

use nearstate_nf_node::extension::definitions;
use nearstate_sim::{
    Coverage, FunctionScenario, Options, Outcome, TalkCounts, compare_tenants,
    simulate_function_as_tenant, simulate_together,
};

/// A seed that gives the nodes a kernel path, and a chain without functions that watch each packet.
const KERNEL_SEED: u64 = 41;

/// Options with one second of faults.
fn brief() -> Options {
    Options { faulty_ns: 1_000_000_000, nodes: Some(3), ..Options::default() }
}

fn assert_passed<'a>(counts: &TalkCounts, names: impl IntoIterator<Item = &'a str>) {
    for name in names {
        let talks = counts.get(name).copied().unwrap_or_default();
        assert!(talks[0] > 0 && talks[1] > 0, "{name} has {talks:?} complete talks");
    }
}

/// Checks that talks of both tenants have passed each function and each part of the registry.
fn assert_all_functions(Outcome { violations, coverage, .. }: &Outcome) {
    assert_eq!(violations, &[]);
    // `ips` includes the reassembly, and nodes then report only `ips`. Only a NAT for servers has
    // the part `adopted`.
    let names = definitions().map(|definition| definition.name);
    assert_passed(
        &coverage.functions,
        names.filter(|name| !["reassembly", "adopted", "domains"].contains(name)),
    );
    assert_passed(&coverage.features, ["zones"]);
    assert!(coverage.features["uplinks"][0] > 0, "{coverage}");
}

#[test]
fn all_functions_together_keep_their_promises_for_two_tenants_under_faults() {
    let outcome = simulate_together(0, &brief()).unwrap();
    assert_all_functions(&outcome);
    assert!(outcome.packets > 100, "{} packets", outcome.packets);
}

#[test]
fn a_tenant_gets_the_same_frames_drops_counters_and_reports_as_default() {
    let outcome = compare_tenants(4, &brief()).unwrap();
    assert_all_functions(&outcome);
    assert_passed(&outcome.coverage.functions, ["adopted"]);
    let Coverage { routes, conversations, .. } = &outcome.coverage;
    assert_passed(routes, ["IPv4 out", "IPv6 out", "NAT64", "source NAT", "DMZ in"]);
    assert_passed(conversations, conversations.keys().map(String::as_str));
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn each_function_keeps_its_promises_as_a_tenant() {
    let options = Options { faulty_ns: 3_000_000_000, ..Options::default() };
    for scenario in FunctionScenario::all() {
        let outcome = simulate_function_as_tenant(6, &options, *scenario).unwrap();
        assert_eq!(outcome.violations, [], "{}", scenario.name());
        assert!(outcome.packets > 100, "{}: {} packets", scenario.name(), outcome.packets);
    }
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn other_seeds_draw_other_chains_and_repeat_to_the_last_event() {
    let mut coverage = Coverage::default();
    for seed in [1, 8, 15] {
        let [first, second] = [(); 2].map(|()| simulate_together(seed, &brief()).unwrap());
        assert_eq!(first.violations, [], "seed {seed}");
        assert_eq!(first.hash, second.hash, "seed {seed}");
        coverage.add_all(&first.coverage);
    }
    assert_passed(&coverage.features, ["shared outside"]);
    assert_passed(&coverage.functions, ["reassembly"]);
    let counts: Vec<_> = coverage.functions.values().collect();
    assert!(counts.iter().any(|talks| *talks != counts[0]), "all chains are equal: {coverage}");
}

#[test]
fn the_kernel_path_forwards_packets_of_tenants_and_counts_their_usage() {
    let outcome = compare_tenants(KERNEL_SEED, &brief()).unwrap();
    assert_eq!(outcome.violations, []);
    assert!(outcome.kernel_packets > 0, "none of {} packets", outcome.packets);
}

/// An owner is paused for 2 s, runs for 0.9 s, and returns with its files from before the pause.
#[test]
#[ignore = "long: .ci/long seeds"]
fn followers_notice_the_old_files_of_their_owner() {
    assert_eq!(simulate_together(42, &Options::default()).unwrap().violations, []);
}
