//! Spreads hosts over the uplinks by weight, and keeps new mappings from those that are down.
//!
//! The node that gets the first packet decides by its own router. The mapping then has its address,
//! so all nodes send its packets by the same uplink.

use crate::nf::topology::Uplink;
use crate::weights::by_weight;
use nearstate_store::splitmix;
use nearstate_store::{Address, PoolSpec};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The level from which all replicas know preferred rows.
const WEIGHTS_LEVEL: u32 = 3;

/// The uplinks of a NAT's rows.
#[derive(Debug)]
pub(super) struct RowUplinks {
    uplinks: Arc<[Uplink]>,
    /// For each uplink, a bit for each row that gives out ports of its addresses.
    rows_of: Vec<u64>,
    /// A bit for each row that gives out ports.
    open: u64,
    level: Arc<AtomicU32>,
}

impl RowUplinks {
    /// Returns `None` if there is nothing to choose.
    pub(super) fn new<'a>(
        rows: impl Iterator<Item = &'a PoolSpec> + Clone,
        uplinks: &Arc<[Uplink]>,
        level: Arc<AtomicU32>,
    ) -> Option<Self> {
        if uplinks.is_empty() {
            return None;
        }
        let rows_with = |fits: &dyn Fn(&Address) -> bool| {
            let has_one = |row: &PoolSpec| {
                row.own_addresses().any(|it| row.is_open(it) && fits(&Address::v4(it.octets())))
            };
            let found = rows.clone().zip(0..u64::BITS).filter(|(row, _)| has_one(row));
            found.fold(0, |all, (_, place)| all | 1_u64 << place)
        };
        let of_uplink = |it: &Uplink| rows_with(&|own| it.sources.iter().any(|at| at.holds(own)));
        let rows_of = uplinks.iter().map(of_uplink).collect();
        let open = rows_with(&|_| true);
        (open.count_ones() > 1).then(|| Self { uplinks: uplinks.clone(), rows_of, open, level })
    }

    fn rows_where(&self, applies: impl Fn(&Uplink) -> bool) -> u64 {
        let chosen = self.uplinks.iter().zip(&self.rows_of).filter(|(uplink, _)| applies(uplink));
        chosen.fold(0, |all, (_, rows)| all | rows)
    }

    /// Returns the rows of backups and of uplinks that are down, as far as `allowed` ones are left.
    pub(super) fn avoided_among(&self, allowed: u64) -> u64 {
        let down = self.rows_where(Uplink::is_down);
        let backups = self.rows_where(|it| it.terms.is_backup);
        let cut = if down == 0 { 0 } else { self.rows_where(Uplink::has_no_route) };
        [down | backups, down, cut | backups, cut, backups]
            .into_iter()
            .find(|it| allowed & self.open & !it != 0)
            .unwrap_or(0)
    }

    /// Returns those `usable` rows that belong to the uplink of a host, or none below level 3.
    pub(super) fn preferred_for(&self, host: &[u8; 16], usable: u64) -> u64 {
        if self.level.load(Ordering::Relaxed) < WEIGHTS_LEVEL {
            return 0;
        }
        let of_uplinks =
            self.uplinks.iter().map(|it| it.terms.weight).zip(self.rows_of.iter().copied());
        let rest = self.open & !self.rows_where(|_| true);
        let ways = of_uplinks.chain([(None, rest)]).filter(|(_, rows)| rows & usable != 0);
        let way =
            by_weight(ways, |(weight, _)| weight.unwrap_or(1).into(), |_| true, number_of(host));
        way.map_or(0, |(_, rows)| rows & usable)
    }
}

/// Spreads the hosts of a network more evenly than a hash would, by steps of the golden ratio.
fn number_of(host: &[u8; 16]) -> u64 {
    const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
    let bits = u128::from_be_bytes(*host);
    let network = splitmix::mix((bits >> 8) as u64 ^ splitmix::mix((bits >> 72) as u64));
    network.wrapping_add(u64::from(bits as u8).wrapping_mul(GOLDEN))
}
