//! What a packet remembers over its passes, so that it is read once for each commit.

use super::reader::Ruling;
use crate::extension::Call;

/// How far a packet has got with its flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Unread,
    /// It has requested the commit that its ruling needs.
    Committing,
    /// The store had no room, so it requests that its flow passes unseen.
    GivingUp,
    Decided,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Memo {
    pub(super) step: Step,
    pub(super) ruling: Ruling,
    /// Whether the last commit was that of a fragment's bytes.
    pub(super) stores_fragment: bool,
    pub(super) has_loaded: bool,
    /// Tells the packet from its repeats. It is never 0.
    pub(super) attempt: u32,
}

impl Memo {
    const ATTEMPT_AT: u32 = 7;

    pub(super) fn of(call: &mut Call<'_>) -> Self {
        use Ruling::{Block, BlockAndReject, Drop, Pass, Reject};
        if *call.memo() == 0 {
            *call.memo() = (call.unique() as u32 | 1) << Self::ATTEMPT_AT;
        }
        let word = *call.memo();
        let steps = [Step::Unread, Step::Committing, Step::GivingUp, Step::Decided];
        Self {
            step: steps[word as usize & 3],
            ruling: [Pass, Drop, Reject, Block, BlockAndReject][(word as usize >> 2 & 7).min(4)],
            stores_fragment: word >> 5 & 1 == 1,
            has_loaded: word >> 6 & 1 == 1,
            attempt: word >> Self::ATTEMPT_AT,
        }
    }

    /// Changes the memo of a packet.
    pub(super) fn change(call: &mut Call<'_>, change: impl FnOnce(&mut Self)) {
        let mut memo = Self::of(call);
        change(&mut memo);
        *call.memo() = memo.step as u32
            | (memo.ruling as u32) << 2
            | u32::from(memo.stores_fragment) << 5
            | u32::from(memo.has_loaded) << 6
            | memo.attempt << Self::ATTEMPT_AT;
    }

    pub(super) fn note(call: &mut Call<'_>, step: Step, ruling: Ruling) {
        Self::change(call, |memo| (memo.step, memo.ruling) = (step, ruling));
    }
}
