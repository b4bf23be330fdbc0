//! Lists the flows or mappings in a part of a table, or the largest flows.
//!
//! A flow has several entries, and one of them stands for it: that of the firewall, or in a chain
//! without one that of the NAT or the load balancer. The others add the translation.

use crate::chain::{Chain, Function};
use crate::config::router::side_name;
use crate::functions::balancer::load_balancer::{Choice, Phase};
use crate::functions::entry_rules::counted;
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{Flow, FlowState};
use crate::functions::nat::mapping::Mapping;
use crate::functions::nat::mapping_life::Life;
use crate::nf::state_key::{self, KeyKind};
use crate::service::messages::filter::{Filter, Subject};
use crate::service::messages::live::{FlowRecord, FlowsPiece, TOP_MAX, TopHost};
use core::cmp::Reverse;
use nearstate_placement::Side;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Endpoint, Key, ScannedEntry, TableReader, TableScan, TenantId};
use std::net::SocketAddr;

/// Entries and cells between two looks at the clock.
const STEP_ENTRIES: usize = 256;
const STEP_CELLS: u32 = 1 << 15;
/// Most hosts in the answer about one part. A host that is never among them is not large.
const HOSTS_MAX: usize = 256;
const TCP: u8 = 6;

/// The functions that keep entries for flows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Functions {
    firewall: bool,
    nat: bool,
    balancer: bool,
}

impl Functions {
    pub(super) fn of(chain: &Chain) -> Self {
        let mut found = Self::default();
        for function in (0..chain.len()).filter_map(|stage| chain.function(Side::Inside, stage)) {
            found.firewall |= matches!(function, Function::Firewall(_));
            found.nat |= matches!(function, Function::Nat44(_) | Function::Nat64(_));
            found.balancer |= matches!(function, Function::LoadBalancer(_));
        }
        found
    }
}

/// A scan of a table from a cell on. It ends early when `has_time` says so.
pub(super) struct FlowScan {
    pub(super) table: TableReader,
    pub(super) tenant: TenantId,
    pub(super) functions: Functions,
    pub(super) filter: Filter,
    pub(super) from: u32,
}

impl FlowScan {
    /// Returns the first flows, up to a limit above 0.
    pub(super) fn list(&self, limit: usize, has_time: impl Fn() -> bool) -> FlowsPiece {
        let mut piece = self.begin();
        loop {
            // No step finds more flows than entries, so the next part begins at the next flow.
            self.step(STEP_ENTRIES.min(limit - piece.flows.len()), &mut piece);
            if piece.next.is_none() || piece.flows.len() == limit || !has_time() {
                return piece;
            }
        }
    }

    /// Returns the flows and the hosts with the most bytes.
    pub(super) fn top(&self, has_time: impl Fn() -> bool) -> FlowsPiece {
        let mut piece = self.begin();
        loop {
            let known = piece.flows.len();
            self.step(STEP_ENTRIES, &mut piece);
            piece.hosts.extend(piece.flows[known..].iter().map(|flow| {
                let FlowRecord { source, packets, bytes, .. } = *flow;
                TopHost { address: source.ip(), flows: 1, packets, bytes }
            }));
            if piece.flows.len() > TOP_MAX {
                piece.flows.select_nth_unstable_by_key(TOP_MAX, |flow| Reverse(flow.bytes));
                piece.flows.truncate(TOP_MAX);
            }
            if piece.next.is_none() || !has_time() {
                return FlowsPiece { hosts: TopHost::largest(piece.hosts, HOSTS_MAX), ..piece };
            }
        }
    }

    fn begin(&self) -> FlowsPiece {
        FlowsPiece { next: Some(self.from), entries: self.table.entries(), ..FlowsPiece::default() }
    }

    /// Reads the next entries, and adds their flows if they pass the filter.
    fn step(&self, entries_max: usize, piece: &mut FlowsPiece) {
        let Some(from) = piece.next else { return };
        let scan = TableScan { from, entries_max, cells_max: STEP_CELLS, slot: None };
        let (entries, next) = scan.run(&self.table);
        piece.next = next;
        piece.entries_read += entries.len() as u64;
        let own = entries.iter().filter(|found| found.key.tenant() == self.tenant);
        let flows = own.filter_map(|entry| self.flow_of(entry));
        piece.flows.extend(flows.filter(|flow| self.filter.admits(&subject(flow))));
    }

