//! Decides which cases of an experiment count as failed, for `nearstate lab run --check`.
//!
//! Other systems run for comparison, and some of them are expected to lose connections. So their
//! cases count only in a run that tests no Nearstate node with flow state.

use super::system_under_test::System;

/// Something that an experiment expects of one system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    system: System,
    /// Name of the case and what went wrong; `None` if it passed.
    failure: Option<String>,
}

impl Case {
    pub(crate) fn new(system: System, name: &str, failure: Option<String>) -> Self {
        Self { system, failure: failure.map(|why| format!("{name}: {why}")) }
    }

    /// A case that passes if none of `all` things has failed.
    pub(crate) fn counted(system: System, name: &str, failed: u64, all: u64, what: &str) -> Self {
        Self::new(system, name, (failed > 0).then(|| format!("{failed} of {all} {what}")))
    }
}

/// Returns the failures that count. A run without any case proves nothing, so it fails too.
pub(crate) fn failures(cases: &[Case]) -> Vec<String> {
    if cases.is_empty() {
        return vec!["no case has run: check --systems, and install the client programs".into()];
    }
    let is_ours = |case: &Case| matches!(case.system, System::Baseline | System::Cluster);
    let tests_ours = cases.iter().any(is_ours);
    let counting = cases.iter().filter(|case| is_ours(case) || !tests_ours);
    counting.filter_map(|case| case.failure.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn downloads(system: System, failed: u64) -> Case {
        Case::counted(system, system.name(), failed, 40, "downloads failed")
    }

    #[test]
    fn other_systems_count_only_in_a_run_without_nearstate() {
        let standby = downloads(System::Standby, 20);
        assert!(failures(&[standby.clone(), downloads(System::Cluster, 0)]).is_empty());
        assert!(failures(&[standby.clone(), downloads(System::Baseline, 0)]).is_empty());
        assert_eq!(
            failures(&[standby.clone(), downloads(System::Cluster, 1)]),
            ["cluster: 1 of 40 downloads failed"]
        );
        assert_eq!(
            failures(&[standby, downloads(System::Pair, 0)]),
            ["standby: 20 of 40 downloads failed"]
        );
    }

    #[test]
    fn a_run_without_a_case_fails() {
        assert_eq!(failures(&[]).len(), 1);
    }
}
