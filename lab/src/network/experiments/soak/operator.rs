//! Runs the commands that an operator would use, and asks the cluster for its health.

use super::settings::address_of;
use super::sites::Network;
use crate::network::address_plan::Host;
use crate::network::cluster::KEY_FILE;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use nearstate_control::DEFAULT_CLUSTER;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// A command that takes longer hangs.
const TIMEOUT: &str = "120s";
/// The lists in the status that are empty in a healthy cluster.
const FAULT_LISTS: [&str; 3] =
    ["shards_without_majority", "shards_short_of_replicas", "replicas_behind"];

pub(super) struct Operator<'a> {
    pub(super) lab: &'a Lab,
    pub(super) network: &'a Network<'a>,
    pub(super) program: &'a Path,
}

impl Operator<'_> {
    /// Runs a command with the nodes in the routes, and returns its output.
    pub(super) fn run(&self, words: &str) -> Result<String, LabError> {
        self.run_at(Host::Control, words)
    }

    pub(super) fn run_at(&self, host: Host, words: &str) -> Result<String, LabError> {
        match expect(&mut self.command(host, words)) {
            Ok(output) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Err(LabError::Command { said, .. }) => {
                Err(LabError::Command { command: format!("nearstate {words}"), said })
            }
            Err(other) => Err(other),
        }
    }

    fn command(&self, host: Host, words: &str) -> Command {
        let nodes: Vec<_> = self.network.routed().into_iter().map(address_of).collect();
        let mut command = self.lab.command(host, "timeout");
        command.args(["--verbose", TIMEOUT]).arg(self.program).args(words.split_whitespace());
        command.env("NEARSTATE_NODE", nodes.join(",")).env("NEARSTATE_CLUSTER", DEFAULT_CLUSTER);
        command.env("NEARSTATE_KEY_FILE", self.lab.directory().join(KEY_FILE));
        command
    }

    /// Runs `config apply` or `tenant apply` with a text.
    pub(super) fn apply(&self, what: &str, text: &str) -> Result<(), LabError> {
        let file = self.lab.write(&format!("nodes/{what}.toml"), text)?;
        self.run(&format!("{what} apply {}", file.display())).map(drop)
    }

    /// Returns what keeps the cluster from being healthy now.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut ask = |words| match self.run(words) {
            Ok(text) => serde_json::from_str(&text).unwrap_or_default(),
            Err(error) => {
                problems.push(error.to_string());
                Value::Null
            }
        };
        let status = ask("status --json");
        let backends = ask("backends --json");
        if problems.is_empty() { problems_in(&status, &backends) } else { problems }
    }
}

/// Reads the answers of `status` and `backends`. A missing key is a problem too.
fn problems_in(status: &Value, backends: &Value) -> Vec<String> {
    let lists = FAULT_LISTS.into_iter().filter(|key| status[key] != Value::Array(Vec::new()));
    let mut problems: Vec<_> = lists.map(|key| format!("{key} is {}", status[key])).collect();
    let Some(services) = backends["services"].as_array() else {
        return vec!["the cluster lists no services".to_owned()];
    };
    let all = services.iter().filter_map(|service| service["backends"].as_array()).flatten();
    let sick = all.filter(|backend| backend["health"] != "up" && backend["health"] != "unchecked");
    problems.extend(sick.map(|it| format!("the backend {} is {}", it["endpoint"], it["health"])));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_fault_list_a_sick_backend_and_a_missing_answer_are_problems() {
        let mut status: Value = FAULT_LISTS.into_iter().map(|key| (key, json!([]))).collect();
        let backends = |health| json!({ "services": [{ "backends": [{ "health": health }] }] });
        assert!(problems_in(&status, &backends("up")).is_empty());
        assert_eq!(problems_in(&status, &backends("unknown")).len(), 1);
        assert_eq!(problems_in(&status, &Value::Null).len(), 1);
        assert_eq!(problems_in(&Value::Null, &backends("up")).len(), FAULT_LISTS.len());
        status["replicas_behind"] = json!([2]);
        assert_eq!(problems_in(&status, &backends("up")), ["replicas_behind is [2]"]);
    }
}
