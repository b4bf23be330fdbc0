//! The notes of watched flows ([`crate::extension::Call::watch`]), beside the flow cache.
//!
//! Each line of the cache has one record for each of its watchers. The first records of all lines
//! lie together, then the second ones. So the kernel allocates only as many as flows have watchers.
//! A flow that only pays by one [`Ticket`] has it in its line, and needs no record.
//!
//! **Invariant:** A function gets only notes that it wrote under the same settings. A new chain of
//! `default` brings empty records, so watched flows pass it once. That of another tenant has a new
//! tag. Test: `notes_end_with_their_chain`.

use super::{Extension, PassBuffers};
use crate::extension::pass::Noted;
use crate::extension::ticket::Ticket;
use crate::extension::{CachedPacket, NOTES_MAX, Program};
use crate::frame::{BURST_MAX, Frame};
use crate::pipe::cached_flow::{CacheKey, NewEntry, set_ticket, set_watched};
use crate::pipe::fast_path::Lookup;
use crate::pipe::flow_cache::{self, Sets};
use crate::tail::TailSize;
use arrayvec::ArrayVec;
use core::hint::cold_path;
use core::ops::Range;
use memmap2::MmapMut;
use nearstate_store::host::region::prefetch_bytes;
use nearstate_store::{Tally, Time};

/// A note in four words, and the words named below. It fills a line of the processor's cache.
type Record = [[u8; 8]; 8];
/// The function's number plus 1, or 0 if the record was never written.
const FUNCTION: usize = 4;
/// The index of the flow's next record, or 0.
const NEXT: usize = 5;

/// A watched flow that is not in the cache yet.
#[derive(Debug)]
struct Pending {
    key: CacheKey,
    watches: ArrayVec<Noted, NOTES_MAX>,
}

/// The notes of one pipe.
#[derive(Debug)]
pub(super) struct Notes {
    /// `None` if the kernel has refused the memory. Watched flows then pass the chain.
    records: Option<MmapMut>,
    /// Number of lines in the flow cache.
    lines: usize,
    pending: ArrayVec<Pending, BURST_MAX>,
    is_used: bool,
}

/// The function with tickets. All is 0 if the chain has none.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The function's number, as one bit.
    bit: u32,
    /// Its part of the pipe's memory.
    words: Range<usize>,
}

impl Accounts {
    pub(super) fn of(program: &Program) -> Self {
        let found = (0..).zip(&program.functions).find(|(_, added)| added.has_tickets);
        found.map(|(at, it)| Self { bit: 1 << at, words: it.words.clone() }).unwrap_or_default()
    }
}

impl Notes {
    pub(super) fn new(cached_flows: usize) -> Box<Self> {
        let lines = flow_cache::lines_for(cached_flows);
        let records = flow_cache::memory(NOTES_MAX * lines * size_of::<Record>());
        Box::new(Self { records, lines, pending: ArrayVec::new(), is_used: false })
    }
}

#[inline(always)]
fn records_in(memory: &mut Option<MmapMut>) -> &mut [Record] {
    memory.as_deref_mut().unwrap_or_default().as_chunks_mut().0.as_chunks_mut().0
}

impl PassBuffers {
    /// Stores the notes of the entries that the cache has just stored. Prefetches those of a burst.
    #[inline(never)]
    pub(in crate::pipe) fn prepare_notes(&mut self, lookups: &[Lookup], sets: &Sets<'_>) {
        let Some(Notes { records, lines, pending, is_used: true }) = self.notes.as_deref_mut()
        else {
            return;
        };
        let records = records_in(records);
        for Pending { key, watches } in pending.drain(..) {
            let Some(line) = sets.find(key).filter(|_| !records.is_empty()) else { continue };
            let mut next = 0;
            for (rank, Noted { function, note: [a, b, c, d] }) in
                watches.into_iter().enumerate().rev()
            {
                let at = rank * *lines + line;
                let function = u64::from(function) + 1;
                records[at] = [a, b, c, d, function, next, 0, 0].map(u64::to_ne_bytes);
                next = at as u64;
            }
        }
        for record in lookups.iter().filter_map(|lookup| records.get(lookup.line)) {
            prefetch_bytes(&record[0]);
        }
    }
}

impl Extension {
    /// Keeps the notes of a lane's packet for its new cache entry, and marks that as watched.
    pub(in crate::pipe) fn keep_notes(
        &self,
        buffers: &mut PassBuffers,
        lane: usize,
        entry: &mut NewEntry,
    ) {
        let watches = &buffers.passes[lane].watches;
        if watches.is_empty() {
            return;
        }
        set_watched(&mut entry.line);
        if let [Noted { function, note: [ticket, 0, 0, 0] }] = watches[..]
            && self.accounts.bit == 1 << function
            && set_ticket(&mut entry.line, Ticket(ticket))
        {
            return;
        }
        let Some(notes) = &mut buffers.notes else { return };
        notes.is_used = true;
        // There is room, because each packet of a burst creates at most one entry.
        let _ = notes.pending.try_push(Pending { key: entry.key, watches: watches.clone() });
    }

    /// Does [`Extension::passes_watchers`] for a flow with a ticket in its line.
    #[inline(always)]
    pub(in crate::pipe) fn pays(&mut self, ticket: Ticket, size: Tally, passed: &mut u32) -> bool {
        let Accounts { bit, words } = &self.accounts;
        let has_paid = self.memory.get_mut(words.clone()).is_some_and(|it| ticket.pay(it, size));
        if has_paid {
            *passed = *bit;
        }
        has_paid
    }

    /// Shows a cached packet to its watchers, in their order. Returns whether all let it pass.
    /// `passed` gets a bit for each function that does.
    #[inline(always)]
    pub(in crate::pipe) fn passes_watchers(
        &mut self,
        buffers: &mut PassBuffers,
        now: Time,
        lookup: &Lookup,
        frame: &Frame,
        tail: TailSize,
        passed: &mut u32,
    ) -> bool {
        let Some(notes) = &mut buffers.notes else { return false };
        let records = records_in(&mut notes.records);
        let transport_at = lookup.transport_at();
        let counts = &self.counts.values;
        let mut at = lookup.line;
        while let Some(record) = records.get_mut(at) {
            let number = u64::from_ne_bytes(record[FUNCTION]).wrapping_sub(1) as usize;
            let Some(added) = self.counts.program.functions.get(number) else { break };
            let note = &mut core::array::from_fn(|word| u64::from_ne_bytes(record[word]));
            let memory = &mut self.memory[added.words.clone()];
            let mut packet = CachedPacket { now, frame, transport_at, tail, note, memory, counts };
            let passes = added.function.passes_cached(&mut packet);
            record[..FUNCTION].copy_from_slice(&note.map(u64::to_ne_bytes));
            if !passes {
                break;
            }
            *passed |= 1_u32.wrapping_shl(number as u32);
            at = u64::from_ne_bytes(record[NEXT]) as usize;
            if at == 0 {
                return true;
            }
        }
        cold_path();
        false
    }
}
