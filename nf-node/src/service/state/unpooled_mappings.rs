//! Finds the mappings that no pool of ports counts: those without ports, and those of connections.
//!
//! Each function scans a table, so callers run it apart from the store's thread.

use crate::functions::nat::mapping::Mapping;
use crate::nf::state_key::{self, KeyKind};
use crate::pipe::SteeredChain;
use core::net::{Ipv4Addr, SocketAddrV4};
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::flow::pool_use::{HolderUse, PoolUsage, most};
use nearstate_store::pools::port_class;
use nearstate_store::{ScannedEntry, SlotId, TableReader, TableScan, TenantId};
use std::collections::BTreeMap;

/// Cells of one piece of a scan.
const PIECE_CELLS: u32 = 1 << 12;

/// One such mapping.
pub(crate) struct Unpooled {
    pub(crate) tenant: TenantId,
    /// The port space of its protocol, if that has ports.
    pub(crate) class: Option<u8>,
    pub(crate) external: SocketAddrV4,
    /// Leads to the inside endpoint.
    mapping: Mapping,
    slot: SlotId,
}

impl Unpooled {
    fn of(ScannedEntry { key, entry }: ScannedEntry) -> Option<Self> {
        let external = match KeyKind::of(&key)? {
            KeyKind::Balance if !has_ports(key.protocol()) => key.ends().1,
            KeyKind::NatIn if state_key::remote_of(&key).is_some() => key.ends().0,
            _ => return None,
        };
        Some(Self {
            tenant: key.tenant(),
            class: port_class(key.protocol()),
            external: SocketAddrV4::new(external.ipv4()?, external.port),
            mapping: Mapping::decode(&entry.value),
            slot: entry.slot,
        })
    }
}

/// Returns all such mappings of a table.
pub(crate) fn all(reader: &TableReader) -> impl Iterator<Item = Unpooled> {
    let mut next = Some(0);
    let pieces = core::iter::from_fn(move || {
        let scan =
            TableScan { from: next?, entries_max: usize::MAX, cells_max: PIECE_CELLS, slot: None };
        let found;
        (found, next) = scan.run(reader);
        Some(found)
    });
    pieces.flatten().filter_map(Unpooled::of)
}

/// Adds the connections of a tenant to the use of its ports, and to its `closing` addresses. The
/// fullest slot is the one with most ports of one address at one remote endpoint.
pub(crate) fn add_connections(
    reader: &TableReader,
    chain: &SteeredChain,
    holders_max: usize,
    usage: &mut PoolUsage,
    closing: &mut BTreeMap<Ipv4Addr, u64>,
) {
    let tenant = chain.chain().tenant();
    let ports_of_slot = chain.steering().ports_of_slot();
    let mut holders = BTreeMap::new();
    let mut ports = BTreeMap::<_, u32>::new();
    for Unpooled { class, external, mapping, slot, .. } in
        all(reader).filter(|it| it.tenant == tenant)
    {
        let Mapping { to, pool, remote, .. } = mapping;
        closing.entry(*external.ip()).and_modify(|count| *count += 1);
        let used = usage.pools.iter_mut().find(|it| it.pool == pool);
        let Some((used, class)) = used.zip(class) else { continue };
        used.live[usize::from(class)] += 1;
        let taken = ports.entry((slot, class, *external.ip(), remote)).or_default();
        *taken += 1;
        used.fullest = (used.fullest.0.max(*taken).min(ports_of_slot), ports_of_slot);
        let holder = to.address.octets();
        holders
            .entry(holder)
            .or_insert(HolderUse { pool, holder, blocks: 0, live: 0, resting: 0 })
            .live += 1;
    }
    usage.holders_count += holders.len() as u32;
    usage.holders =
        most(usage.holders.drain(..).chain(holders.into_values()).collect(), holders_max);
}
