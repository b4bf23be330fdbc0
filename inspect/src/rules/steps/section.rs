//! Derives from the steps of one buffer what lets the matcher save work.

use super::Subject;
use crate::rules::problem::{Parsed, Problem};
use crate::rules::rule::{Check, Operand, Section, Step, Usage};

pub(super) fn build(subject: Subject, mut steps: Vec<Step>) -> Parsed<Section> {
    let has_variables = check_variables(&steps)?;
    for index in 0..steps.len() {
        steps[index].retries = depends_on_cursor(&steps[index + 1..]);
    }
    let first_search = steps.iter().position(Step::is_search).unwrap_or(steps.len());
    let is_anchored = steps.iter().enumerate().any(|(index, step)| match &step.check {
        _ if step.is_relative => index <= first_search,
        Check::Content(content) => content.skip.or(content.reach).is_some(),
        _ => true,
    });
    let is_literal = steps.iter().all(|step| match &step.check {
        Check::Content(content) => !(step.is_negated && content.is_at_end),
        _ => false,
    });
    Ok(Section {
        buffer: subject.buffer,
        transforms: subject.transforms.into(),
        is_anchored,
        needs_end: steps.iter().any(needs_end),
        is_literal,
        has_variables,
        steps: steps.into(),
    })
}

fn needs_end(step: &Step) -> bool {
    match &step.check {
        Check::Content(content) => step.is_negated || content.is_at_end,
        Check::Expression(_) | Check::DataAt(_) => step.is_negated,
        Check::Number(..) => false,
        Check::Size(_) | Check::In(_) => true,
    }
}

/// Whether these steps may hold behind a later match, although they fail behind an earlier one.
fn depends_on_cursor(following: &[Step]) -> bool {
    for step in following {
        match &step.check {
            // Such a search has seen all that a later one would see.
            Check::Content(content) if step.is_search() && content.reach.is_none() => return false,
            _ if step.is_relative => return true,
            _ if step.is_search() => return false,
            _ => {}
        }
    }
    false
}

/// Returns whether the steps extract values. They must not use those of another buffer.
fn check_variables(steps: &[Step]) -> Parsed<bool> {
    let mut defined = Vec::new();
    for step in steps {
        let operands = match &step.check {
            Check::Content(content) => [content.skip, content.reach],
            Check::Number(reading, Usage::Test { value, .. }) => {
                [Some(reading.offset), Some(*value)]
            }
            Check::Number(reading, _) => [Some(reading.offset), None],
            Check::DataAt(position) => [Some(*position), None],
            Check::Expression(_) | Check::Size(_) | Check::In(_) => [None; 2],
        };
        let is_foreign =
            |operand| matches!(operand, Some(Operand::Variable(it)) if !defined.contains(&it));
        if operands.into_iter().any(is_foreign) {
            return Err(Problem::unsupported("a variable from another buffer"));
        }
        if let Check::Number(_, Usage::Extract { variable }) = step.check {
            defined.push(variable);
        }
    }
    Ok(!defined.is_empty())
}
