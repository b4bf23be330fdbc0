//! Chooses the row of a NAT that serves a new flow, among the NAT's rows in one slot.
//!
//! A holder stays on the row, and the address, that it has (paired pooling, RFC 4787 REQ-2). A
//! holder without blocks gets the row with most free blocks, so new holders spread over the rows.
//! The holder's quota counts its blocks of all rows. With a single row there is nothing to choose.
//!
//! A take may *avoid* the rows of an uplink that is down. It then sees neither these rows nor the
//! holder's blocks in them. It may also *prefer* rows, which then get a new holder if they can.

use super::SlotPool;
use super::spec::PoolSpec;
use crate::limits::POOLS_MAX;
use crate::transaction::{Take, Wish};
use crate::types::{PoolId, SlotId};

/// Set in the pool of a take that avoids rows. Only the lowest bit of its port gives the parity, so
/// the others name the rows. Pools have smaller numbers.
const AVOIDS_ROWS: u8 = 0x80;

/// Set in the ids of a tenant's rows and NATs. The cluster's own pools have smaller numbers.
const OF_TENANT: u8 = 0x40;
const _: () = assert!(POOLS_MAX == OF_TENANT as usize);

impl PoolId {
    /// Returns the id of a tenant's row or NAT with this number, which is below 64.
    #[must_use]
    pub const fn of_tenant(self) -> Self {
        Self(self.0 | OF_TENANT)
    }

    /// Whether this is an id of [`PoolId::of_tenant`].
    #[inline]
    #[must_use]
    pub const fn is_of_tenant(self) -> bool {
        self.0 & (OF_TENANT | AVOIDS_ROWS) == OF_TENANT
    }
}

impl Take {
    /// Returns the same take from other rows of its NAT. Bit `n` stands for the row that has `n`
    /// rows before it. Only the first 15 can be avoided, and only from level 2 on.
    #[must_use]
    pub const fn avoiding(self, rows: u16) -> Self {
        let pool = PoolId(self.pool.0 | AVOIDS_ROWS);
        Self { pool, like_port: rows << 1 | self.like_port & 1, ..self }
    }

    /// Returns the same take with rows for a new holder. Bit `n` stands for the row that has `n`
    /// rows before it, without the avoided ones. Only clusters of level 3 agree on the result.
    #[must_use]
    #[doc(hidden)]
    pub const fn preferring(self, rows: u16) -> Self {
        let [high, low] = rows.to_be_bytes();
        // No holder asks for the port 0.
        let Wish::Any = self.wish else { return self };
        Self { wish: Wish::Rather([0, 0, high, low, 0, 0]), ..self }
    }

    const fn preferred(&self) -> u16 {
        match self.wish {
            Wish::Rather([0, 0, high, low, 0, 0]) => u16::from_be_bytes([high, low]),
            _ => 0,
        }
    }

    /// Returns the first row of the NAT.
    #[must_use]
    pub const fn nat(&self) -> PoolId {
        PoolId(self.pool.0 & !AVOIDS_ROWS)
    }

    /// Returns those pools that the port may come from, each with its index.
    pub fn rows_among<'a>(
        &self,
        pools: &'a [PoolSpec],
    ) -> impl Iterator<Item = (u8, &'a PoolSpec)> + Clone + use<'a> {
        let nat = self.nat();
        let avoided = if nat == self.pool { 0 } else { self.like_port >> 1 };
        let rows = (0..).zip(pools).filter(move |(_, spec)| spec.nat() == nat).zip(0..);
        let is_open = move |place: u32| avoided.checked_shr(place).is_none_or(|it| it & 1 == 0);
        rows.filter(move |(_, place)| is_open(*place)).map(|(row, _)| row)
    }
}

/// What a row can do for a flow, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Offer {
    /// The row has no port for this holder.
    Nothing,
    /// A port of the holder's blocks, with another parity than the flow's own port.
    OtherParity,
    /// A block of an address that the holder does not use, and the number of free blocks there.
    NewAddress(u32),
    /// A further block of the holder's address.
    PairedBlock,
    /// A port of the holder's blocks.
    OwnPort,
    /// The port that the flow asks for.
    WantedPort,
}

