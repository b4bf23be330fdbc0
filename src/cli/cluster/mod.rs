//! Commands about a running cluster as a whole: its status, settings, size and members.

pub(super) mod backends;
pub(super) mod capacity;
pub(super) mod config;
pub(super) mod decisions;
pub(super) mod domains;
pub(super) mod drain;
pub(super) mod edge;
pub(super) mod forget;
pub(super) mod items;
pub(super) mod judge;
pub(super) mod rebalance;
pub(super) mod reload;
pub(super) mod replicas;
pub(super) mod routing;
pub(super) mod rules;
pub(super) mod sets;
pub(super) mod shards;
pub(super) mod slots;
pub(super) mod status;
mod status_table;
pub(super) mod tenant;
pub(super) mod upgrade;
pub(super) mod usage;

use super::target::{TargetError, TargetOptions};
use super::to_json;
use clap::Args;
use nearstate_control::ClusterClient;
use serde::Serialize;

/// The options of a command that asks a cluster and prints a report.
#[derive(Debug, Args)]
struct Query {
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetOptions,
}

impl Query {
    fn client(&self) -> Result<ClusterClient, TargetError> {
        self.target.client()
    }

    /// Prints a report as indented JSON, or lets `as_text` print it.
    fn print<R: Serialize>(&self, report: &R, as_text: impl FnOnce(&R)) {
        if self.json { println!("{:#}", to_json(report)) } else { as_text(report) }
    }

    /// Prints a short report in one line, as JSON or as this text.
    fn print_line(&self, report: &impl Serialize, text: &str) {
        if self.json { println!("{}", to_json(report)) } else { println!("{text}") }
    }

    /// Prints a line about the progress, unless the output is JSON.
    fn print_progress(&self, text: &str) {
        if !self.json {
            println!("{text}");
        }
    }
}
