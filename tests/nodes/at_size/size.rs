//! How many items of each kind the cluster gets, and the limits that these numbers exceed.

use super::items;
use nearstate_control::{LIST_MAX, ROWS_MAX, TOP_MAX};
use nearstate_nf_node::service::adoption::ADOPTED_MAX;
use nearstate_nf_node::service::edge_state::PAGE_ROWS;
use nearstate_placement::limits::{
    END_KEYS_MAX, HOLDERS_MAX, SCAN_CELLS_MAX, SCAN_ENTRIES_MAX, TEXT_MESSAGE_BYTES_MAX,
};
use nearstate_placement::messages::backup::PART_BYTES_MAX;
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use nearstate_store::net::frame::FRAME_BODY_MAX;
use std::time::Duration;

/// Flow shards at the start.
pub(super) const SHARDS: u32 = 2;
/// The firewall and `ips` each have one entry, and the NAT has two.
pub(super) const ENTRIES_OF_FLOW: u32 = 4;
/// Flows of the busy host, and of the large tenant. Each raises an alert.
pub(super) const BUSY_FLOWS: u32 = 1_100;
/// Static neighbours of each node on its inside.
pub(super) const NEIGHBOURS: u32 = 1_020;
/// Rules of `ips` that cannot load. A report lists 500.
pub(super) const SKIPPED_SIGNATURES: u32 = 520;
/// Backends of each service.
pub(super) const BACKENDS: u32 = 50;
/// Flows to the first service.
pub(super) const CLIENTS: u32 = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    /// Inside hosts, without the busy one.
    pub(super) hosts: u32,
    pub(super) flows_of_host: u32,
    pub(super) table_capacity: u32,
    pub(super) rules: u32,
    /// Elements of the set.
    pub(super) prefixes: u32,
    pub(super) tenants: u32,
    /// BGP peers of each tenant.
    pub(super) peers: u32,
    /// Routes that each node learns, and the cluster's own session too.
    pub(super) routes: u32,
    /// Routes that the large tenant learns.
    pub(super) tenant_routes: u32,
    pub(super) signatures: u32,
    pub(super) forwards: u32,
    pub(super) services: u32,
    pub(super) decisions: u32,
    /// Connections that bring their external port to the last tenant.
    pub(super) adopted: u32,
    /// Limit of each command and each wait. Only a hang reaches it.
    pub(super) timeout: Duration,
}

impl Size {
    pub(super) const FULL: Self = Self {
        hosts: 20_000,
        flows_of_host: 50,
        table_capacity: 2_300_000,
        rules: 10_000,
        prefixes: 100_000,
        tenants: 500,
        peers: 1,
        routes: 100_000,
        tenant_routes: 9_000,
        signatures: 5_000,
        forwards: 1_000,
        services: 20,
        decisions: 1_000,
        adopted: 20_000,
        timeout: Duration::from_secs(900),
    };

    pub(super) const SMALL: Self = Self {
        hosts: 2_400,
        flows_of_host: 2,
        table_capacity: 270_000,
        rules: 1_100,
        prefixes: 2_000,
        tenants: 24,
        peers: 11,
        routes: 1_100,
        tenant_routes: 1_100,
        signatures: 10,
        forwards: 20,
        services: 2,
        decisions: 110,
        adopted: 300,
        timeout: Duration::from_secs(120),
    };

    /// Returns the number of flows through the cluster's own NAT.
    pub(super) const fn flows(&self) -> u32 {
        self.hosts * self.flows_of_host + BUSY_FLOWS
    }
}

#[test]
fn both_sizes_exceed_the_limits_of_messages_and_pages() {
    for size in [Size::SMALL, Size::FULL] {
        let exceeds = |amount: u32, limit: usize| amount as usize > limit;
        // The hash gives no shard less than nine tenths of its share.
        let of_shard = |all: u32| all / SHARDS * 9 / 10;
        // Each entry has at least 120 bytes in a snapshot.
        let entries = of_shard(ENTRIES_OF_FLOW * size.flows());
        assert!(exceeds(120 * entries, PART_BYTES_MAX.max(FRAME_BODY_MAX)));
        assert!(exceeds(entries, SCAN_ENTRIES_MAX));
        assert!(exceeds(size.adopted, ADOPTED_MAX));
        assert!(size.table_capacity > SCAN_CELLS_MAX);
        assert!(exceeds(of_shard(size.hosts), HOLDERS_MAX.max(SCAN_ENTRIES_MAX).max(TOP_MAX)));
        assert!(exceeds(BUSY_FLOWS, LIST_MAX.max(END_KEYS_MAX).max(SCAN_ENTRIES_MAX)));
        assert!(exceeds(size.rules.min(size.prefixes), LIST_MAX));
        assert!(exceeds(size.routes.min(size.tenant_routes).min(NEIGHBOURS), ROWS_MAX));
        assert!(exceeds(size.tenants * size.peers, PAGE_ROWS));
        assert!(items::set_file(0..size.prefixes).len() > FRAME_BODY_MAX);
        let tenants: usize = (1..=size.tenants).map(|it| items::tenant_file(&size, it).len()).sum();
        assert!(tenants > TEXT_MESSAGE_BYTES_MAX.max(PAYLOAD_BYTES_MAX).max(FRAME_BODY_MAX));
    }
}
