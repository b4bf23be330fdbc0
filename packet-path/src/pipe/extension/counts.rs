//! The counters and log lines of one chain in a pipe.
//!
//! **Invariant:** The plain loop gives rules the counts, log lines and resets that their stage
//! would. Test: `rules_have_the_same_outcomes_with_and_without_other_stages`.

use super::Ending;
use crate::counters::raise;
use crate::extension::{Counter, Halt, Program, Refused};
use crate::frame::Frame;
use crate::function_counts::{Board, CountTable, LogLine, PipeCounts};
use crate::functions::firewall::rule_outcomes::{Outcome, RuleOutcomes};
use crate::pipe::{Output, Pipe, Stages, SteeredChain};
use crate::state_access::StateAccess;
use crate::tail::TailSize;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::TenantId;
use std::sync::Arc;

/// The counters of a chain's functions, with the program that names them.
#[derive(Debug)]
pub(in crate::pipe) struct ChainCounts {
    pub(super) program: Arc<Program>,
    pub(super) values: PipeCounts,
    tenant: TenantId,
}

impl ChainCounts {
    /// Keeps only this chain's counters in the table. Returns `None` if it has no program.
    pub(in crate::pipe) fn new(chain: &SteeredChain, table: &CountTable) -> Option<Self> {
        let program = chain.chain().program();
        let values = table.keep_only(program.map_or(&[], |it| &it.counters));
        Some(Self { program: program?.clone(), values, tenant: chain.tenant() })
    }

    /// Writes a packet to the node's log, under the name of a counter.
    pub(super) fn log(&self, counter: Counter, side: Side, tuple: FlowTuple, board: &Board) {
        let Some(counter) = self.program.name_of(counter).cloned() else { return };
        if board.log.push(LogLine { counter, tenant: self.tenant, side, tuple }).is_err() {
            raise(&board.lines_lost, 1);
        }
    }

    /// Counts a drop under the function's own reason, if `halt` has one.
    pub(super) fn refusal(&self, class: DropReason, halt: Option<Halt>, tail: TailSize) -> Refused {
        let own = halt.and_then(Halt::own_reason);
        if let Some(counter) = own {
            self.values.add(counter, 1 + u64::from(tail.segments));
        }
        let reason = own.and_then(|own| self.program.name_of(own)).map(|name| name.term);
        Refused { class, reason, tells_sender: halt.is_some_and(Halt::tells_sender) }
    }
}

/// The outcomes of the rules of a chain that needs no other function of the interface.
#[derive(Debug)]
pub(in crate::pipe) struct RuleCounts {
    counts: ChainCounts,
    outcomes: RuleOutcomes,
}

impl RuleCounts {
    /// Gives the counters back if the chain has other functions.
    pub(in crate::pipe) fn new(counts: ChainCounts) -> Result<Box<Self>, ChainCounts> {
        let program = &counts.program;
        match program.find::<RuleOutcomes>().filter(|_| program.functions.len() == 1).cloned() {
            Some(outcomes) => Ok(Box::new(Self { counts, outcomes })),
            None => Err(counts),
        }
    }

    #[inline]
    fn count_allowed(&self, outcome: &Outcome, side: Side, tuple: &FlowTuple, board: &Board) {
        self.counts.values.add(outcome.counter, 1);
        if outcome.logs {
            self.counts.log(outcome.counter, side, *tuple, board);
        }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Counts the rule that has allowed a flow, once the store has its entry. Of two nodes that
    /// open one flow, only one commits.
    #[inline(never)]
    pub(in crate::pipe) fn count_opening(&self, place: u32) {
        let arrived = &self.parking.get(place).arrived;
        if let Some(rules) = &self.tenants.of(&arrived.frame).rules
            && let Some(outcome) = arrived.decisions.rule.and_then(|it| rules.outcomes.of(it))
            && arrived.decisions.opens_flow
        {
            let board = &self.counters.functions;
            rules.count_allowed(outcome, arrived.frame.side, &arrived.parsed.tuple, board);
        }
    }

    /// Does [`Pipe::conclude`] for a packet that a rule has decided in the plain loop.
    pub(super) fn conclude_rule(
        &mut self,
        Ending { decisions, tuple, end, .. }: Ending<'_>,
        frame: Frame,
        out: &mut impl Output,
    ) -> Option<Frame> {
        let tenant = self.tenants.of(&frame);
        let rules = tenant.rules.as_ref().filter(|_| !decisions.opens_flow);
        let found = rules.and_then(|it| Some((it, it.outcomes.of(decisions.rule?)?)));
        let Some((rules, outcome)) = found else { return Some(frame) };
        let side = if end.is_ok() { frame.side.opposite() } else { frame.side };
        let board = &self.counters.functions;
        if outcome.denial.is_none() {
            rules.count_allowed(outcome, side, tuple, board);
        }
        if outcome.denial.is_none() || end != Err(DropReason::RuleDenied) {
            return Some(frame);
        }
        if outcome.logs {
            rules.counts.log(outcome.counter, side, *tuple, board);
        }
        let tail = out.tail_of(&frame);
        let refused = rules.counts.refusal(DropReason::RuleDenied, outcome.denial, tail);
        self.refuse(tenant.is_hairpin(side, tuple), frame, refused, out);
        None
    }
}
