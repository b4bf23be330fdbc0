//! What a flow shard knows of a tenant: its slots, its quotas and its pools, at one version.
//!
//! ```text
//! entry  format 1, time 8, list
//! list   count 4, then for each tenant, by rising id: id 2, first slot 2, slots 2,
//!        bytes of large values 8, version, entries of a slot and pools as in `pools/pool_set.rs`;
//!        then, only if a tenant has not reserved all its entries, for each: those of a slot 4
//! ```
//!
//! A removed tenant has no slots.

use crate::batch::{STAMP_AT, check_time};
use crate::byte_reader::ByteReader;
use crate::consensus::PAYLOAD_BYTES_MAX;
use crate::payload::PayloadError;
use crate::pools::pool_set::PoolSet;
use crate::pools::spec::PoolSpec;
use crate::slot_set::SlotSet;
use crate::types::{SlotId, TenantId};

/// The first byte of such an entry, from level 2 on.
const FORMAT: u8 = 0x10;
const HEAD_BYTES: usize = 9;
/// Stands for the reserved entries of a tenant that has reserved all.
pub(super) const ALL_RESERVED: u32 = u32::MAX;

/// The consecutive slots that hold all state of a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlotRun {
    /// The number of the first slot.
    pub first: u16,
    /// The number of slots.
    pub count: u16,
}

impl SlotRun {
    /// Makes the run of `count` slots from `first` on.
    #[must_use]
    pub const fn new(first: u16, count: u16) -> Self {
        Self { first, count }
    }

    /// Whether a slot belongs to the run.
    #[inline]
    #[must_use]
    pub const fn contains(self, slot: SlotId) -> bool {
        slot.0.wrapping_sub(self.first) < self.count
    }

    /// Returns the slots in order.
    pub fn slots(self) -> impl Iterator<Item = SlotId> + Clone {
        (0..self.count).map(move |at| SlotId(self.first.wrapping_add(at)))
    }
}

/// The terms on which the flow shards serve a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantTerms {
    pub(super) tenant: TenantId,
    pub(super) run: SlotRun,
    /// Most bytes of large values in all slots together.
    pub(super) large_bytes_max: u64,
    /// Its largest number of entries holds for each slot.
    pub(super) set: PoolSet,
    /// The entries of each slot that no other tenant can take, or [`ALL_RESERVED`].
    pub(super) reserved: u32,
}

impl TenantTerms {
    /// Makes the terms of a tenant that may have no state. Later terms have a higher version.
    #[must_use]
    pub fn new(tenant: TenantId, version: u64, run: SlotRun) -> Self {
        let set = PoolSet::of_tenant(version, 0, Vec::new());
        Self { tenant, run, large_bytes_max: 0, set, reserved: ALL_RESERVED }
    }

    /// Makes the terms that end a tenant. The shards then remove its entries.
    #[must_use]
    pub fn removal(tenant: TenantId, version: u64) -> Self {
        Self::new(tenant, version, SlotRun::default())
    }

    /// Allows so many entries. Each slot gets an equal part, so that the limit is exact (P5).
    #[must_use]
    pub fn with_entries(self, entries: u32) -> Self {
        let each = entries.checked_div(self.run.count.into()).unwrap_or(0);
        Self { set: self.set.with_entries_max(each), ..self }
    }

    /// Reserves only so many entries. The others need free room. All nodes must know level 3.
    #[doc(hidden)]
    #[must_use]
    pub fn with_reserved(self, entries: Option<u32>) -> Self {
        let each = entries.map(|all| all.div_ceil(self.run.count.max(1).into()));
        Self { reserved: each.unwrap_or(ALL_RESERVED), ..self }
    }

    /// Allows so many bytes of large values. A shard gets the parts of its slots.
    #[must_use]
    pub fn with_large_bytes(self, large_bytes_max: u64) -> Self {
        Self { large_bytes_max, ..self }
    }

    /// Sets the rows of the tenant's NATs, each from [`PoolSpec::of_tenant`].
    #[must_use]
    pub fn with_pools(self, pools: Vec<PoolSpec>) -> Self {
        Self { set: PoolSet::of_tenant(self.version(), self.entries_per_slot(), pools), ..self }
    }

