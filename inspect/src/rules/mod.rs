//! Reads files of rules in Suricata's syntax.
//!
//! A rule loads whole or not at all. Time and memory grow at most with the length of the files.

mod classes;
mod draft;
mod expression;
mod fields;
mod header;
mod keywords;
mod lines;
mod problem;
pub(crate) mod rule;
mod sets;
mod steps;
mod values;
mod variables;

pub(crate) use expression::Expression;
pub use problem::{RulesError, Skipped};
pub(crate) use sets::{Set, SetId, number_of};
pub use variables::Variables;

use expression::Expressions;
use lines::{Line, Lines};
use problem::Cause;
use rule::Rule;
use sets::Sets;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Most rules in all files together, with those that are skipped.
const RULES_MAX: usize = 400_000;
/// Most bytes of all files together.
const TEXT_BYTES_MAX: usize = 128 << 20;
/// Most skipped rules that a rule set describes. It only counts the others.
const SKIPPED_MAX: usize = 10_000;

/// A file of rules.
#[derive(Clone, Copy, Debug)]
pub struct RuleFile<'a> {
    /// The name for messages.
    pub name: &'a str,
    /// The content.
    pub text: &'a str,
}

/// The rules of some files, and the reasons why others were skipped.
#[derive(Default)]
pub struct RuleSet {
    pub(crate) rules: Vec<Rule>,
    pub(crate) sets: Vec<Set>,
    pub(crate) expressions: Vec<Expression>,
    skipped: Vec<Skipped>,
    skipped_total: usize,
}

impl RuleSet {
    /// Reads the files. Of two rules with one `sid`, the higher revision counts, or else the first.
    ///
    /// # Errors
    /// If the files exceed a limit. A wrong or unsupported rule is only [`skipped`](Self::skipped).
    pub fn parse(files: &[RuleFile<'_>], variables: &Variables) -> Result<Self, RulesError> {
        check_size(files)?;
        let mut reader = Reader {
            shared: Shared { sets: Sets::new(Some(variables)), expressions: Expressions::new() },
            set: Self::default(),
            origins: BTreeMap::new(),
        };
        for file in files {
            for line in Lines::new(file) {
                reader.read(&line?)?;
            }
        }
        let Reader { shared, mut set, .. } = reader;
        set.rules.shrink_to_fit();
        set.sets = shared.sets.finish();
        set.expressions = shared.expressions.finish();
        Ok(set)
    }

    /// Returns the number of loaded rules.
    #[must_use]
    pub fn len(&self) -> usize {
        self.rules.len()
    }

    /// Whether no rule was loaded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Describes the first 10,000 skipped rules.
    #[must_use]
    pub fn skipped(&self) -> &[Skipped] {
        &self.skipped
    }

    /// Returns the number of all skipped rules.
    #[must_use]
    pub fn skipped_total(&self) -> usize {
        self.skipped_total
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.rules.iter().map(Rule::memory_bytes).sum::<usize>()
            + self.sets.iter().map(Set::memory_bytes).sum::<usize>()
            + self.expressions.iter().map(Expression::memory_bytes).sum::<usize>()
    }

    fn skip(&mut self, describe: impl FnOnce() -> Skipped) {
        self.skipped_total += 1;
        if self.skipped.len() < SKIPPED_MAX {
            self.skipped.push(describe());
        }
    }
}

impl core::fmt::Debug for RuleSet {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} rules, {} skipped", self.len(), self.skipped_total)
    }
}

/// Refuses too much text before any rule takes memory.
fn check_size(files: &[RuleFile<'_>]) -> Result<(), RulesError> {
    if files.iter().map(|file| file.text.len()).sum::<usize>() > TEXT_BYTES_MAX {
        return Err(RulesError::TooLarge { bytes_max: TEXT_BYTES_MAX });
    }
    for (index, line) in files.iter().flat_map(Lines::new).enumerate() {
        line?;
        if index == RULES_MAX {
            return Err(RulesError::TooManyRules { rules_max: RULES_MAX });
        }
    }
    Ok(())
}

/// What rules share, and name by its number.
struct Shared<'a> {
    sets: Sets<'a>,
    expressions: Expressions,
}

/// Where a loaded rule is, in the rule set and in its file.
struct Origin<'a> {
    index: usize,
    file: &'a str,
    line: usize,
}

struct Reader<'a> {
    shared: Shared<'a>,
    set: RuleSet,
    /// By `gid` and `sid`.
    origins: BTreeMap<[u32; 2], Origin<'a>>,
}

impl<'a> Reader<'a> {
    fn read(&mut self, line: &Line<'a>) -> Result<(), RulesError> {
        match draft::parse(&line.text, &mut self.shared) {
            Ok(rule) => self.add(rule, line),
            Err(placed) if placed.problem.cause == Cause::Exhausted => {
                let Skipped { file, line, reason, .. } = line.skipped(placed);
                return Err(RulesError::TooComplex { file, line, reason });
            }
            Err(placed) => self.set.skip(|| line.skipped(placed)),
        }
        Ok(())
    }

    fn add(&mut self, rule: Rule, line: &Line<'a>) {
        let sid = rule.info.sid;
        let mut new = Origin { index: self.set.len(), file: line.file, line: line.number };
        let kept = match self.origins.entry([rule.info.gid, sid]) {
            Entry::Vacant(entry) => {
                entry.insert(new);
                return self.set.rules.push(rule);
            }
            Entry::Occupied(entry) => entry.into_mut(),
        };
        if rule.info.rev > self.set.rules[kept.index].info.rev {
            self.set.rules[kept.index] = rule;
            new.index = kept.index;
            core::mem::swap(kept, &mut new);
        }
        self.set.skip(|| Skipped {
            file: new.file.to_owned(),
            line: new.line,
            column: 1,
            sid: Some(sid),
            reason: format!("the rule at {}:{} has the same sid", kept.file, kept.line),
            is_syntax_error: false,
        });
    }
}
