//! Reads files of rules in Suricata's syntax.
//!
//! A rule loads whole or not at all. Time and memory grow at most with the length of the files.

mod classes;
pub(crate) mod conditions;
mod datasets;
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
mod tuning;
mod values;
mod variables;

pub(crate) use expression::Expression;
pub use problem::{RulesError, Skipped};
pub(crate) use sets::{Set, SetId, number_of};
pub use variables::Variables;

use crate::alert::Action;
use classes::Classes;
use datasets::Datasets;
use expression::Expressions;
use lines::{Line, Lines};
use problem::{Cause, Parsed, Placed, Problem};
use rule::Rule;
use sets::Sets;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use tuning::Tuning;

/// Most rules in all files together, with those that are skipped.
const RULES_MAX: usize = 400_000;
/// Most bytes of all files together.
const TEXT_BYTES_MAX: usize = 128 << 20;
/// Most skipped rules that a rule set describes. It only counts the others.
const SKIPPED_MAX: usize = 10_000;

/// Most lines of `threshold.config` that concern all rules.
const GENERAL_TUNINGS_MAX: usize = 64;

/// The files beside the rules.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct SideFiles<'a> {
    pub datasets: &'a [RuleFile<'a>],
    pub thresholds: &'a [RuleFile<'a>],
    pub classes: &'a [RuleFile<'a>],
}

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
    /// The number of skipped rules that may drop or pass.
    pub(crate) skipped_verdicts: usize,
    dataset_bytes: usize,
}

impl RuleSet {
    /// Reads the files. Of two rules with one `sid`, the higher revision counts, or else the first.
    ///
    /// # Errors
    /// If the files exceed a limit. A wrong or unsupported rule is only [`skipped`](Self::skipped).
    pub fn parse(files: &[RuleFile<'_>], variables: &Variables) -> Result<Self, RulesError> {
        Self::parse_with(files, SideFiles::default(), variables)
    }

    /// Does the same with further files. Their wrong lines count as skipped rules.
    #[doc(hidden)]
    pub fn parse_with(
        files: &[RuleFile<'_>],
        beside: SideFiles<'_>,
        variables: &Variables,
    ) -> Result<Self, RulesError> {
        check_size(&[files, beside.thresholds, beside.classes].concat())?;
        let shared = Shared {
            sets: Sets::new(Some(variables)),
            expressions: Expressions::new(),
            datasets: Datasets::new(beside.datasets),
            classes: Classes::default(),
        };
        let mut reader =
            Reader { shared, set: Self::default(), origins: BTreeMap::new(), general_tunings: 0 };
        reader.read_lines(beside.classes, |reader, line| reader.shared.classes.define(line))?;
        files.iter().flat_map(Lines::new).try_for_each(|line| reader.read(&line?))?;
        reader.read_lines(beside.thresholds, Reader::tune)?;
        let Reader { shared, mut set, .. } = reader;
        set.rules.shrink_to_fit();
        set.dataset_bytes = shared.datasets.memory_bytes();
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
            + self.dataset_bytes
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
    datasets: Datasets<'a>,
    classes: Classes,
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
    general_tunings: usize,
}

impl<'a> Reader<'a> {
    fn read(&mut self, line: &Line<'a>) -> Result<(), RulesError> {
        match draft::parse(&line.text, &mut self.shared) {
            Ok(rule) => self.add(rule, line),
            Err(placed) if placed.problem.cause == Cause::Exhausted => {
                let Skipped { file, line, reason, .. } = line.skipped(placed);
                return Err(RulesError::TooComplex { file, line, reason });
            }
            Err(placed) => {
                // A misspelled action may be `drop`.
                let action = header::action(values::first_word(line.text.trim_start()).0);
                self.set.skipped_verdicts += usize::from(action.ok() != Some(Action::Alert));
                self.set.skip(|| line.skipped(placed));
            }
        }
        Ok(())
    }

    fn read_lines(
        &mut self,
        files: &[RuleFile<'_>],
        read: fn(&mut Self, &str) -> Parsed<()>,
    ) -> Result<(), RulesError> {
        for line in files.iter().flat_map(Lines::new) {
            let line = line?;
            if let Err(problem) = read(self, &line.text) {
                self.set.skipped_verdicts += usize::from(line.text.contains("new_action"));
                self.set.skip(|| line.skipped(Placed { offset: 0, problem }));
            }
        }
        Ok(())
    }

    fn tune(&mut self, line: &str) -> Parsed<()> {
        let tuning = Tuning::parse(line, &mut self.shared.sets)?;
        if let Some(origin) = self.origins.get(&[tuning.gid, tuning.sid]) {
            tuning.apply(&mut self.set.rules[origin.index]);
        } else if tuning.sid == 0 {
            if self.general_tunings == GENERAL_TUNINGS_MAX {
                let what = format!("sig_id 0 in over {GENERAL_TUNINGS_MAX} lines");
                return Err(Problem::unsupported(what));
            }
            self.general_tunings += 1;
            self.set.rules.iter_mut().for_each(|rule| tuning.apply(rule));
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
        // A higher revision replaces a rule on purpose.
        let known = &self.set.rules[kept.index].info;
        let is_lost = rule.info.rev == known.rev && rule.info.action != Action::Alert;
        self.set.skipped_verdicts += usize::from(is_lost);
        if rule.info.rev > known.rev {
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