    /// Returns the flow that an entry stands for.
    fn flow_of(&self, found: &ScannedEntry) -> Option<FlowRecord> {
        let ScannedEntry { key, entry } = found;
        let (a, b) = key.ends();
        match KeyKind::of(key)? {
            KeyKind::Firewall if self.functions.firewall => self.firewall_flow(found),
            _ if self.functions.firewall => None,
            KeyKind::NatOut => {
                let Mapping { to, life, .. } = Mapping::decode(&entry.value);
                let state = mapping_state(life).into();
                Some(FlowRecord {
                    external: Some(address(to)),
                    state,
                    ..record(found, a, state_key::remote_of(key))
                })
            }
            // A NAT's mapping for a protocol without ports.
            KeyKind::BalanceReply if !has_ports(key.protocol()) => {
                let external = Some(address(Choice::decode(&entry.value).to));
                Some(FlowRecord { external, ..record(found, b, Some(a)) })
            }
            KeyKind::Balance if has_ports(key.protocol()) => Some(self.balanced_flow(found)),
            _ => None,
        }
    }

    fn firewall_flow(&self, found: &ScannedEntry) -> Option<FlowRecord> {
        let flow = Flow::decode(&found.entry.value)?;
        let (low, high) = found.key.ends();
        let (source, other) = if flow.opened_by_high { (high, low) } else { (low, high) };
        let inside = flow.opened_from == Side::Inside;
        let state = firewall_state(flow.state).into();
        let is_unanswered = matches!(flow.state, FlowState::Tcp(TcpState::SynSent));
        let mut listed =
            FlowRecord { inside, state, is_unanswered, ..record(found, source, Some(other)) };
        let tenant = found.key.tenant();
        let protocol = found.key.protocol();
        // The values of mappings and of balanced flows begin with the other endpoint.
        let target = |key: Key| Some(address(Mapping::decode(&self.table.get(&key)?.value).to));
        if self.functions.nat && !flow.by_own_address {
            let (host, remote) = if inside { (source, other) } else { (other, source) };
            let mapping = state_key::nat_out(tenant, protocol, host);
            listed.external = match has_ports(protocol) {
                true => target(mapping).or_else(|| target(state_key::with_remote(mapping, remote))),
                false => target(state_key::balance_reply(tenant, protocol, remote, host)),
            };
        }
        if self.functions.balancer {
            // The firewall sees the backend or the service, by its place in the chain.
            match target(state_key::balance_reply(tenant, protocol, source, other)) {
                Some(service) => listed.backend = listed.destination.replace(service),
                None => {
                    listed.backend = target(state_key::balance(tenant, protocol, source, other))
                }
            }
        }
        if let Some(backend) = listed.backend {
            let backend = Endpoint::new(backend.ip(), backend.port());
            listed.external = self.source_at(&found.key, source, backend);
        }
        Some(listed)
    }

    /// Returns the endpoint that source NAT shows a backend. `key` is any of the flow.
    fn source_at(&self, key: &Key, client: Endpoint, backend: Endpoint) -> Option<SocketAddr> {
        let key = state_key::source_of_client(key.tenant(), key.protocol(), client, backend);
        Some(address(Choice::decode(&self.table.get(&key)?.value).to))
    }

    fn balanced_flow(&self, found: &ScannedEntry) -> FlowRecord {
        let ScannedEntry { key, entry } = found;
        let (client, service) = key.ends();
        let choice = Choice::decode(&entry.value);
        let backend = Some(address(choice.to));
        let mut flow =
            FlowRecord { inside: false, backend, ..record(found, client, Some(service)) };
        flow.external = self.source_at(key, client, choice.to);
        let reply_key = state_key::balance_reply(key.tenant(), key.protocol(), client, choice.to);
        let Some(reply) = self.table.get(&reply_key) else { return flow };
        let (packets, bytes) = counted(&reply_key, &reply.value).unwrap_or_default();
        flow.packets = flow.packets.saturating_add(packets);
        flow.bytes = flow.bytes.saturating_add(bytes);
        if key.protocol() == TCP {
            flow.state = balanced_state(choice.phase, Choice::decode(&reply.value).phase).into();
        }
        flow
    }
}

/// Returns the first wanted entries, up to a limit above 0, and the next part's start.
pub(super) fn entries(
    table: &TableReader,
    is_wanted: impl Fn(&ScannedEntry) -> bool,
    mut from: u32,
    limit: usize,
    has_time: impl Fn() -> bool,
) -> (Vec<ScannedEntry>, Option<u32>) {
    let mut found = Vec::new();
    loop {
        let entries_max = STEP_ENTRIES.min(limit - found.len());
        let scan = TableScan { from, entries_max, cells_max: STEP_CELLS, slot: None };
        let (entries, next) = scan.run(table);
        found.extend(entries.into_iter().filter(&is_wanted));
        match next {
            Some(next) if found.len() < limit && has_time() => from = next,
            _ => return (found, next),
        }
    }
}

