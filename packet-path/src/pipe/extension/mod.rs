//! Runs packets through a chain that has functions of the interface ([`crate::extension`]).
//!
//! Such functions may read any keys, so the flow's own key orders the packets. `walk` runs a pass,
//! and `outputs` handles its transaction and its end. `watch` shows cached packets to functions.
//! `surroundings` and `loads` serve functions that work on bytes.

mod loads;
mod outputs;
mod surroundings;
mod walk;
mod watch;

use crate::counters::Counters;
use crate::extension::locals::LocalMemory;
use crate::extension::pass::{Lasting, Pass, TalliedKinds};
use crate::extension::program::Program;
use crate::frame::BURST_MAX;
use crate::function_counts::{CountTable, PipeCounts};
use crate::pipe::{PipeSettings, Stages, SteeredChain};
use crate::state_access::Token;
use nearstate_store::Key;
use nearstate_store::large::LargeEdit;
use nearstate_store::splitmix::mix;
use std::sync::Arc;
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
}

impl PassBuffers {
    pub(super) fn new(pipe: &PipeSettings) -> Self {
        let passes = vec![Pass::default(); BURST_MAX + pipe.parked_max].into();
        Self { passes, writers: Writers::new(), notes: Some(watch::Notes::new(pipe.shortcuts)) }
    }

    /// Forgets the pass of a parked packet, because its chain has other functions now.
    pub(super) fn forget_functions(&mut self, place: u32) {
        let pass = &mut self.passes[Position::Parked(place).index()];
        pass.begin();
        pass.lasting = Lasting { is_hairpin: pass.lasting.is_hairpin, ..Lasting::default() };
    }
}

/// What a pipe needs for the functions of one chain.
#[derive(Debug)]
pub(super) struct Extension {
    chain: SteeredChain,
    program: Arc<Program>,
    memory: Box<[u64]>,
    counts: PipeCounts,
    pub(super) buffers: PassBuffers,
    local_memory: Option<Box<LocalMemory>>,
    accounts: watch::Accounts,
    /// [`Lasting::passed_cached`] of the packet that the fast path has just given up.
    pub(super) passed_cached: u32,
}

impl Extension {
    /// Allocates all memory for a chain's functions. Returns `None` if it has only built-in ones.
    pub(super) fn new(
        chain: &impl Stages,
        counters: &Counters,
        pipe: &PipeSettings,
    ) -> Option<Box<Self>> {
        let mut extension =
            Self::without_buffers(chain.steered()?, counters, &counters.functions.values, pipe)?;
        extension.buffers = PassBuffers::new(pipe);
        Some(extension)
    }

    /// Does the same for a tenant, which borrows the pass buffers. Its counters are in `table`.
    pub(super) fn without_buffers(
        chain: &SteeredChain,
        counters: &Counters,
        table: &CountTable,
        pipe: &PipeSettings,
    ) -> Option<Box<Self>> {
        let program = chain.chain().program();
        let counts = table.keep_only(program.map_or(&[], |it| &it.counters));
        let program = program?.clone();
        let local_memory =
            program.new_local_memory(mix(mix(pipe.client) ^ chain.version()) ^ pipe.seed);
        if chain.chain().runs("ips") {
            counters.functions.alerts.open();
        }
        Some(Box::new(Self {
            chain: chain.clone(),
            memory: program.new_memory(),
            local_memory,
            accounts: watch::Accounts::of(&program),
            program,
            counts,
            buffers: PassBuffers::default(),
            passed_cached: 0,
        }))
    }

    pub(super) fn take_buffers(&mut self) -> PassBuffers {
        core::mem::take(&mut self.buffers)
    }

    pub(super) fn put_buffers(&mut self, buffers: PassBuffers) {
        self.buffers = buffers;
    }

    pub(super) const fn has_local_memory(&self) -> bool {
        self.local_memory.is_some()
    }

    /// Returns the edit of a large value that a function has requested last.
    pub(super) fn edit(&self) -> Option<&LargeEdit> {
        self.local_memory.as_ref().map(|local_memory| &local_memory.edit)
    }

    #[inline]
    pub(super) fn pass(&mut self, position: Position) -> &mut Pass {
        &mut self.buffers.passes[position.index()]
    }

    /// Takes over which parked packets are hairpins. All else of their passes belongs to the old
    /// functions.
    pub(super) fn inherit(&mut self, old: &Self) {
        for (new, old) in self.buffers.passes.iter_mut().zip(&old.buffers.passes) {
            new.lasting.is_hairpin = old.lasting.is_hairpin;
        }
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
            self.buffers.passes.get_disjoint_mut([lane, Position::Parked(place).index()])
        {
            to.lasting = from.lasting;
            to.tallied_kinds = from.tallied_kinds;
            to.own_commit = from.own_commit;
            to.counts.clone_from(&from.counts);
        }
    }
}
