//! Turns the counters of functions into a limited number of series.
//!
//! The choice depends on the labels and not on their values, so no series falls between scrapes.

use crate::counters::Counters;
use crate::function_counts::CounterName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most labels of one counter that get a series of their own.
const LABELS_MAX: usize = 250;
/// The label of the sum of all further ones.
const OTHERS: &str = "(others)";

/// Returns the sums over all pipes.
pub(super) fn of(pipes: &[Arc<Counters>]) -> Vec<(Arc<CounterName>, u64)> {
    let mut sums = BTreeMap::<_, u64>::new();
    for (name, value) in pipes.iter().flat_map(|pipe| pipe.functions.snapshot()) {
        let sum = sums.entry(name).or_default();
        *sum = sum.saturating_add(value);
    }
    let counter = |name: &CounterName| (name.function, name.is_reason, name.term.name);
    let mut series = Vec::new();
    for labels in Vec::from_iter(sums).chunk_by_mut(|(a, _), (b, _)| counter(a) == counter(b)) {
        // Operators give names to the rules that they watch. Other labels have spaces or numbers.
        labels.sort_by_key(|(name, _)| {
            !name.label.starts_with(char::is_alphabetic) || name.label.contains(' ')
        });
        let (own, others) = labels.split_at(labels.len().min(LABELS_MAX));
        series.extend_from_slice(own);
        if let Some((first, _)) = others.first() {
            let name = CounterName { label: OTHERS.to_owned(), ..**first };
            let sum = others.iter().map(|(_, value)| *value).fold(0, u64::saturating_add);
            series.push((Arc::new(name), sum));
        }
    }
    series
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::Counter;

    #[test]
    fn many_labels_share_one_series_and_a_named_rule_keeps_its_own() {
        let labels =
            (1..10_000).map(|port| format!("deny in tcp port {port}")).chain(["web".into()]);
        let names: Vec<_> = labels.map(|label| CounterName::sample(&label)).collect();
        let pipe = Arc::new(Counters::default());
        let counts = pipe.functions.values.keep_only(&names);
        (0..10_000).for_each(|at| counts.add(Counter(at), 1));
        let series = of(&[pipe.clone(), pipe]);
        let told: Vec<_> = series.iter().map(|(name, value)| (&*name.label, *value)).collect();
        assert_eq!((told[0], &told[LABELS_MAX..]), (("web", 2), &[(OTHERS, 19_500)][..]));
    }
}
