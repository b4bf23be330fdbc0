//! Cuts the tables of a NAT into pieces that are alike throughout, gives pieces to other slots, and
//! joins them again.

use super::Drained;
use super::shares::{BySlot, Shares};
use super::table::{Fate, Run, Table, ports_at};
use crate::config::address_plan::{
    AddressPlan, AddressPlanError, Addresses, Section, addresses_of,
};
use core::cmp::Reverse;
use core::net::Ipv4Addr;
use core::ops::Range;
use nearstate_store::SlotId;
use nearstate_store::pools::PORTS_PER_ADDRESS;
use nearstate_store::pools::spec::{BLOCK_PORTS, FIRST_PORT};
use std::collections::BTreeSet;

const BLOCK: u32 = BLOCK_PORTS as u32;

/// What the settings say about the address and block of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ground {
    /// Hosts may get its ports.
    Usable,
    /// A port forward uses the block.
    Reserved,
    Closing,
    Lost,
}

/// The addresses and blocks that are not usable.
pub(super) struct Grounds {
    closing: Addresses,
    lost: Addresses,
    /// Addresses with the position of a block's first port among their ports.
    reserved: BTreeSet<(Ipv4Addr, u32)>,
}

impl Grounds {
    pub(super) fn new(plan: &AddressPlan, nat: Section<'_>) -> Self {
        let block = |(address, port): (Ipv4Addr, u16)| {
            Some((address, u32::from(port.checked_sub(FIRST_PORT)?) / BLOCK * BLOCK))
        };
        Self {
            closing: addresses_of(&plan.closing).collect(),
            lost: addresses_of(&plan.lost).collect(),
            reserved: nat.forwarded().filter_map(block).collect(),
        }
    }

    fn at(&self, table: &Table, position: u32) -> Ground {
        let address = table.addresses[(position / PORTS_PER_ADDRESS) as usize];
        if self.lost.contains(&address) {
            Ground::Lost
        } else if self.closing.contains(&address) {
            Ground::Closing
        } else if self.reserved.contains(&(address, position % PORTS_PER_ADDRESS / BLOCK * BLOCK)) {
            Ground::Reserved
        } else {
            Ground::Usable
        }
    }

    /// Returns the positions at which the ground of a table may change.
    fn edges(&self, table: &Table) -> Vec<u32> {
        let mut edges = vec![0];
        for (place, address) in table.addresses.iter().enumerate() {
            let ports = ports_at(place);
            let blocks = self.reserved.range((*address, 0)..=(*address, u32::MAX));
            edges.extend(
                blocks.flat_map(|(_, first)| [0, BLOCK].map(|at| ports.start + first + at)),
            );
            edges.push(ports.end);
        }
        edges
    }
}

/// Consecutive ports of one address with one slot, fate and ground.
#[derive(Clone, Debug)]
struct Piece {
    /// The index of the piece's table.
    table: usize,
    ports: Range<u32>,
    slot: Option<SlotId>,
    fate: Fate,
    ground: Ground,
    /// Whether the ports were to pass and have not drained, so that others are a better choice.
    is_busy: bool,
}

impl Piece {
    fn len(&self) -> u32 {
        self.ports.end - self.ports.start
    }

    /// Cuts off the ports from this position on, and returns them.
    fn split_off(&mut self, position: u32) -> Self {
        let ports = position..self.ports.end;
        self.ports.end = position;
        Self { ports, ..self.clone() }
    }

    /// Returns the slot that gives out these ports and will go on doing so.
    fn user(&self) -> Option<SlotId> {
        self.slot.filter(|_| self.ground == Ground::Usable && self.fate == Fate::Stays)
    }
}

/// The result of a new division, for the operator.
pub(super) struct Shared {
    /// Number of slots that wait for ports of other slots.
    pub(super) waiting_slots: usize,
    pub(super) average_ports: u32,
}

/// All ports of a NAT.
pub(super) struct Pieces {
    tables: Vec<Table>,
    pieces: Vec<Piece>,
    slots: usize,
}

impl Pieces {
    /// Cuts the tables, also at the edges of these drained ports.
    pub(super) fn cut(
        tables: Vec<Table>,
        grounds: &Grounds,
        drained: &[Drained],
        slots: u32,
    ) -> Self {
        let mut pieces = Vec::new();
        for (at, table) in tables.iter().enumerate() {
            let drained = drained.iter().filter(|one| one.pool == table.pool).map(|one| &one.ports);
            let ranges = table.runs.iter().map(|run| &run.ports).chain(drained);
            let mut edges = grounds.edges(table);
            edges.extend(ranges.flat_map(|ports| [ports.start, ports.end]));
            edges.sort_unstable();
            edges.dedup();
            pieces.extend(edges.windows(2).map(|pair| {
                let run = table.run_at(pair[0]);
                Piece {
                    table: at,
                    ports: pair[0]..pair[1],
                    slot: run.map(|run| run.slot),
                    fate: run.map_or(Fate::Stays, |run| run.fate),
                    ground: grounds.at(table, pair[0]),
                    is_busy: false,
                }
            }));
        }
        Self { tables, pieces, slots: slots as usize }
    }

