//! Runs packets through a chain that has functions of the interface ([`crate::extension`]).
//!
//! Such functions may read any keys, so the flow's own key orders the packets. `walk` runs a pass,
//! and `outputs` handles its transaction and its end. `watch` shows cached packets to functions.

mod outputs;
mod walk;
mod watch;

use crate::counters::Counters;
use crate::extension::counts::PipeCounts;
use crate::extension::pass::{Lasting, Pass};
use crate::extension::program::Program;
use crate::frame::BURST_MAX;
use crate::pipe::{PipeSettings, Stages, SteeredChain};
use crate::state_access::Token;
use nearstate_store::Key;
use std::sync::Arc;

/// Number of places for the keys that transactions of functions are changing.
const WRITERS: usize = 256;

/// Where a packet is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Seat {
    Lane(usize),
    Parked(u32),
}

impl Seat {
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

/// What a pipe needs for the functions of one chain.
#[derive(Debug)]
pub(super) struct Extension {
    chain: SteeredChain,
    program: Arc<Program>,
    memory: Box<[u64]>,
    counts: PipeCounts,
    /// The latest pass of each packet, by [`Seat::index`].
    passes: Box<[Pass]>,
    writers: Box<[Option<Writer>]>,
    notes: watch::Notes,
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
        let chain = chain.steered()?;
        let program = chain.chain().program();
        let counts = counters.functions.keep_only(program.map_or(&[], |it| &it.counters));
        let program = program?.clone();
        Some(Box::new(Self {
            chain: chain.clone(),
            memory: program.new_memory(),
            notes: watch::Notes::new(pipe.shortcuts, &program),
            program,
            counts,
            passes: vec![Pass::default(); BURST_MAX + pipe.parked_max].into(),
            writers: vec![None; WRITERS].into(),
            passed_cached: 0,
        }))
    }

    #[inline]
    pub(super) fn pass(&mut self, seat: Seat) -> &mut Pass {
        &mut self.passes[seat.index()]
    }

    /// Prepares a seat for another packet.
    #[inline]
    pub(super) fn clear(&mut self, seat: Seat) {
        let pass = self.pass(seat);
        pass.begin();
        pass.lasting = Lasting::default();
    }

    /// Lets a packet take its pass from the burst to its parking place.
    pub(super) fn park(&mut self, lane: usize, place: u32) {
        if let Ok([from, to]) = self.passes.get_disjoint_mut([lane, Seat::Parked(place).index()]) {
            to.lasting = from.lasting;
            to.own_commit = from.own_commit;
            to.counts.clone_from(&from.counts);
        }
    }
}
