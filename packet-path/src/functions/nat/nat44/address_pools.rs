//! Chooses the external addresses that a new flow may get: those of the first pool that selects it.

use crate::nf::rules::Selector;
use core::net::Ipv4Addr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::PoolSpec;
use std::collections::BTreeSet;

/// An open external address, and the index of its row.
#[derive(Clone, Copy, Debug)]
struct Member {
    address: Ipv4Addr,
    row: u8,
}

/// The addresses of a named pool, or all others.
#[derive(Debug)]
pub(crate) struct AddressPool {
    /// Sorted.
    members: Vec<Member>,
    /// A bit for each row that may give out its ports.
    pub(super) rows: u64,
}

impl AddressPool {
    pub(crate) fn new(addresses: &BTreeSet<Ipv4Addr>, rows: &[PoolSpec]) -> Self {
        let member = |&address: &Ipv4Addr| {
            Some(Member { address, row: rows.iter().position(|row| row.is_open(address))? as u8 })
        };
        let members: Vec<_> = addresses.iter().filter_map(member).collect();
        Self { rows: members.iter().fold(0, |all, it| all | 1 << it.row), members }
    }

    pub(super) fn holds(&self, address: Ipv4Addr) -> bool {
        self.members.binary_search_by_key(&address, |member| member.address).is_ok()
    }

    /// Returns the address that a number selects, outside of the `down` rows if there is one.
    pub(super) fn pick(&self, number: usize, down: u64) -> Option<Ipv4Addr> {
        let usual = self.members[number.checked_rem(self.members.len())?];
        let is_up = |member: &&Member| down >> member.row & 1 == 0;
        if is_up(&&usual) {
            return Some(usual.address);
        }
        let mut others = self.members.iter().filter(is_up);
        let other = number.checked_rem(others.clone().count()).and_then(|at| others.nth(at));
        Some(other.unwrap_or(&usual).address)
    }
}

/// All pools of a NAT.
#[derive(Debug)]
pub(crate) struct AddressPools {
    /// Each with the index of its pool.
    selectors: Vec<(Selector, usize)>,
    named: Vec<AddressPool>,
    rest: AddressPool,
}

impl AddressPools {
    pub(crate) fn new(
        selectors: Vec<(Selector, usize)>,
        named: Vec<AddressPool>,
        mut rest: AddressPool,
        row_count: usize,
    ) -> Self {
        // A slot may still depend on a row that has only closing addresses.
        let all = !u64::MAX.unbounded_shl(row_count as u32);
        rest.rows |= named.iter().fold(all, |left, pool| left & !pool.rows);
        Self { selectors, named, rest }
    }

    /// Returns the pool of a flow from inside.
    pub(super) fn of(&self, flow: &FlowTuple) -> &AddressPool {
        let found = self.selectors.iter().find(|(it, _)| it.matches(Side::Inside, flow));
        found.map_or(&self.rest, |(_, at)| &self.named[*at])
    }
}
