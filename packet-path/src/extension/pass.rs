//! What the functions of a chain have noted for one packet.

use super::function::Note;
use super::halt::Dropping;
use super::program::FUNCTIONS_MAX;
use crate::function_counts::Counter;
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use nearstate_store::SlotId;

/// Most counts and log lines of one pass. The node counts further ones as lost.
pub const COUNTS_MAX: usize = 12;
/// Most edits, and most watches, of one pass.
pub const NOTES_MAX: usize = 4;

/// When an output takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    /// If this pass decides the packet.
    Decided,
    /// If the transaction of this pass commits.
    Committed,
}

/// A count or a log line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Count {
    /// The number of the function that wants it.
    pub(crate) function: u8,
    pub(crate) counter: Counter,
    pub(crate) amount: u64,
    pub(crate) is_line: bool,
    pub(crate) when: When,
}

/// A note, and the number of the function that gets it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Noted {
    pub(crate) function: u8,
    pub(crate) note: Note,
}

/// A transaction that one function has requested for itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnCommit {
    pub(crate) slot: SlotId,
    pub(crate) function: u8,
    /// Whether the function handles a refusal.
    pub(crate) wants_outcome: bool,
    /// Whether the edit of the pipe's local memory belongs to it.
    pub(crate) has_edit: bool,
}

/// What a packet keeps over all its passes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lasting {
    pub(crate) memos: [u32; FUNCTIONS_MAX],
    /// The outcome that each function has not taken yet.
    pub(crate) outcomes: [Option<Result<(), DropReason>>; FUNCTIONS_MAX],
    pub(crate) is_hairpin: bool,
    /// Number of loads of large values, and the function that gets the next answer.
    pub(crate) loads: u8,
    pub(crate) loader: Option<u8>,
    /// A bit for each function that has let the packet pass in the flow cache.
    pub(crate) passed_cached: u32,
}

/// Most entries that count one packet.
pub(crate) const TALLIED_MAX: usize = 5;
/// See [`Pass::tallied_kinds`].
pub(crate) type TalliedKinds = [u8; TALLIED_MAX];

const _: () = assert!(FUNCTIONS_MAX <= u32::BITS as usize);

/// The outputs of a packet's latest pass.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pass {
    pub(crate) lasting: Lasting,
    /// The kinds of the entries with counts, in the order of their first reads in all passes. 0 is
    /// a free place. In [`Lasting`], these bytes would make each copy of it a call.
    pub(crate) tallied_kinds: TalliedKinds,
    pub(crate) counts: ArrayVec<Count, COUNTS_MAX>,
    pub(crate) counts_lost: u8,
    pub(crate) edits: ArrayVec<Noted, NOTES_MAX>,
    pub(crate) watches: ArrayVec<Noted, NOTES_MAX>,
    pub(crate) avoids_cache: bool,
    pub(crate) own_commit: Option<OwnCommit>,
    /// The flow's slot, if a function has set it.
    pub(crate) moved_to: Option<SlotId>,
    /// The decision, if the pass has reached one.
    pub(crate) decision: Option<Result<(), Dropping>>,
    /// Whether the store has the transaction of this pass.
    pub(crate) is_submitted: bool,
}

impl Pass {
    /// Forgets the outputs of the previous pass.
    #[inline]
    pub(crate) fn begin(&mut self) {
        self.counts.clear();
        self.counts_lost = 0;
        self.edits.clear();
        self.watches.clear();
        self.avoids_cache = false;
        self.own_commit = None;
        self.moved_to = None;
        self.decision = None;
        self.is_submitted = false;
    }

    /// Returns the counts that take effect. A function's own transaction has only that one's.
    #[inline]
    pub(crate) fn due(&self, when: When) -> impl Iterator<Item = &Count> {
        let only = self.own_commit.filter(|_| when == When::Committed).map(|own| own.function);
        self.counts
            .iter()
            .filter(move |it| it.when == when && only.is_none_or(|only| only == it.function))
    }

    /// Keeps the outcome of the transaction for its function. Returns whether that one wants it.
    pub(crate) fn keep_outcome(&mut self, outcome: Result<(), DropReason>) -> bool {
        let Some(own) = self.own_commit.filter(|own| own.wants_outcome) else { return false };
        self.lasting.outcomes[usize::from(own.function)] = Some(outcome);
        true
    }
}
