//! The stages of a chain with functions of the interface, and one pass of a packet through them.
//!
//! Pipes, traces and `Chain::run` run the same code. They differ in their [`Reader`].

use super::call::Call;
use super::function::PacketFunction;
use super::halt::{Cause, Halt};
use super::locals::{LocalMemory, Surroundings};
use super::pass::Pass;
use crate::chain::Function;
use crate::frame::Frame;
use crate::function_counts::{Counter, CounterName};
use crate::nf::{Changes, Packet};
use crate::packet::{self, Transport, Verify};
use crate::tail::TailSize;
use crate::verdict::{DropReason, Verdict};
use core::any::Any;
use core::ops::Range;
use nearstate_placement::{FlowTuple, Steering};
use nearstate_store::large::{LargeEdit, LargeRequest};
use nearstate_store::{Entry, Key, SlotId, Time};
use std::sync::Arc;

/// Most functions of the interface in one chain, with the parts of firewall and balancer.
pub const FUNCTIONS_MAX: usize = 32;

/// A part of a chain.
#[derive(Debug)]
pub(super) enum Stage {
    /// The built-in function with this index.
    BuiltIn(usize),
    /// Stages in the order for packets from inside.
    Row(Vec<Stage>),
    /// The function with this number, and the stage that it wraps.
    Added { number: u8, inner: Option<Box<Stage>> },
}

/// A function in a chain.
#[derive(Debug)]
#[doc(hidden)]
pub struct Added {
    pub name: &'static str,
    pub(crate) function: Box<dyn PacketFunction>,
    /// Its part of a pipe's memory.
    pub(crate) words: Range<usize>,
    /// See [`super::Setup::add_with_tickets`].
    pub(crate) has_tickets: bool,
}

/// The functions of the interface in one chain, and their places among the built-in ones.
#[derive(Debug)]
#[doc(hidden)]
pub struct Program {
    pub(super) root: Stage,
    /// The functions that see later fragments, if there are any.
    pub(super) for_fragments: Option<Stage>,
    pub functions: Vec<Added>,
    pub(crate) counters: Vec<Arc<CounterName>>,
    /// The number of rules that may drop or pass, and that a function could not load.
    pub skipped_verdicts: usize,
}

/// A read of a function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) slot: SlotId,
    pub(crate) key: &'a Key,
    pub(crate) keeps_alive: bool,
    /// Whether a cached decision depends on the entry.
    pub(crate) binds: bool,
}

/// Answers the reads of a pass.
pub(crate) trait Reader {
    /// Reads an entry, and returns whether it exists. `None` if the packet must wait.
    fn read(&mut self, wanted: Wanted<'_>, into: &mut Entry) -> Option<bool>;

    /// Gives a found entry with a tag the steps of its connection that the pipe has deferred.
    fn show_steps(&mut self, _packet: &Packet<'_>, _wanted: Wanted<'_>, _entry: &mut Entry) {}

    /// Tells the owner of an entry that a packet has used it.
    fn renew(&mut self, _slot: SlotId, _key: &Key) {}

    /// Returns the pipe's memory for functions that work on bytes.
    fn local_memory(&mut self) -> Option<&mut LocalMemory> {
        None
    }

    /// Requests bytes of a large value. The packet then waits.
    fn load(&mut self, _request: &LargeRequest) {}

    /// Lets the packet wait for the end of its burst.
    fn gather(&mut self) {}

    /// Tells a trace what the functions do.
    fn observe(&mut self, _sight: Sight) {}
}

/// An event of a traced pass.
#[derive(Clone, Debug)]
pub(crate) enum Sight {
    Begins(&'static str),
    Remark(String),
    Denies { number: usize, text: String },
    Ends { verdict: Verdict, asks: bool, before: FlowTuple, after: FlowTuple },
}

/// The circumstances of a pass.
#[derive(Clone, Copy)]
pub(crate) struct PassInput<'a> {
    pub(crate) built_in: &'a [Function],
    pub(crate) steering: &'a Steering,
    pub(crate) now: Time,
    pub(crate) slot: SlotId,
    pub(crate) tail: TailSize,
    pub(crate) is_fragment: bool,
    pub(crate) is_traced: bool,
    pub(crate) surroundings: &'a dyn Surroundings,
}

/// What a pass writes to.
pub(crate) struct PassOutput<'a> {
    pub(crate) reader: &'a mut dyn Reader,
    pub(crate) changes: &'a mut Changes,
    pub(crate) pass: &'a mut Pass,
    pub(crate) memory: &'a mut [u64],
}