/// A row of the NAT.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row<'a> {
    /// The row's index in the machine's list.
    pub(crate) at: u8,
    pub(crate) spec: &'a PoolSpec,
    /// The row's ports in the flow's slot. `None` if none was given out yet.
    pub(crate) pool: Option<&'a SlotPool>,
}

impl Row<'_> {
    fn open_blocks(&self, take: &Take) -> u32 {
        self.pool.map_or(0, |pool| pool.open_blocks(self.spec, take.holder))
    }

    fn offer(&self, slot: SlotId, take: &Take, held: u32) -> Offer {
        match self.pool {
            Some(pool) => pool.offer(self.spec, take, held),
            None => SlotPool::new(self.spec, slot).offer(self.spec, take, held),
        }
    }
}

/// Returns the index of the row that serves a flow of this slot best, and the number of open blocks
/// that the holder has in the other rows. `None` without rows.
pub(crate) fn choose_row<'a>(
    rows: impl Iterator<Item = Row<'a>> + Clone,
    slot: SlotId,
    take: &Take,
) -> Option<(u8, u32)> {
    let held = rows.clone().map(|row| row.open_blocks(take)).sum();
    // The other rows can offer only a new address, and they count all their free blocks for that.
    let own = rows.clone().filter(|row| row.pool.is_some_and(|pool| pool.has_holder(take.holder)));
    let best = best_offer(own, slot, take, held).filter(|(offer, _)| *offer >= Offer::PairedBlock);
    let best = best.or_else(|| {
        let preferred =
            rows.clone().zip(0..u16::BITS).filter(|(_, at)| take.preferred() >> at & 1 == 1);
        let best = best_offer(preferred.map(|(row, _)| row), slot, take, held);
        best.filter(|(offer, _)| *offer > Offer::OtherParity)
    });
    let (_, row) = best.or_else(|| best_offer(rows, slot, take, held))?;
    Some((row.at, held - row.open_blocks(take)))
}

