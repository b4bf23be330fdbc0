//! Lists the counters of this node's functions, and finds their entries for a flow.

use crate::function_counts::CountTable;
use crate::service::messages::live::{CounterFilter, CounterKey, CounterValue, FlowEnds, LIST_MAX};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use nearstate_store::Key;

/// Returns a page of the sums over all pipes, and the first counter after it.
pub(super) fn counts<'a>(
    pipes: impl Iterator<Item = &'a CountTable>,
    filter: &CounterFilter,
    after: Option<&CounterKey>,
    limit: usize,
) -> Vec<CounterValue> {
    let count = limit.min(LIST_MAX) + 1;
    let mut parts = Vec::new();
    for pipe in pipes {
        let all = pipe.snapshot();
        let from = all.partition_point(|(name, _)| after.is_some_and(|it| !it.precedes(name)));
        let wanted = all[from..].iter().filter(|(name, value)| filter.admits(name, *value));
        for (name, value) in wanted.take(count) {
            parts.push(CounterValue { key: CounterKey::of(name), value: *value });
        }
    }
    CounterValue::first_sums(parts, count)
}

/// Returns those keys of a flow that a table of this node has. Functions may use any slot.
pub(super) async fn keys(state: &NodeState, ends: FlowEnds) -> Result<Vec<[u64; 5]>, Refusal> {
    let tables: Vec<_> = state.tables.0.iter().flatten().map(|it| it.reader.clone()).collect();
    let is_held = move |key: &Key| tables.iter().any(|table| table.get(key).is_some());
    let search = move || ends.keys().into_iter().filter(is_held).map(|key| key.0).collect();
    tokio::task::spawn_blocking(search).await.map_err(|_| Refusal::for_now("the node is ending"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extension::Counter;
    use crate::function_counts::CounterName;

    #[test]
    fn the_pages_of_many_counters_have_each_sum_once() {
        let names: Vec<_> =
            (0..10_000).map(|at| CounterName::sample(&format!("r{at:04}"))).collect();
        let pipes = [2, 3].map(|step| {
            let pipe = CountTable::default();
            let counts = pipe.keep_only(&names);
            (0..10_000).step_by(step).for_each(|at| counts.add(Counter(at), 1));
            pipe
        });
        let listed = |function: &str, text: &str, zeros| {
            let filter = CounterFilter { function: function.into(), text: text.into(), zeros };
            let mut all: Vec<CounterValue> = Vec::new();
            loop {
                let page = counts(pipes.iter(), &filter, all.last().map(|it| &it.key), usize::MAX);
                assert!(page.len() <= LIST_MAX + 1);
                if page.is_empty() {
                    return all.iter().map(|counter| counter.value).collect::<Vec<_>>();
                }
                all.extend(page);
            }
        };
        let sums = (0..10_000).map(|at| u64::from(at % 2 == 0) + u64::from(at % 3 == 0));
        assert!(sums.filter(|sum| *sum > 0).eq(listed("", "", false)));
        assert_eq!(listed("firewall", "R000", true), [2, 0, 1, 1, 1, 0, 2, 0, 1, 1]);
        assert!(listed("nat", "", true).is_empty());
    }
}
