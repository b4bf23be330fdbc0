//! Runs packets through a chain that has functions of the interface ([`crate::extension`]).
//!
//! Such functions may read any keys, so the flow's own key orders the packets. `walk` runs a pass,
//! and `outputs` handles its transaction and its end. `watch` shows cached packets to functions.
//! `surroundings` and `loads` serve functions that work on bytes. `counts` also serves chains that
//! only count their rules, and run the plain loop.

mod counts;
mod loads;
mod outputs;
mod surroundings;
mod walk;
mod watch;

pub(super) use counts::{ChainCounts, RuleCounts};

use crate::counters::Counters;
use crate::extension::locals::LocalMemory;
use crate::extension::pass::{Lasting, Pass, TalliedKinds};
use crate::frame::BURST_MAX;
use crate::nf::decisions::Decisions;
use crate::pipe::{PipeSettings, SteeredChain};
use crate::state_access::Token;
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_store::Key;
use nearstate_store::large::LargeEdit;
use nearstate_store::splitmix::mix;
use surroundings::Writers;

/// Number of places for the keys that transactions of functions are changing.
const WRITERS: usize = 256;

/// Where a packet is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Position {
    Lane(usize),
    Parked(u32),
}

impl Position {
    const fn index(self) -> usize {
        match self {
            Self::Lane(lane) => lane,
            Self::Parked(place) => BURST_MAX + place as usize,
        }
    }
}

/// A packet at the end of its way through the pipe.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ending<'a> {
    pub(super) position: Position,
    /// Those of the plain loop.
    pub(super) decisions: Decisions,
    /// The flow as it came in.
    pub(super) tuple: &'a FlowTuple,
    /// Whether its frame is rewritten, and leaves.
    pub(super) end: Result<(), DropReason>,
}

/// A packet with a transaction of a function, and the first key of that transaction.
#[derive(Clone, Copy, Debug)]
struct Writer {
    key: Key,
    token: Token,
}

/// What a pipe needs for each packet and flow with functions. All tenants share one of them.
#[derive(Debug, Default)]
pub(super) struct PassBuffers {
    /// The latest pass of each packet, by [`Position::index`].
    passes: Box<[Pass]>,
    writers: Writers,
    notes: Option<Box<watch::Notes>>,
    /// [`Lasting::passed_cached`] of the packet that the fast path has just given up.
    pub(super) passed_cached: u32,
}

impl PassBuffers {
    pub(super) fn new(pipe: &PipeSettings) -> Self {
        let passes = vec![Pass::default(); BURST_MAX + pipe.parked_max].into();
        let notes = Some(watch::Notes::new(pipe.shortcuts));
        Self { passes, writers: Writers::new(), notes, passed_cached: 0 }
    }

    /// Takes the offered buffers if these are empty. Returns whether it has.
    pub(super) fn take_if_missing(&mut self, offered: &mut Self) -> bool {
        let is_missing = self.passes.is_empty();
        if is_missing {
            core::mem::swap(self, offered);
        }
        is_missing
    }

    /// Forgets all notes, for a new chain that keeps its cached flows.
    pub(super) fn renew_notes(&mut self, offered: &mut Self) {
        if !self.take_if_missing(offered) {
            core::mem::swap(&mut self.notes, &mut offered.notes);
        }
    }

    #[inline]
    pub(super) fn pass(&mut self, position: Position) -> &mut Pass {
        &mut self.passes[position.index()]
    }

    /// Prepares the pass at a position for another packet.
    #[inline]
    pub(super) fn clear(&mut self, position: Position) {
        let pass = self.pass(position);
        pass.begin();
        pass.lasting = Lasting::default();
        pass.tallied_kinds = TalliedKinds::default();
    }

    /// Lets a packet take its pass from the burst to its parking place.
    pub(super) fn park(&mut self, lane: usize, place: u32) {
        if let Ok([from, to]) =
            self.passes.get_disjoint_mut([lane, Position::Parked(place).index()])
        {
            to.lasting = from.lasting;
            to.tallied_kinds = from.tallied_kinds;
            to.own_commit = from.own_commit;
            // Most packets have no counts, and a copy calls `memcpy` even then.
            match from.counts.is_empty() {
                true => to.counts.clear(),
                false => to.counts.clone_from(&from.counts),
            }
        }
    }
}

/// What a pipe needs for the functions of one chain.
#[derive(Debug)]
pub(super) struct Extension {
    chain: SteeredChain,
    counts: ChainCounts,
    memory: Box<[u64]>,
    local_memory: Option<Box<LocalMemory>>,
    accounts: watch::Accounts,
}

impl Extension {
    /// Allocates all memory for a chain's functions.
    pub(super) fn new(
        chain: &SteeredChain,
        counts: ChainCounts,
        counters: &Counters,
        pipe: &PipeSettings,
    ) -> Box<Self> {
        let program = &counts.program;
        let local_memory =
            program.new_local_memory(mix(mix(pipe.client) ^ chain.version()) ^ pipe.seed);
        if ["ips", "domains"].iter().any(|name| chain.chain().runs(name)) {
            counters.functions.alerts.open();
        }
        Box::new(Self {
            chain: chain.clone(),
            memory: program.new_memory(),
            local_memory,
            accounts: watch::Accounts::of(program),
            counts,
        })
    }

    /// Goes on with the memory of the same settings. Feeds and verdicts may come every second.
    pub(super) fn inherit(&mut self, old: &mut Self) {
        if self.chain.version() != old.chain.version() {
            return;
        }
        if self.memory.len() == old.memory.len() {
            core::mem::swap(&mut self.memory, &mut old.memory);
        }
        // The same version has the same seed, so its numbers would repeat.
        if let (Some(new), Some(old)) = (&mut self.local_memory, &old.local_memory) {
            new.uniques = old.uniques;
        }
    }

    pub(super) const fn has_local_memory(&self) -> bool {
        self.local_memory.is_some()
    }

    /// Returns the edit of a large value that a function has requested last.
    pub(super) fn edit(&self) -> Option<&LargeEdit> {
        self.local_memory.as_ref().map(|local_memory| &local_memory.edit)
    }
}
