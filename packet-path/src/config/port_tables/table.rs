//! The table of one row, and its text in the settings.
//!
//! ```toml
//! [[ports]]
//! pool = 0
//! addresses = "198.19.0.0+256 203.0.113.8+4"
//! runs = "16128:0 14112:1 2016:1>7 16128:2- 64512 16128:3"
//! ```
//!
//! `addresses` has the first address and the length of each sequence, in the order of their places.
//! Each word of `runs` has a number of ports and their slot. `>7` marks ports that pass to slot 7,
//! and `-` those that leave the NAT. Ports without a slot have only their number.

use crate::config::address_plan::Addresses;
use core::net::Ipv4Addr;
use core::ops::Range;
use nearstate_store::pools::pool_set::ADDRESSES_OF_ALL_MAX;
use nearstate_store::pools::spec::{BLOCK_PORTS, PoolSpecError};
use nearstate_store::pools::{PORTS_PER_ADDRESS, PortRun};
use nearstate_store::{PoolSpec, SlotId};
use serde::{Deserialize, Serialize};

/// What becomes of the ports of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Their slot gives them out.
    Stays,
    /// They drain, and then belong to no slot.
    Leaves,
    /// They drain, and then belong to this slot.
    PassesTo(SlotId),
}

/// Consecutive ports of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// Positions in the sequence of the row's ports.
    pub(super) ports: Range<u32>,
    pub(super) slot: SlotId,
    pub(super) fate: Fate,
}

/// The addresses of a row in the order of their places, and its runs in the order of their ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "TableText", into = "TableText")]
pub(super) struct Table {
    pub(super) pool: u8,
    pub(super) addresses: Vec<Ipv4Addr>,
    pub(super) runs: Vec<Run>,
}

/// Returns the positions of the ports of the address at this place.
pub(super) const fn ports_at(place: usize) -> Range<u32> {
    place as u32 * PORTS_PER_ADDRESS..(place as u32 + 1) * PORTS_PER_ADDRESS
}

/// Returns the places of the addresses with these ports.
const fn places_of(ports: &Range<u32>) -> Range<usize> {
    (ports.start / PORTS_PER_ADDRESS) as usize..ports.end.div_ceil(PORTS_PER_ADDRESS) as usize
}

impl Table {
    /// Returns the equal division of a row, in which the ports of these addresses leave.
    pub(super) fn equal(row: &PoolSpec, closing: &Addresses) -> Self {
        let mut table = Self { pool: row.id().0, addresses: row.addresses().into(), runs: vec![] };
        for slot in (0..row.slots()).map(|slot| SlotId(slot as u16)) {
            let blocks = row.blocks_of(slot);
            let all = blocks.start * u32::from(BLOCK_PORTS)..blocks.end * u32::from(BLOCK_PORTS);
            for place in places_of(&all).filter(|_| !all.is_empty()) {
                let ports = all.start.max(ports_at(place).start)..all.end.min(ports_at(place).end);
                let leaves = closing.contains(&table.addresses[place]);
                table.push(Run {
                    ports,
                    slot,
                    fate: if leaves { Fate::Leaves } else { Fate::Stays },
                });
            }
        }
        table
    }

    /// Appends a run, or extends the last one.
    pub(super) fn push(&mut self, run: Run) {
        match self.runs.last_mut() {
            Some(last)
                if last.ports.end == run.ports.start
                    && (last.slot, last.fate) == (run.slot, run.fate) =>
            {
                last.ports.end = run.ports.end;
            }
            _ => self.runs.push(run),
        }
    }

    /// Returns the first run that ends after this position.
    fn run_from(&self, position: u32) -> Option<&Run> {
        self.runs.get(self.runs.partition_point(|run| run.ports.end <= position))
    }

    pub(super) fn run_at(&self, position: u32) -> Option<&Run> {
        self.run_from(position).filter(|run| run.ports.start <= position)
    }

    pub(super) fn has_runs_at(&self, place: usize) -> bool {
        let ports = ports_at(place);
        self.run_from(ports.start).is_some_and(|run| run.ports.start < ports.end)
    }