    /// Returns the tables of the pieces.
    pub(super) fn joined(mut self) -> Vec<Table> {
        self.open_closing_where_needed();
        self.pieces.sort_unstable_by_key(|piece| (piece.table, piece.ports.start));
        self.tables.iter_mut().for_each(|table| table.runs.clear());
        for Piece { table, ports, slot, fate, .. } in self.pieces {
            if let Some(slot) = slot.filter(|_| !ports.is_empty()) {
                self.tables[table].push(Run { ports, slot, fate });
            }
        }
        self.tables
    }

    /// Adds up the ports of the pieces, each for the slot that `slot_of` names.
    fn count(&self, slot_of: impl Fn(&Piece) -> Option<SlotId>) -> BySlot {
        let mut ports = vec![0; self.slots];
        for piece in &self.pieces {
            if let Some(sum) = slot_of(piece).and_then(|slot| ports.get_mut(usize::from(slot.0))) {
                *sum += piece.len();
            }
        }
        ports
    }

    /// Lets a slot give out ports of closing addresses until it has half of its new share.
    fn open_closing_where_needed(&mut self) {
        let usable = self.count(Piece::user);
        let awaited = self.count(|piece| match piece.fate {
            Fate::PassesTo(slot) => Some(slot),
            Fate::Stays | Fate::Leaves => None,
        });
        for piece in &mut self.pieces {
            let is_needed =
                |slot: SlotId| usable[usize::from(slot.0)] < awaited[usize::from(slot.0)];
            match piece.ground {
                Ground::Closing if piece.slot.is_some_and(is_needed) => piece.fate = Fate::Stays,
                Ground::Closing | Ground::Lost => piece.fate = Fate::Leaves,
                Ground::Usable | Ground::Reserved => {}
            }
        }
    }

    /// Takes drained ports from their slots. `drained` is sorted.
    pub(super) fn release(&mut self, drained: &[Drained]) {
        for piece in &mut self.pieces {
            let start = (self.tables[piece.table].pool, piece.ports.start);
            let at = drained.partition_point(|one| (one.pool, one.ports.end) <= start);
            if drained.get(at).is_some_and(|one| (one.pool, one.ports.start) <= start) {
                piece.slot = if let Fate::PassesTo(slot) = piece.fate { Some(slot) } else { None };
                piece.fate = Fate::Stays;
            }
        }
    }

    /// Lets all ports pass without a wait, in a cluster that has never given one out.
    pub(super) fn pass_at_once(&mut self) {
        for piece in &mut self.pieces {
            if let Fate::PassesTo(slot) = piece.fate {
                (piece.slot, piece.fate) = (Some(slot), Fate::Stays);
            }
        }
    }

    /// Gives the free ports to slots, and lets ports pass to slots that still have too few.
    pub(super) fn share(&mut self) -> Result<Shared, AddressPlanError> {
        // Ports that have not passed yet stay, unless the new shares need them too.
        for piece in &mut self.pieces {
            piece.is_busy =
                matches!(core::mem::replace(&mut piece.fate, Fate::Stays), Fate::PassesTo(_));
        }
        let is_free = |piece: &mut Piece| piece.slot.is_none() && piece.ground == Ground::Usable;
        let free: Vec<Piece> = self.pieces.extract_if(.., is_free).collect();
        let free_ports = free.iter().map(Piece::len).sum();
        let mut shares = Shares::new(self.count(Piece::user), free_ports)?;
        self.deal(free, shares.give_free(free_ports), |piece, slot| piece.slot = Some(slot));

        let passing = shares.level();
        let waiting_slots = passing.taken.iter().filter(|ports| **ports > 0).count();
        let given = self.cut_off(passing.given);
        self.deal(given, passing.taken, |piece, slot| piece.fate = Fate::PassesTo(slot));
        Ok(Shared { waiting_slots, average_ports: shares.average })
    }

    /// Cuts so many ports from the ends of each slot's longest pieces. Returns them in order.
    fn cut_off(&mut self, mut given: BySlot) -> Vec<Piece> {
        let mut cut = Vec::new();
        self.pieces.sort_by_key(|piece| (piece.is_busy, Reverse(piece.len())));
        for piece in &mut self.pieces {
            let Some(left) = piece.user().map(|slot| &mut given[usize::from(slot.0)]) else {
                continue;
            };
            let ports = piece.len().min(*left);
            if ports > 0 {
                *left -= ports;
                cut.push(piece.split_off(piece.ports.end - ports));
            }
        }
        cut.sort_unstable_by_key(|piece| (piece.table, piece.ports.start));
        cut
    }

    /// Divides pieces among the slots in their order, so that each slot gets few addresses.
    fn deal(&mut self, pieces: Vec<Piece>, mut taken: BySlot, give: impl Fn(&mut Piece, SlotId)) {
        let mut slot = 0;
        for mut piece in pieces {
            while piece.len() > 0 {
                slot += taken[slot..].iter().position(|ports| *ports > 0).expect("all are taken");
                let ports = piece.len().min(taken[slot]);
                taken[slot] -= ports;
                let rest = piece.split_off(piece.ports.start + ports);
                give(&mut piece, SlotId(slot as u16));
                self.pieces.push(core::mem::replace(&mut piece, rest));
            }
        }
    }
}
