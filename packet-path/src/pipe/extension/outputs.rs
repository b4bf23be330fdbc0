//! Carries out what the functions of the interface have requested: transactions, counts, log
//! lines, edits and drops.

use super::{Ending, Extension, Position, Writer};
use crate::counters::raise;
use crate::extension::Halt;
use crate::extension::pass::{Pass, When};
use crate::frame::Frame;
use crate::function_counts::Board;
use crate::pipe::fragments::Work;
use crate::pipe::{End, Output, Pipe, Stages, reason_of};
use crate::state_access::StateAccess;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Outcome, Refusal, Time};

impl Extension {
    /// Adds the counts of a pass, and writes its log lines. Most passes have none.
    #[inline]
    fn count(&self, pass: &Pass, when: When, side: Side, tuple: &FlowTuple, board: &Board) {
        if !pass.counts.is_empty() || pass.counts_lost > 0 {
            self.count_all(pass, when, side, tuple, board);
        }
    }

    #[inline(never)]
    fn count_all(&self, pass: &Pass, when: When, side: Side, tuple: &FlowTuple, board: &Board) {
        for count in pass.due(when) {
            self.counts.values.add(count.counter, count.amount);
            if count.is_line {
                self.counts.log(count.counter, side, *tuple, board);
            }
        }
        if pass.counts_lost > 0 {
            raise(&board.counts_lost, pass.counts_lost.into());
        }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Sends the transaction of one function. Returns `None` if the packet stays parked.
    ///
    /// Many flows may want to change one shared entry. Only one of them could succeed, so the
    /// others wait here instead of using up their transactions.
    #[inline(never)]
    pub(in crate::pipe) fn commit_own(&mut self, now: Time, place: u32) -> Option<End> {
        if self.tenants.are_marked && !self.admits_own_changes(now, place) {
            return Some(End::Drop(DropReason::QuotaReached));
        }
        let Self { buffers, changes, parking, flow_order, .. } = self;
        let own = buffers.pass(Position::Parked(place)).own_commit;
        let Some(own) = own else { unreachable!("a function has requested it") };
        if let Some(Condition::Absent(key) | Condition::Version(key, _)) =
            changes.conditions.first()
        {
            if buffers.writers.of(key, flow_order, parking).is_some_and(|rival| rival != place) {
                parking.answers_mut(place).clear();
                return self.retry_later(now, place);
            }
            buffers.writers.note(Writer { key: *key, token: parking.token_of(place) }, flow_order);
        }
        buffers.pass(Position::Parked(place)).is_submitted = true;
        self.submit_in(own.slot, own.has_edit, now, place)
    }

    /// Gives the functions the outcome of a transaction. Returns whether one handles its refusal.
    #[inline(never)]
    pub(in crate::pipe) fn tell_functions(&mut self, place: u32, outcome: Outcome) -> bool {
        let arrived = &self.parking.get(place).arrived;
        let Some(extension) = &self.tenants.of(&arrived.frame).extension else { return false };
        let pass = self.buffers.pass(Position::Parked(place));
        // New settings have replaced the function that asked, so the packet asks again.
        if !pass.is_submitted && outcome == Outcome::Refused(Refusal::QuotaReached) {
            return arrived.work != Work::PcpRequest;
        }
        // A decided pass belongs to a first fragment, which now changes the record of its datagram.
        if !core::mem::take(&mut pass.is_submitted) || pass.decision.is_some() {
            return false;
        }
        match outcome {
            Outcome::Committed(_) => {
                pass.keep_outcome(Ok(()));
                let board = &self.counters.functions;
                extension.count(
                    pass,
                    When::Committed,
                    arrived.frame.side,
                    &arrived.parsed.tuple,
                    board,
                );
                false
            }
            Outcome::Refused(refusal) => {
                reason_of(refusal).is_some_and(|reason| pass.keep_outcome(Err(reason)))
            }
            Outcome::ConditionFailed(_) | Outcome::Elsewhere(_) => false,
        }
    }

    /// Carries out the outputs of a packet's last pass. Returns the frame unless it drops it.
    #[inline(never)]
    pub(in crate::pipe) fn conclude(
        &mut self,
        ending: Ending<'_>,
        mut frame: Frame,
        out: &mut impl Output,
    ) -> Option<Frame> {
        let Some(extension) = &self.tenants.of(&frame).extension else {
            return self.conclude_rule(ending, frame, out);
        };
        let Ending { position, tuple, end, .. } = ending;
        let pass = &self.buffers.passes[position.index()];
        if pass.decision.is_some() {
            let side = if end.is_ok() { frame.side.opposite() } else { frame.side };
            extension.count(pass, When::Decided, side, tuple, &self.counters.functions);
        }
        let Err(class) = end.and_then(|()| extension.counts.program.edit(pass, &mut frame)) else {
            return Some(frame);
        };
        let dropping = pass.decision.and_then(Result::err).filter(|it| it.class == class);
        let refused =
            extension.counts.refusal(class, dropping.map(Halt::from), out.tail_of(&frame));
        self.refuse(pass.lasting.is_hairpin, frame, refused, out);
        None
    }
}
