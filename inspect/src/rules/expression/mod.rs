//! Compiles the values of `pcre` to automata, which search in linear time.

mod dialect;

use super::problem::{Parsed, Problem, quoted};
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::ParserBuilder;
use std::collections::BTreeMap;

/// Most bytes of the automaton of one expression.
const AUTOMATON_BYTES_MAX: usize = 256 << 10;
/// Most bytes of all automata. Those that were too large count too, because they took time.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// What a byte of text adds to the total. It stands for the time that the parser takes.
const TEXT_COST_BYTES: usize = 64;
/// Most bytes of the states that a scratch keeps for one expression of ordinary size.
const CACHE_BYTES_MAX: usize = 32 << 10;
/// Most groups and repetitions inside one another.
const NESTING_MAX: u32 = 64;

/// A compiled expression. Its states grow lazily in the cache of a scratch.
#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) automaton: DFA,
}

impl Expression {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.automaton.get_nfa().memory_usage()
    }
}

/// The expressions of all rules. Equal texts share one.
pub(super) struct Expressions {
    compiler: thompson::Compiler,
    compiled: Vec<Expression>,
    by_text: BTreeMap<String, Parsed<u32>>,
    total_bytes: usize,
}

impl Expressions {
    pub(super) fn new() -> Self {
        let mut compiler = thompson::Compiler::new();
        let config = thompson::Config::new().utf8(false).which_captures(WhichCaptures::Implicit);
        compiler.configure(config.nfa_size_limit(Some(AUTOMATON_BYTES_MAX)));
        Self { compiler, compiled: Vec::new(), by_text: BTreeMap::new(), total_bytes: 0 }
    }

    pub(super) fn finish(mut self) -> Vec<Expression> {
        self.compiled.shrink_to_fit();
        self.compiled
    }

    /// Returns the index of the compiled expression.
    pub(super) fn add(&mut self, pattern: &str, flags: &str) -> Parsed<u32> {
        let text = format!("{flags}/{pattern}");
        if let Some(known) = self.by_text.get(&text) {
            return known.clone();
        }
        self.total_bytes += TEXT_COST_BYTES * pattern.len();
        let index = self.compile(pattern, flags).map(|expression| {
            self.total_bytes += expression.memory_bytes();
            self.compiled.push(expression);
            self.compiled.len() as u32 - 1
        });
        if self.total_bytes > TOTAL_BYTES_MAX {
            return Err(Problem::exhausted(format!(
                "the expressions need more than {TOTAL_BYTES_MAX} bytes; remove large ones"
            )));
        }
        self.by_text.insert(text, index.clone());
        index
    }

    fn compile(&mut self, pattern: &str, flags: &str) -> Parsed<Expression> {
        if !flags.chars().all(|flag| "ismxAEGBO".contains(flag)) {
            return Err(Problem::unsupported(format!("one of the flags {}", quoted(flags))));
        }
        let mut pattern = dialect::translate(pattern, flags.contains('E'))?;
        if flags.contains('A') {
            pattern = format!(r"\A(?:{pattern})");
        }
        let mut parser = ParserBuilder::new();
        parser.unicode(false).utf8(false).nest_limit(NESTING_MAX);
        parser.case_insensitive(flags.contains('i')).dot_matches_new_line(flags.contains('s'));
        parser.multi_line(flags.contains('m')).ignore_whitespace(flags.contains('x'));
        let tree = parser.swap_greed(flags.contains('G')).build().parse(&pattern);
        let tree = tree.map_err(|error| refusal(&error))?;
        let too_large = || Problem::unsupported("an expression of this size");
        let Ok(states) = self.compiler.build_from_hir(&tree) else {
            self.total_bytes += AUTOMATON_BYTES_MAX;
            return Err(too_large());
        };
        let config = DFA::config().cache_capacity(CACHE_BYTES_MAX).skip_cache_capacity_check(true);
        let automaton = DFA::builder().configure(config).build_from_nfa(states);
        Ok(Expression { automaton: automaton.map_err(|_| too_large())? })
    }
}

fn refusal(error: &regex_syntax::Error) -> Problem {
    use regex_syntax::ast::ErrorKind::{ClassRangeInvalid, GroupUnclosed, GroupUnopened};
    match error {
        regex_syntax::Error::Parse(error) => match error.kind() {
            kind @ (ClassRangeInvalid | GroupUnclosed | GroupUnopened) => {
                Problem::syntax(format!("the expression is wrong: {kind}"))
            }
            kind => Problem::unsupported(format!("the expression ({kind})")),
        },
        _ => Problem::unsupported("Unicode in an expression"),
    }
}