    /// The tenant.
    #[must_use]
    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// The version.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.set.version()
    }

    /// The tenant's slots.
    #[must_use]
    pub const fn run(&self) -> SlotRun {
        self.run
    }

    /// Most entries in each of these slots.
    #[must_use]
    pub const fn entries_per_slot(&self) -> u32 {
        self.set.entries_max()
    }

    pub(super) fn reserved_per_slot(&self) -> u32 {
        self.reserved.min(self.entries_per_slot())
    }

    pub(super) const fn is_removal(&self) -> bool {
        self.run.count == 0
    }

    fn write(&self, out: &mut Vec<u8>) {
        for number in [self.tenant.0, self.run.first, self.run.count] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.large_bytes_max.to_le_bytes());
        self.set.write(out);
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, &'static str> {
        let tenant = TenantId(reader.u16()?);
        let run = SlotRun { first: reader.u16()?, count: reader.u16()? };
        let large_bytes_max = reader.u64()?;
        let set = PoolSet::read_of_tenant(reader)?;
        let is_valid = tenant.0 != 0
            && set.version() > 0
            && u32::from(run.first) + u32::from(run.count) <= SlotSet::SLOTS_MAX
            && (run.count > 0 || set.pools().is_empty());
        let terms = Self { tenant, run, large_bytes_max, set, reserved: ALL_RESERVED };
        is_valid.then_some(terms).ok_or("invalid terms of a tenant")
    }
}

/// Writes terms that are sorted by tenant.
pub(in crate::flow) fn write_list<'a>(
    out: &mut Vec<u8>,
    list: impl ExactSizeIterator<Item = &'a TenantTerms> + Clone,
) {
    out.extend_from_slice(&(list.len() as u32).to_le_bytes());
    list.clone().for_each(|terms| terms.write(out));
    if list.clone().any(|terms| terms.reserved != ALL_RESERVED) {
        out.extend(list.flat_map(|terms| terms.reserved.to_le_bytes()));
    }
}

/// Reads a list up to the end of the bytes.
pub(in crate::flow) fn read_list(
    mut reader: ByteReader<'_>,
) -> Result<Vec<TenantTerms>, &'static str> {
    let mut list = Vec::new();
    for _ in 0..reader.u32()? {
        list.push(TenantTerms::read(&mut reader)?);
    }
    if !reader.0.is_empty() {
        for terms in &mut list {
            terms.reserved = reader.u32()?;
        }
        if list.iter().all(|terms| terms.reserved == ALL_RESERVED) {
            return Err("bytes after the terms of tenants");
        }
    }
    reader.end()?;
    let is_sorted = list.is_sorted_by(|one, next| one.tenant < next.tenant);
    is_sorted.then_some(list).ok_or("tenants in a wrong order")
}

/// Whether a payload sets the terms of tenants.
pub(crate) fn is_terms(payload: &[u8]) -> bool {
    payload.first() == Some(&FORMAT) && payload.len() >= HEAD_BYTES
}

/// Encodes the terms of different tenants as log entries, without the time that the owner sets.
#[must_use]
pub fn encode_terms(mut list: Vec<&TenantTerms>) -> Vec<Vec<u8>> {
    list.sort_by_key(|terms| terms.tenant);
    let mut entries = Vec::new();
    let mut rest = &list[..];
    while !rest.is_empty() {
        let mut sizes = Vec::new();
        let fits = |terms: &&&TenantTerms| {
            terms.write(&mut sizes);
            sizes.extend(terms.reserved.to_le_bytes());
            sizes.len() + HEAD_BYTES + size_of::<u32>() <= PAYLOAD_BYTES_MAX
        };
        let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        let mut entry = vec![FORMAT];
        debug_assert_eq!(entry.len(), STAMP_AT);
        entry.extend_from_slice(&0_u64.to_le_bytes());
        write_list(&mut entry, now.iter().copied());
        entries.push(entry);
        rest = later;
    }
    entries
}

/// Decodes the time and the terms of an entry.
///
/// # Errors
/// If the bytes are invalid or exceed a limit.
pub fn decode_terms(payload: &[u8]) -> Result<(u64, Vec<TenantTerms>), PayloadError> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(PayloadError::TooMany { count: payload.len(), limit: PAYLOAD_BYTES_MAX });
    }
    let mut reader = ByteReader(payload);
    if reader.array()? != [FORMAT] {
        return Err("not the terms of tenants".into());
    }
    let time_ms = reader.u64()?;
    check_time(time_ms)?;
    Ok((time_ms, read_list(reader)?))
}