/// Returns the first row with the best offer for a holder that has `held` open blocks.
fn best_offer<'a>(
    rows: impl Iterator<Item = Row<'a>>,
    slot: SlotId,
    take: &Take,
    held: u32,
) -> Option<(Offer, Row<'a>)> {
    let mut best: Option<(Offer, Row<'_>)> = None;
    for row in rows {
        let offer = row.offer(slot, take, held);
        if best.is_none_or(|(other, _)| offer > other) {
            best = Some((offer, row));
        }
        if offer >= Offer::OwnPort && take.wish == Wish::Any {
            break;
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::Refusal;
    use crate::types::PoolId;
    use core::net::Ipv4Addr;
    use std::collections::BTreeSet;

    const SLOT: SlotId = SlotId(3);

    #[test]
    fn a_take_avoids_the_named_rows_of_its_nat_and_keeps_its_parity() {
        let address = |last| vec![Ipv4Addr::new(198, 19, 0, last)];
        let nat = |id| PoolSpec::new(PoolId(id), address(id), 64, 4).unwrap();
        let row = |nat: PoolSpec, id| nat.another_row(PoolId(id), address(id)).unwrap();
        let pools = [nat(0), nat(1), row(nat(1), 2), row(nat(0), 3), row(nat(1), 4)];
        let holder = [1; 16];
        let wish = Wish::Any;
        let take = Take { pool: PoolId(1), protocol: 17, holder, like_port: 0xffff, dice: 0, wish };
        let rows = |take: Take| Vec::from_iter(take.rows_among(&pools).map(|(at, _)| at));
        assert_eq!(rows(take), [1, 2, 4]);
        assert_eq!(rows(take.avoiding(0b001)), [2, 4]);
        assert_eq!(rows(take.avoiding(0b110)), [1]);
        assert_eq!((take.avoiding(2).nat(), take.avoiding(2).like_port % 2), (PoolId(1), 1));
    }

    /// The rows of a NAT in one slot.
    struct Nat(Vec<(PoolSpec, SlotPool)>);

    impl Nat {
        /// Two rows with 16 blocks in the slot, each with its own address.
        fn new(blocks_per_holder_max: u16, has_second_address: bool) -> Self {
            let address = |last| vec![Ipv4Addr::new(198, 19, 0, last)];
            let first = PoolSpec::new(PoolId(0), address(1), 63, blocks_per_holder_max).unwrap();
            let first = first.with_second_address(has_second_address);
            let second = first.another_row(PoolId(2), address(2)).unwrap();
            Self([first, second].map(|spec| (spec.clone(), SlotPool::new(&spec, SLOT))).into())
        }

        fn take(&mut self, holder: u8, like_port: u16, wish: Wish) -> Result<[u8; 6], Refusal> {
            let pool = PoolId(0);
            let holder = [holder; 16];
            let take = Take { pool, protocol: 17, holder, like_port, dice: 0, wish };
            let rows = (0..).zip(&self.0);
            let rows = rows.map(|(at, (spec, pool))| Row { at, spec, pool: Some(pool) });
            let (at, elsewhere) = choose_row(rows.clone(), SLOT, &take).unwrap();
            // Replicas of earlier releases ask all rows, and must choose the same one.
            let held = rows.clone().map(|row| row.open_blocks(&take)).sum();
            assert_eq!(at, best_offer(rows, SLOT, &take, held).unwrap().1.at);
            let (spec, pool) = &mut self.0[usize::from(at)];
            pool.take_beside(spec, &take, elsewhere, 0, u64::from(like_port) * 7_777_777)
        }

        /// Takes ports until the holder is refused. Returns their addresses and their number.
        fn take_all(&mut self, holder: u8) -> (BTreeSet<u8>, usize, Refusal) {
            let mut addresses = BTreeSet::new();
            let mut ports = BTreeSet::new();
            loop {
                match self.take(holder, ports.len() as u16, Wish::Any) {
                    Ok(port) => {
                        addresses.insert(port[3]);
                        assert!(ports.insert(port), "given twice");
                    }
                    Err(refusal) => return (addresses, ports.len(), refusal),
                }
            }
        }
    }

    #[test]
    fn new_holders_spread_over_the_rows_and_each_stays_on_its_address() {
        let mut nat = Nat::new(4, false);
        let first: Vec<u8> = (0..8).map(|h| nat.take(h, 7, Wish::Any).unwrap()[3]).collect();
        assert_eq!(first.iter().filter(|last| **last == 1).count(), 4, "{first:?}");
        for (holder, address) in (0..).zip(first) {
            assert_eq!(nat.take_all(holder).0, BTreeSet::from([address]));
        }
    }

    #[test]
    fn a_full_row_leads_to_the_next_one_and_the_quota_counts_all_rows() {
        for (has_second_address, quota, addresses, blocks, refusal) in [
            (false, 100, 1, 16, Refusal::PoolEmpty),
            (true, 100, 2, 32, Refusal::PoolEmpty),
            (true, 20, 2, 20, Refusal::QuotaReached),
        ] {
            let mut nat = Nat::new(quota, has_second_address);
            let (found, ports, why) = nat.take_all(1);
            assert_eq!((found.len(), ports, why), (addresses, blocks * 64, refusal));
            assert_eq!(nat.take(2, 7, Wish::Any).is_ok(), blocks < 32);
        }
    }

    #[test]
    fn a_holder_of_a_closing_address_gets_another_one_and_keeps_its_ports() {
        let mut nat = Nat::new(1, false);
        let old = nat.take(1, 7, Wish::Any).unwrap();
        let closing = Ipv4Addr::new(old[0], old[1], old[2], old[3]);
        for (spec, _) in &mut nat.0 {
            *spec = spec.clone().with_closing([closing].into_iter());
        }
        let near = |[a, b, c, d, high, low]: [u8; 6]| [a, b, c, d, high, low ^ 4];
        assert_eq!(nat.take(1, 7, Wish::Only(near(old))), Err(Refusal::PoolEmpty));
        let new = nat.take(1, 7, Wish::Rather(near(old))).unwrap();
        assert_ne!(new[3], old[3]);
        assert_eq!(nat.take(1, 7, Wish::Only(near(new))), Ok(near(new)));
        let live: usize = nat.0.iter().map(|(spec, pool)| pool.live_ports(spec).count()).sum();
        assert_eq!(live, 3);
        let (addresses, _, refusal) = nat.take_all(1);
        assert_eq!((addresses, refusal), (BTreeSet::from([new[3]]), Refusal::QuotaReached));
    }
}
