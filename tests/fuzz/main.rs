//! Fuzzes every decoder of bytes from a network, a disk or another process. Each decoder returns a
//! value or an error for any input, within limited memory, and never panics.
//!
//! `corpus/` has valid inputs, one directory per target, and `kept/` has inputs that once failed.
//! They are mutated from a seed that is printed. `NEARSTATE_FUZZ_MS` sets the duration, and
//! `NEARSTATE_FUZZ_SEED` the seed. `UPDATE_GOLDEN=1` writes the valid inputs again.
//! `released/` has the messages and files of the corpus as each release wrote them. They never
//! change.

mod backup_targets;
mod capture_targets;
mod disk_targets;
mod edge_path_targets;
mod engine;
mod forward_targets;
mod ftp_targets;
mod inspect_targets;
mod large_targets;
mod live_targets;
mod nat_record_targets;
mod node_targets;
mod packet_targets;
mod record_targets;
mod router_targets;
mod routing_log_targets;
mod rule_targets;
mod seal;
mod small_function_targets;
mod store_targets;
mod stream_targets;
mod tenant_targets;
mod way_targets;
mod wire_targets;

use engine::{Target, check_corpus, check_released, fuzz};
use std::fs;
use std::path::Path;

/// Defines one test per target, so that targets run in parallel and can be selected by name.
macro_rules! targets {
    ($($name:ident: $target:expr;)*) => {
        $(
            #[test]
            fn $name() {
                fuzz(&$target);
            }
        )*

        const ALL: &[Target] = &[$($target),*];
    };
}

targets! {
    frames: wire_targets::FRAMES;
    wire: wire_targets::WIRE;
    control: wire_targets::CONTROL;
    forwards: forward_targets::FORWARDS;
        imports: rule_targets::IMPORTS;
    ways: way_targets::WAYS;
    presences: node_targets::PRESENCES;
    batches: store_targets::BATCHES;
    snapshots: store_targets::SNAPSHOTS;
    large_loads: large_targets::LOADS;
    regions: store_targets::REGIONS;
    segments: disk_targets::SEGMENTS;
    snapshot_files: disk_targets::SNAPSHOT_FILES;
    packets: packet_targets::PACKETS;
    ftp: ftp_targets::FTP;
    tftp: ftp_targets::TFTP;
    signatures: inspect_targets::SIGNATURES;
    protocols: inspect_targets::PROTOCOLS;
    inspected_flows: inspect_targets::INSPECTED_FLOWS;
    streams: stream_targets::STREAMS;
    captures: capture_targets::CAPTURES;
    routers: router_targets::ROUTERS;
    labelled: edge_path_targets::LABELLED;
    questions: router_targets::QUESTIONS;
    bgp_streams: router_targets::BGP_STREAMS;
    bgp_segments: router_targets::BGP_SEGMENTS;
    edge_streams: router_targets::EDGE_STREAMS;
    routing_log: router_targets::ROUTING_LOG;
    routing_messages: routing_log_targets::ROUTING_MESSAGES;
    system: node_targets::SYSTEM;
    system_snapshots: node_targets::SYSTEM_SNAPSHOTS;
    identities: node_targets::IDENTITIES;
    marks: node_targets::MARKS;
    witness_records: node_targets::WITNESS_RECORDS;
    dry_runs: node_targets::DRY_RUNS;
    saved_settings: node_targets::SAVED_SETTINGS;
    node_steering: node_targets::NODE_STEERING;
    drained_ports: node_targets::DRAINED_PORTS;
    placement: node_targets::PLACEMENT;
    rates: small_function_targets::RATES;
    feedback: small_function_targets::FEEDBACK;
    tenants: tenant_targets::TENANTS;
    detours: node_targets::DETOURS;
    routing_state: node_targets::ROUTING_STATE;
    kernel_flows: node_targets::KERNEL_FLOWS;
    records: record_targets::RECORDS;
    nat_records: nat_record_targets::NAT_RECORDS;
    times: nat_record_targets::TIMES;
    live_messages: live_targets::LIVE_MESSAGES;
    filters: live_targets::FILTERS;
    health_checks: live_targets::HEALTH_CHECKS;
    container_logs: node_targets::CONTAINER_LOGS;
    rules: rule_targets::RULES;
    sets: rule_targets::SETS;
    downloads: rule_targets::DOWNLOADS;
    file_messages: rule_targets::FILE_MESSAGES;
    rings: node_targets::RINGS;
    backups: backup_targets::BACKUPS;
    state_copies: backup_targets::STATE_COPIES;
    backup_messages: backup_targets::BACKUP_MESSAGES;
}

#[test]
fn the_corpus_has_the_inputs_that_this_build_writes_and_all_are_accepted() {
    for target in ALL {
        check_corpus(target);
    }
}

#[test]
fn the_messages_and_files_of_each_release_are_accepted_and_keep_their_bytes() {
    let inside = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    for release in inside(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/released")) {
        let checked: usize = ALL.iter().map(|target| check_released(&release, target)).sum();
        let all = inside(&release).flat_map(|target| inside(&target)).count();
        assert_eq!(checked, all, "a directory of {} has no target", release.display());
    }
}
