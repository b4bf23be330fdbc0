//! A report with one figure in each row. Some figures are also cases.

use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable};
use std::fmt::Display;

pub(super) struct Sheet {
    table: TextTable,
    cases: Vec<Case>,
}

impl Sheet {
    pub(super) fn new() -> Self {
        let left = Align::Left;
        let right = Align::Right;
        let columns = [("figure", left), ("at", left), ("measured", right), ("target", right)];
        Self { table: TextTable::new(&columns), cases: Vec::new() }
    }

    /// Adds a figure. A missed target does not fail.
    pub(super) fn figure(&mut self, name: &str, at: &str, value: impl Display, target: &str) {
        self.table.row([name, at, &value.to_string(), target].map(str::to_owned).into(), None);
    }

    /// Adds a figure that fails unless it is as wanted.
    pub(super) fn exactly(&mut self, name: &str, at: &str, value: &str, wanted: &str) {
        self.figure(name, at, value, wanted);
        self.case(&format!("{name} at {at}"), (value != wanted).then(|| value.to_owned()));
    }

    /// Adds a count that fails unless it is 0.
    pub(super) fn none(&mut self, name: &str, at: &str, count: u64, of: Option<u64>) {
        let value = of.map_or_else(|| count.to_string(), |all| format!("{count} of {all}"));
        self.figure(name, at, &value, "0");
        self.case(&format!("{name} at {at}"), (count > 0 || of == Some(0)).then_some(value));
    }

    pub(super) fn case(&mut self, name: &str, failure: Option<String>) {
        self.cases.push(Case::new(System::Cluster, name, failure));
    }

    pub(super) fn into_report(self, name: &'static str, json: serde_json::Value) -> LabReport {
        LabReport { name, table: self.table, json, plot: None, cases: Some(self.cases) }
    }
}