pub(super) fn address(end: Endpoint) -> SocketAddr {
    SocketAddr::new(end.ip(), end.port)
}

/// Returns an open flow from the inside, without a translation.
fn record(found: &ScannedEntry, source: Endpoint, destination: Option<Endpoint>) -> FlowRecord {
    let (packets, bytes) = counted(&found.key, &found.entry.value).unwrap_or_default();
    FlowRecord {
        slot: found.entry.slot.0,
        protocol: found.key.protocol(),
        inside: true,
        source: address(source),
        destination: destination.map(address),
        external: None,
        backend: None,
        state: "open".into(),
        is_unanswered: false,
        packets,
        bytes,
    }
}

fn subject(flow: &FlowRecord) -> Subject<'_> {
    Subject {
        protocol: flow.protocol,
        side: side_name(if flow.inside { Side::Inside } else { Side::Outside }),
        source: flow.source,
        destination: flow.destination,
        translated: flow.backend.or(flow.external),
        state: Some(&flow.state),
        reason: None,
        alert: None,
    }
}

const fn firewall_state(state: FlowState) -> &'static str {
    let FlowState::Tcp(state) = state else { return "open" };
    match state {
        TcpState::SynSent | TcpState::SynReceived => "opening",
        TcpState::Established => "established",
        TcpState::FinInitiator | TcpState::FinResponder | TcpState::Closing => "closing",
        TcpState::Reset => "reset",
    }
}

const fn mapping_state(life: Life) -> &'static str {
    match life {
        Life::Opening | Life::ManyOpening => "opening",
        Life::Established | Life::Many => "established",
        Life::FinInside | Life::FinOutside | Life::Closing => "closing",
        Life::Reset => "reset",
        Life::Plain | Life::Unused | Life::Query => "open",
    }
}

