//! Keeps new mappings from the addresses of an uplink that is down.
//!
//! The node that gets the first packet decides by its own router. The mapping then has its address,
//! so all nodes send its packets by the same uplink.

use crate::nf::topology::Uplink;
use nearstate_store::{Address, PoolSpec};
use std::sync::Arc;

/// The uplinks of a NAT's rows.
#[derive(Debug)]
pub(super) struct RowUplinks {
    uplinks: Arc<[Uplink]>,
    /// For each uplink, a bit for each row that gives out ports of its addresses.
    rows_of: Vec<u64>,
    /// A bit for each row that gives out ports.
    open: u64,
}

impl RowUplinks {
    /// Returns `None` if there is nothing to choose.
    pub(super) fn new<'a>(
        rows: impl Iterator<Item = &'a PoolSpec> + Clone,
        uplinks: &Arc<[Uplink]>,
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
        (open.count_ones() > 1).then(|| Self { uplinks: uplinks.clone(), rows_of, open })
    }

    /// Returns the rows of uplinks that are down, unless none of the `allowed` ones would be left.
    pub(super) fn avoided_among(&self, allowed: u64) -> u64 {
        let down = self.uplinks.iter().zip(&self.rows_of).filter(|(uplink, _)| uplink.is_down());
        let avoided = down.fold(0, |all, (_, rows)| all | rows);
        if allowed & self.open & !avoided == 0 { 0 } else { avoided }
    }
}
