//! Searches for expressions, with a bounded number of caches for their lazily built states.

use crate::rules::Expression;
use regex_automata::Input;
use regex_automata::hybrid::dfa::Cache;
use regex_automata::nfa::thompson::pikevm::{self, PikeVM};

/// Most expressions that keep their states in a scratch. Others take the place of one.
const CACHES_MAX: usize = 512;

struct Slot {
    expression: u32,
    cache: Cache,
}

pub(super) struct Searcher {
    slots: Vec<Option<Box<Slot>>>,
    threads: Option<pikevm::Cache>,
}

impl Searcher {
    pub(super) fn new(expression_count: usize) -> Self {
        Self { slots: (0..expression_count.min(CACHES_MAX)).map(|_| None).collect(), threads: None }
    }

    /// Returns the end of the first match, and how many bytes the search has read at most.
    pub(super) fn end(
        &mut self,
        all: &[Expression],
        index: u32,
        input: &Input<'_>,
    ) -> (Option<usize>, usize) {
        let automaton = &all[index as usize].automaton;
        let slot = self.slots[index as usize % CACHES_MAX].get_or_insert_with(|| {
            Box::new(Slot { expression: index, cache: automaton.create_cache() })
        });
        if slot.expression != index {
            slot.expression = index;
            slot.cache.reset(automaton);
        }
        let cache = &mut slot.cache;
        let clears = cache.clear_count();
        let total_bytes = cache.search_total_len();
        // The automaton has no byte at which it quits, and never gives up.
        let found = automaton.try_search_fwd(cache, input).ok().flatten();
        // A cache that is cleared loses its count.
        let read_bytes = if cache.clear_count() == clears {
            cache.search_total_len().saturating_sub(total_bytes)
        } else {
            input.get_span().len()
        };
        (found.map(|found| found.offset()), read_bytes)
    }

    /// Returns the start of the first match. That is slow, and only a second try needs it.
    pub(super) fn start(&mut self, expression: &Expression, input: Input<'_>) -> Option<usize> {
        let machine = PikeVM::new_from_nfa(expression.automaton.get_nfa().clone()).ok()?;
        let threads = self.threads.get_or_insert_with(|| machine.create_cache());
        threads.reset(&machine);
        let mut ends = [None; 2];
        machine.search_slots(threads, &input, &mut ends)?;
        ends[0].map(|start| start.get())
    }
}
