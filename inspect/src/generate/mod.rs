//! Generates large sets of rules for tests and benchmarks.
//!
//! The keywords have the shares that they have in a popular rule set. Each rule describes an
//! excerpt of the samples. Most rules are then spoiled, so they resemble traffic but never match.

mod dice;
mod options;
mod rule;
#[cfg(test)]
mod tests;
mod vocabulary;

use crate::literals::{Literal, Literals};
use dice::Dice;
use rule::{Draft, Fate};
use vocabulary::Vocabulary;

const FIRST_SID: usize = 1_000_001;
/// A rule may match only if the samples have its main pattern at most this often.
const MATCHING_OCCURRENCES_MAX: u32 = 12;
/// A rule may pass the search for literals only if the samples have its pattern at most this often.
const DECOY_OCCURRENCES_MAX: u32 = 200;

/// Returns `count` rules with the action `alert`, one in each line.
///
/// `samples` are payloads of TCP and UDP. About one rule in fifty matches some of them. Without
/// samples the patterns come from a built-in vocabulary, and no rule is meant to match. Equal
/// arguments give equal rules.
#[doc(hidden)]
#[must_use]
pub fn generate_rules(samples: &[&[u8]], count: usize, seed: u64) -> String {
    let vocabulary = Vocabulary::new(samples);
    let mut dice = Dice::new(seed);
    let mut drafts: Vec<_> = (0..count).map(|_| Draft::new(&vocabulary, &mut dice)).collect();
    // The DNS has no dots between labels, so its names count in their written form.
    spoil_frequent(&mut drafts, samples.iter().copied().chain(vocabulary.questions()));
    let lines = drafts.iter().zip(FIRST_SID..).map(|(draft, sid)| draft.line(sid, &mut dice));
    lines.collect()
}

/// Spoils the rules that would cause more alerts or more work than an operator tolerates.
fn spoil_frequent<'a>(drafts: &mut [Draft<'_>], texts: impl Iterator<Item = &'a [u8]>) {
    let mut intact: Vec<_> = drafts.iter_mut().filter(|draft| draft.fate != Fate::Absent).collect();
    let patterns: Vec<_> =
        intact.iter().map(|draft| Literal { bytes: draft.pattern(), is_caseless: true }).collect();
    let literals = Literals::new(&patterns);
    let mut occurrences = vec![0_u32; intact.len()];
    for text in texts {
        literals.find(text, |pattern, _| {
            let count = &mut occurrences[pattern as usize];
            *count = count.saturating_add(1);
        });
    }
    for (draft, count) in intact.iter_mut().zip(occurrences) {
        let is_matching = draft.fate == Fate::Matching;
        let count_max = if is_matching { MATCHING_OCCURRENCES_MAX } else { DECOY_OCCURRENCES_MAX };
        if !(1..=count_max).contains(&count) {
            draft.fate = Fate::Absent;
        }
    }
}