    /// Returns the addresses of which some slot gives out ports.
    pub(super) fn open_addresses(&self) -> impl Iterator<Item = Ipv4Addr> + '_ {
        let open = self.runs.iter().filter(|run| run.fate == Fate::Stays);
        open.flat_map(|run| &self.addresses[places_of(&run.ports)]).copied()
    }

    pub(super) fn applied_to(&self, row: PoolSpec) -> Result<PoolSpec, PoolSpecError> {
        let for_shards =
            |run: &Run| PortRun::new(run.ports.clone(), run.slot, run.fate == Fate::Stays);
        row.with_runs(self.addresses.clone(), self.runs.iter().map(for_shards).collect())
    }
}

#[derive(Serialize, Deserialize)]
struct TableText {
    pool: u8,
    addresses: String,
    runs: String,
}

impl From<Table> for TableText {
    fn from(Table { pool, addresses, runs }: Table) -> Self {
        let follows =
            |one: &Ipv4Addr, next: &Ipv4Addr| one.to_bits().checked_add(1) == Some(next.to_bits());
        let sequences = addresses.chunk_by(follows).map(|all| format!("{}+{}", all[0], all.len()));
        let mut words = Vec::with_capacity(runs.len());
        let mut end = 0;
        for Run { ports, slot: SlotId(slot), fate } in runs {
            if ports.start > end {
                words.push((ports.start - end).to_string());
            }
            words.push(match fate {
                Fate::Stays => format!("{}:{slot}", ports.len()),
                Fate::Leaves => format!("{}:{slot}-", ports.len()),
                Fate::PassesTo(SlotId(next)) => format!("{}:{slot}>{next}", ports.len()),
            });
            end = ports.end;
        }
        Self { pool, addresses: sequences.collect::<Vec<_>>().join(" "), runs: words.join(" ") }
    }
}

impl TryFrom<TableText> for Table {
    type Error = &'static str;

    fn try_from(text: TableText) -> Result<Self, Self::Error> {
        let addresses = read_addresses(&text.addresses).ok_or("wrong addresses")?;
        let runs = read_runs(&text.runs, ports_at(addresses.len()).start).ok_or("wrong runs")?;
        Ok(Self { pool: text.pool, addresses, runs })
    }
}

fn read_addresses(text: &str) -> Option<Vec<Ipv4Addr>> {
    let mut addresses = Vec::new();
    for word in text.split(' ') {
        let (first, count) = word.split_once('+')?;
        let first = first.parse::<Ipv4Addr>().ok()?.to_bits();
        let room = ADDRESSES_OF_ALL_MAX - addresses.len();
        let count = count.parse().ok().filter(|count| (1..=room).contains(count))?;
        let last = first.checked_add(count as u32 - 1)?;
        addresses.extend((first..=last).map(Ipv4Addr::from_bits));
    }
    Some(addresses)
}

/// Reads the runs of a row with this number of ports.
fn read_runs(text: &str, ports_of_row: u32) -> Option<Vec<Run>> {
    let slot_of = |text: &str| text.parse().ok().map(SlotId);
    let mut runs = Vec::new();
    let mut start = 0_u32;
    for word in text.split_ascii_whitespace() {
        let (count, holder) = word.split_once(':').unwrap_or((word, ""));
        let end = start.checked_add(count.parse().ok()?)?;
        let ports = Some(start..end).filter(|ports| !ports.is_empty() && end <= ports_of_row)?;
        start = end;
        let (slot, fate) = match (holder.strip_suffix('-'), holder.split_once('>')) {
            _ if holder.is_empty() => continue,
            (Some(slot), _) => (slot, Fate::Leaves),
            (None, Some((slot, next))) => (slot, Fate::PassesTo(slot_of(next)?)),
            (None, None) => (holder, Fate::Stays),
        };
        runs.push(Run { ports, slot: slot_of(slot)?, fate });
    }
    Some(runs)
}