const fn balanced_state(client: Phase, backend: Phase) -> &'static str {
    match (client, backend) {
        (Phase::Reset, _) | (_, Phase::Reset) => "reset",
        (Phase::Closed, _) | (_, Phase::Closed) => "closing",
        (_, Phase::Opening) => "opening",
        (_, Phase::Plain) => "established",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::functions::nat::mapping::Remote;
    use nearstate_placement::FlowTuple;
    use nearstate_store::{PoolId, Region, RegionIdentity, ShardId, SlotId, Table, Value, Version};
    use std::sync::Arc;

    const TENANT: TenantId = TenantId(0);
    const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);
    const NAT: Functions = Functions { firewall: true, nat: true, balancer: false };
    const FLOWS: u16 = 2_000;

    fn scan(entries: &[(Key, Value)], functions: Functions, filter: &str) -> FlowScan {
        let region = Region::anonymous(Table::bytes_for(10_000).unwrap()).unwrap();
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let mut table = Table::format(Arc::new(region), identity, 10_000, 3).unwrap();
        for (key, value) in entries {
            table.put(key, value, Version(1), SlotId(0)).unwrap();
        }
        let tenant = entries.first().map_or(TenantId(0), |(key, _)| key.tenant());
        let filter = filter.parse().unwrap();
        FlowScan { table: table.reader(), tenant, functions, filter, from: 0 }
    }

    fn with_bytes(mut value: Value, bytes: u64) -> Value {
        value.0[6..].copy_from_slice(&[1, bytes]);
        value
    }

    fn firewall(source: Endpoint, destination: Endpoint, from: Side, bytes: u64) -> (Key, Value) {
        let key = state_key::firewall(TENANT, &FlowTuple { protocol: TCP, source, destination });
        let flow = Flow {
            state: FlowState::Tcp(TcpState::Established),
            opened_by_high: key.ends().1 == source,
            opened_from: from,
            by_own_address: false,
            rule_epoch: 1,
        };
        (key, with_bytes(flow.encode(), bytes))
    }

    /// Flows of four hosts through firewall and NAT. The port of each is also its number of bytes.
    fn nat_entries() -> Vec<(Key, Value)> {
        let entries = (1..=FLOWS).flat_map(|port| {
            let inside = Endpoint::v4([10, 0, 0, (port % 4) as u8], port);
            let to = Endpoint::v4([198, 19, 0, 1], 10_000 + port);
            let mapping =
                Mapping { to, pool: PoolId(0), life: Life::Opening, remote: Remote::of(&WEB) };
            [
                firewall(inside, WEB, Side::Inside, port.into()),
                (state_key::nat_out(TENANT, TCP, inside), mapping.encode()),
                (state_key::nat_in(TENANT, TCP, to), Mapping { to: inside, ..mapping }.encode()),
            ]
        });
        entries.collect()
    }

    fn only_flow(scan: &FlowScan) -> FlowRecord {
        let [flow] = scan.list(10, || true).flows.try_into().unwrap();
        flow
    }

    #[test]
    fn only_a_syn_without_an_answer_is_unanswered() {
        let (key, value) = firewall(Endpoint::v4([10, 0, 0, 1], 4000), WEB, Side::Inside, 0);
        let unanswered = [TcpState::SynSent, TcpState::SynReceived].map(|state| {
            let flow = Flow { state: FlowState::Tcp(state), ..Flow::decode(&value).unwrap() };
            only_flow(&scan(&[(key, flow.encode())], NAT, "")).is_unanswered
        });
        assert_eq!(unanswered, [true, false]);
    }

    #[test]
    fn parts_without_time_or_room_together_list_each_flow_once() {
        let mut scan = scan(&nat_entries(), NAT, "");
        for (limit, has_time) in [(7, true), (1_000, false)] {
            let mut ports = Vec::new();
            let mut next = Some(0);
            while let Some(from) = next {
                scan.from = from;
                let piece = scan.list(limit, || has_time);
                assert!(piece.flows.len() <= limit && piece.entries_read <= STEP_ENTRIES as u64);
                ports.extend(piece.flows.iter().map(|flow| flow.source.port()));
                next = piece.next;
            }
            ports.sort_unstable();
            assert!(ports.into_iter().eq(1..=FLOWS));
        }
    }

    #[test]
    fn a_flow_is_found_by_its_external_endpoint_with_or_without_a_firewall() {
        let entries = nat_entries();
        let flow = only_flow(&scan(&entries, NAT, "host=198.19.0.1 port=10007"));
        assert_eq!((flow.source, flow.bytes), ("10.0.0.3:7".parse().unwrap(), 7));
        assert_eq!((flow.destination, &*flow.state), (Some(address(WEB)), "established"));
        let mapping =
            only_flow(&scan(&entries, Functions { firewall: false, ..NAT }, "port=10007"));
        assert_eq!((mapping.source, mapping.external), (flow.source, flow.external));
        assert_eq!((mapping.destination, &*mapping.state), (None, "opening"));
    }

    #[test]
    fn a_balanced_flow_looks_the_same_wherever_the_firewall_is() {
        let client = Endpoint::v4([203, 0, 113, 9], 5_000);
        let backend = Endpoint::v4([10, 0, 0, 2], 8_443);
        let value = |to| with_bytes(Choice { to, phase: Phase::Plain, epoch: 1 }.encode(), 50);
        for seen in [None, Some(WEB), Some(backend)] {
            let mut entries = vec![
                (state_key::balance(TENANT, TCP, client, WEB), value(backend)),
                (state_key::balance_reply(TENANT, TCP, client, backend), value(WEB)),
            ];
            entries.extend(seen.map(|to| firewall(client, to, Side::Outside, 100)));
            let functions = Functions { firewall: seen.is_some(), nat: false, balancer: true };
            let flow = only_flow(&scan(&entries, functions, "side=outside state=established"));
            let ends = [Some(flow.source), flow.destination, flow.backend];
            assert_eq!(ends, [client, WEB, backend].map(|end| Some(address(end))), "{seen:?}");
            assert_eq!(flow.bytes, 100);
        }
    }

    #[test]
    fn the_top_has_the_largest_flows_and_the_sums_of_all() {
        let top = scan(&nat_entries(), NAT, "src!=10.0.0.0").top(|| true);
        let mut sizes: Vec<_> = top.flows.iter().map(|flow| flow.bytes).collect();
        sizes.sort_unstable();
        let expected = (1..=u64::from(FLOWS)).rev().filter(|bytes| bytes % 4 > 0).take(TOP_MAX);
        assert!(sizes.into_iter().rev().eq(expected));
        let largest =
            TopHost { address: [10, 0, 0, 3].into(), flows: 500, packets: 500, bytes: 500_500 };
        assert_eq!((top.hosts[0], top.hosts.len()), (largest, 3));
        assert_eq!((top.next, top.entries_read), (None, top.entries));
    }
}