impl Program {
    /// Returns the program of a chain that has only so many built-in functions.
    pub(crate) fn of_built_in(count: usize) -> Self {
        let root = Stage::Row((0..count).map(Stage::BuiltIn).collect());
        Self {
            skipped_verdicts: 0,
            root,
            for_fragments: None,
            functions: Vec::new(),
            counters: Vec::new(),
        }
    }

    /// Returns the memory of all functions for one pipe.
    pub(crate) fn new_memory(&self) -> Box<[u64]> {
        vec![0; self.functions.last().map_or(0, |last| last.words.end)].into()
    }

    /// Returns the local memory of one pipe, if a function needs it. No other pipe has this seed.
    pub(crate) fn new_local_memory(&self, seed: u64) -> Option<Box<LocalMemory>> {
        let locals: Box<[_]> = self.functions.iter().map(|it| it.function.local()).collect();
        let is_used = locals.iter().any(Option::is_some);
        is_used.then(|| Box::new(LocalMemory { locals, edit: LargeEdit::new(), uniques: seed }))
    }

    /// Returns the function of this type, for a task that shares state with it.
    pub(crate) fn find<F: PacketFunction>(&self) -> Option<&F> {
        self.functions.iter().find_map(|added| (&*added.function as &dyn Any).downcast_ref())
    }

    pub(crate) const fn sees_later_fragments(&self) -> bool {
        self.for_fragments.is_some()
    }

    pub(crate) fn name_of(&self, counter: Counter) -> Option<&Arc<CounterName>> {
        self.counters.get(counter.0 as usize)
    }

    /// Runs a packet through all stages. Returns `None` if it waits for a read.
    #[inline(always)]
    pub(crate) fn run<'a>(
        &'a self,
        input: PassInput<'a>,
        packet: Packet<'a>,
        output: PassOutput<'a>,
    ) -> Option<Verdict> {
        output.changes.clear();
        output.pass.begin();
        let is_later = input.is_fragment && packet.parsed.transport == Transport::LaterFragment;
        let stage = self.for_fragments.as_ref().filter(|_| is_later).unwrap_or(&self.root);
        let mut call = Call::new(self, input, packet, output);
        let ended = call.run_stage(stage);
        let PassOutput { changes, pass, .. } = call.finish()?;
        let decision = match ended {
            Ok(()) if changes.is_empty() => Ok(()),
            Err(Halt(Cause::Drop(dropping))) => Err(dropping),
            Err(Halt(Cause::Choose)) => return Some(Verdict::Choose),
            _ if changes.is_empty() => return Some(Verdict::Drop(DropReason::StoreRefused)),
            _ => return Some(Verdict::Commit),
        };
        changes.clear();
        pass.decision = Some(decision);
        Some(decision.map_or_else(|dropping| Verdict::Drop(dropping.class), |()| Verdict::Forward))
    }

    /// Lets the functions make the edits of a pass in its rewritten frame.
    #[inline]
    pub(crate) fn edit(&self, pass: &Pass, frame: &mut Frame) -> Result<(), DropReason> {
        for edit in &pass.edits {
            // The translation or an earlier edit may have moved the headers.
            let parsed = packet::parse_with(frame.as_slice(), Verify::Headers)?;
            self.functions[usize::from(edit.function)].function.edit(&edit.note, frame, &parsed);
        }
        Ok(())
    }
}
