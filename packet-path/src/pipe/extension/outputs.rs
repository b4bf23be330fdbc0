//! Carries out what the functions of the interface have requested: transactions, counts, log
//! lines, edits and drops.

use super::{Extension, Position, Writer};
use crate::counters::{Counters, raise};
use crate::extension::Refused;
use crate::extension::pass::When;
use crate::frame::Frame;
use crate::function_counts::LogLine;
use crate::pipe::fragments::Work;
use crate::pipe::{End, Output, Pipe, Stages, reason_of};
use crate::state_access::StateAccess;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Outcome, Refusal, Time};

impl Extension {
    /// Adds the counts of a pass, and writes its log lines.
    #[inline]
    fn count(
        &self,
        position: Position,
        when: When,
        side: Side,
        tuple: &FlowTuple,
        counters: &Counters,
    ) {
        let pass = &self.buffers.passes[position.index()];
        let board = &counters.functions;
        for count in pass.due(when) {
            self.counts.add(count.counter, count.amount);
            if count.is_line
                && let Some(name) = self.program.name_of(count.counter)
                && board
                    .log
                    .push(LogLine {
                        counter: name.clone(),
                        tenant: self.chain.tenant(),
                        side,
                        tuple: *tuple,
                    })
                    .is_err()
            {
                raise(&board.lines_lost, 1);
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
        if self.tenants.is_some() && !self.admits_own_changes(now, place) {
            return Some(End::Drop(DropReason::QuotaReached));
        }
        let Self { extension, changes, parking, flow_order, .. } = self;
        let Some(extension) = extension else { unreachable!("a function has requested it") };
        let own = extension.pass(Position::Parked(place)).own_commit;
        let Some(own) = own else { unreachable!("a function has requested it") };
        if let Some(Condition::Absent(key) | Condition::Version(key, _)) =
            changes.conditions.first()
        {
            if extension
                .buffers
                .writers
                .of(key, flow_order, parking)
                .is_some_and(|rival| rival != place)
            {
                parking.answers_mut(place).clear();
                return self.retry_later(now, place);
            }
            extension
                .buffers
                .writers
                .note(Writer { key: *key, token: parking.token_of(place) }, flow_order);
        }
        extension.pass(Position::Parked(place)).is_submitted = true;
        self.submit_in(own.slot, own.has_edit, now, place)
    }

    /// Gives the functions the outcome of a transaction. Returns whether one handles its refusal.
    #[inline(never)]
    pub(in crate::pipe) fn tell_functions(&mut self, place: u32, outcome: Outcome) -> bool {
        let position = Position::Parked(place);
        let Some(extension) = &mut self.extension else { return false };
        let pass = extension.pass(position);
        // New settings have replaced the function that asked, so the packet asks again.
        if !pass.is_submitted && outcome == Outcome::Refused(Refusal::QuotaReached) {
            return self.parking.get_mut(place).arrived.work != Work::PcpRequest;
        }
        // A decided pass belongs to a first fragment, which now changes the record of its datagram.
        if !core::mem::take(&mut pass.is_submitted) || pass.decision.is_some() {
            return false;
        }
        match outcome {
            Outcome::Committed(_) => {
                pass.keep_outcome(Ok(()));
                let arrived = &self.parking.get_mut(place).arrived;
                let side = arrived.frame.side;
                extension.count(
                    position,
                    When::Committed,
                    side,
                    &arrived.parsed.tuple,
                    &self.counters,
                );
                false
            }
            Outcome::Refused(refusal) => {
                reason_of(refusal).is_some_and(|reason| pass.keep_outcome(Err(reason)))
            }
            Outcome::ConditionFailed(_) | Outcome::Elsewhere(_) => false,
        }
    }

    /// Carries out the outputs of a packet's last pass. `end` says whether its frame is rewritten
    /// and leaves. Returns the frame if it still does; otherwise it has been dropped.
    #[inline(never)]
    pub(in crate::pipe) fn conclude(
        &mut self,
        position: Position,
        mut frame: Frame,
        tuple: &FlowTuple,
        end: Result<(), DropReason>,
        out: &mut impl Output,
    ) -> Option<Frame> {
        let Some(extension) = &self.extension else { return Some(frame) };
        let pass = &extension.buffers.passes[position.index()];
        if pass.decision.is_some() {
            let side = if end.is_ok() { frame.side.opposite() } else { frame.side };
            extension.count(position, When::Decided, side, tuple, &self.counters);
        }
        let Err(class) = end.and_then(|()| extension.program.edit(pass, &mut frame)) else {
            return Some(frame);
        };
        let dropping = pass.decision.and_then(Result::err).filter(|it| it.class == class);
        let own = dropping.and_then(|dropping| dropping.own);
        if let Some(counter) = own {
            extension.counts.add(counter, 1 + u64::from(out.tail_of(&frame).segments));
        }
        self.counters.add_drop(class);
        let tells_sender = dropping.is_some_and(|dropping| dropping.tells_sender);
        let reason = own.and_then(|own| extension.program.name_of(own)).map(|name| name.term);
        let refused = Refused { class, reason, tells_sender };
        match tells_sender && pass.lasting.is_hairpin {
            true => self.reject_hairpin(frame, refused, out),
            false => out.refused(frame, refused),
        }
        None
    }
}
