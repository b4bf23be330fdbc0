//! Keeps the figures of the last day in the memory of one server. Pure.

use std::collections::{BTreeMap, VecDeque};

pub(super) const KEPT_MS: u64 = 86_400_000;
/// The largest values of a topic that a sample keeps.
const VALUES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::dashboard) enum Topic {
    Traffic,
    Services,
    Uplinks,
    Tenants,
    Conversations,
}

/// The figures of a topic at one time, by their names. A missing one counts as 0.
pub(super) type Values = BTreeMap<String, f64>;

#[derive(Debug)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    pub(super) values: Values,
}

#[derive(Debug, Default)]
pub(crate) struct History(BTreeMap<Topic, VecDeque<Sample>>);

/// Returns so many of the largest values, the largest first.
pub(super) fn largest<K>(values: BTreeMap<K, f64>, count: usize) -> Vec<(K, f64)> {
    let mut all = Vec::from_iter(values);
    all.sort_by(|a, b| b.1.total_cmp(&a.1));
    all.truncate(count);
    all
}

impl History {
    /// Adds a sample. Forgets the old ones, and those after a clock that has gone back.
    pub(super) fn push(&mut self, topic: Topic, at_ms: u64, values: Values) {
        let samples = self.0.entry(topic).or_default();
        samples.retain(|it| (at_ms.saturating_sub(KEPT_MS)..at_ms).contains(&it.at_ms));
        samples
            .push_back(Sample { at_ms, values: largest(values, VALUES_MAX).into_iter().collect() });
    }

    pub(super) fn since(&self, topic: Topic, from_ms: u64) -> Vec<&Sample> {
        self.0.get(&topic).into_iter().flatten().filter(|it| it.at_ms >= from_ms).collect()
    }
}

/// A count of bytes that only rises, until its source starts anew.
pub(super) struct Count {
    /// The figure to which it adds.
    pub(super) name: String,
    pub(super) source: String,
    pub(super) bytes: u64,
}

/// Turns counts of bytes into bits per second.
#[derive(Default)]
pub(super) struct Rates {
    at_ms: Option<u64>,
    counts: BTreeMap<[String; 2], u64>,
}

impl Rates {
    /// Returns the means since the last call. A source needs two counts, and no fall between them.
    pub(super) fn next(
        &mut self,
        at_ms: u64,
        counts: impl Iterator<Item = Count>,
    ) -> Option<Values> {
        let counts = counts.map(|it| ([it.name, it.source], it.bytes)).collect();
        let before = std::mem::replace(self, Self { at_ms: Some(at_ms), counts });
        let passed_ms = at_ms.checked_sub(before.at_ms?).filter(|it| *it > 0)?;
        let mut values = Values::new();
        for (key, bytes) in &self.counts {
            let rise = before.counts.get(key).map_or(0, |it| bytes.saturating_sub(*it));
            *values.entry(key[0].clone()).or_default() += rise as f64 * 8000.0 / passed_ms as f64;
        }
        Some(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_comes_goes_or_restarts_causes_no_peak() {
        let mut rates = Rates::default();
        let mut next = |at_ms, all: &[(&str, u64)]| {
            let count = |&(source, bytes): &(&str, u64)| Count {
                name: "in".into(),
                source: source.into(),
                bytes,
            };
            rates.next(at_ms, all.iter().map(count)).map(|it| it["in"])
        };
        assert_eq!(next(0, &[("a", 100), ("b", 9000)]), None);
        assert_eq!(next(1000, &[("a", 200)]), Some(800.0));
        assert_eq!(next(3000, &[("a", 300), ("b", 9500)]), Some(400.0));
        assert_eq!(next(4000, &[("a", 5), ("b", 9501)]), Some(8.0));
    }

    #[test]
    fn the_history_keeps_a_day_of_the_largest_values() {
        let mut history = History::default();
        for hour in 0..30 {
            history.push(
                Topic::Tenants,
                hour * 3_600_000,
                (0..500).map(|it| (it.to_string(), it.into())).collect(),
            );
        }
        let all = history.since(Topic::Tenants, 0);
        assert_eq!((all.len(), all[0].values.len(), all[0].values["499"]), (25, VALUES_MAX, 499.0));
    }
}
