//! What clusters with all functions together have drawn, and how many talks have reached their end.

use crate::traffic::reports::Running;
use core::fmt;
use std::collections::BTreeMap;

/// Numbers of talks by a name: of `default`, and of the other tenant.
#[doc(hidden)]
pub type TalkCounts = BTreeMap<String, [u64; 2]>;

/// The talks that have gone as they should, in one simulation or in many. `Display` gives tables.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
#[non_exhaustive]
pub struct Coverage {
    /// By the functions and their parts that the nodes have reported for the first settings.
    pub functions: TalkCounts,
    /// By the other features of the draw.
    pub features: TalkCounts,
    /// By their way through the chain.
    pub routes: TalkCounts,
    /// By what the hosts say.
    pub conversations: TalkCounts,
    /// Number of changes of the other tenant's file.
    pub tenant_changes: u64,
}

fn add(sums: &mut TalkCounts, name: &str, counts: [u64; 2]) {
    let [own, other] = sums.entry(name.to_owned()).or_default();
    *own += counts[0];
    *other += counts[1];
}

impl Coverage {
    /// Adds the counts of another simulation.
    pub fn add_all(&mut self, other: &Self) {
        let Self { functions, features, routes, conversations, tenant_changes } = self;
        for (sums, (_, part)) in
            [functions, features, routes, conversations].into_iter().zip(other.tables())
        {
            part.iter().for_each(|(name, counts)| add(sums, name, *counts));
        }
        *tenant_changes += other.tenant_changes;
    }

    /// Counts the talks of each tenant for the functions that it runs.
    pub(super) fn with_functions(mut self, running: &Running, tenant_changes: u64) -> Self {
        for (tenant, names) in running.iter().enumerate().filter(|_| !self.routes.is_empty()) {
            let talks = self.routes.values().map(|counts| counts[tenant]).sum();
            for name in names {
                self.functions.entry(name.clone()).or_default()[tenant] = talks;
            }
        }
        Self { tenant_changes, ..self }
    }

    const fn tables(&self) -> [(&'static str, &TalkCounts); 4] {
        [
            ("function", &self.functions),
            ("feature", &self.features),
            ("route", &self.routes),
            ("conversation", &self.conversations),
        ]
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, table) in self.tables().into_iter().filter(|(_, table)| !table.is_empty()) {
            writeln!(f, "{:<36}{:>8}{:>8}", format!("talks by {title}"), "default", "tenant")?;
            for (name, [own, other]) in table {
                writeln!(f, "  {name:<34}{own:>8}{other:>8}")?;
            }
        }
        match self.tenant_changes {
            0 => Ok(()),
            changes => writeln!(f, "{changes} changes of the tenant"),
        }
    }
}
