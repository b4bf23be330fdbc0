//! `nearstate reload`: lets running nodes read their configuration and key files again.

use crate::cli::CommandResult;
use crate::cli::key::keys_text;
use crate::cli::node_query::{NodeQuery, live};
use crate::node_request::{AskError, reload_at};
use clap::Args;
use nearstate_placement::Member;
use nearstate_placement::reload::ReloadReport;
use serde_json::json;
use std::net::SocketAddr;
use std::process::ExitCode;

/// The options of `nearstate reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node applies a changed key file (`key-file`) and a changed address for metrics (`metrics`) at
once. Other changed keys need a restart, or belong to the whole cluster (`nearstate config`). The
command and the node's log name them. If a file has an error, the node goes on with its old
settings, and the command shows the error.

SIGHUP has the same effect on a node that no terminal controls, such as a service. Exit code 1 if a
node does not answer or cannot use its files, or if the nodes have different cluster keys.")]
pub(in crate::cli) struct ReloadArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// Ask all nodes of the cluster, not only this one
    #[arg(long)]
    all: bool,
}

/// A node and its answer.
type Reloaded = (String, Result<ReloadReport, AskError>);

/// Runs the command.
pub(in crate::cli) fn run(args: &ReloadArgs) -> CommandResult {
    let (address, map) = args.query.map()?;
    let asked: Vec<(String, SocketAddr)> = if args.all {
        live(&map).into_iter().map(|member| (member.label(), member.address)).collect()
    } else {
        let member = map.members.iter().find(|member| member.address == address);
        vec![(member.map_or_else(|| address.to_string(), Member::label), address)]
    };
    let ask = |(label, address)| (label, reload_at(&args.query.cluster, address));
    let answers: Vec<Reloaded> = asked.into_iter().map(ask).collect();
    let (is_done, differ) = (answers.iter().all(is_applied), keys_differ(&answers));
    if args.query.json {
        let nodes: Vec<_> = answers.iter().map(as_json).collect();
        println!("{:#}", json!({ "nodes": nodes, "cluster_keys_differ": differ }));
    } else {
        answers.iter().flat_map(as_lines).for_each(|line| println!("{line}"));
        if differ {
            println!("the nodes have different cluster keys: copy the newest key file to all");
        }
    }
    Ok(if is_done && !differ { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn is_applied((_, answer): &Reloaded) -> bool {
    answer.as_ref().is_ok_and(|report| report.error.is_none())
}

/// Whether two nodes have different keys, or the same in another order.
fn keys_differ(answers: &[Reloaded]) -> bool {
    let reports = answers.iter().filter(|answer| is_applied(answer));
    let mut keys =
        reports.filter_map(|(_, answer)| answer.as_ref().ok()).map(|it| &it.cluster_keys);
    keys.next().is_some_and(|first| keys.any(|keys| keys != first))
}

fn as_lines((node, answer): &Reloaded) -> Vec<String> {
    let report = match answer {
        Err(error) => return vec![format!("{node}: {error}")],
        Ok(ReloadReport { error: Some(error), .. }) => {
            return vec![format!("{node} goes on with its old settings: {error}")];
        }
        Ok(report) => report,
    };
    let applied = match &*report.applied {
        [] => "nothing to apply".to_owned(),
        keys => format!("applied {}", quoted(keys)),
    };
    let mut lines = vec![format!("{node}: {applied}")];
    if !report.cluster_keys.is_empty() {
        lines.push(format!("  {}", keys_text(&report.cluster_keys)));
    }
    if !report.needs_restart.is_empty() {
        lines.push(format!("  changed, but needs a restart: {}", quoted(&report.needs_restart)));
    }
    if !report.of_cluster.is_empty() {
        let keys = quoted(&report.of_cluster);
        lines.push(format!(
            "  no effect, because all nodes share it: {keys}; `nearstate config` changes [chain]"
        ));
    }
    if !report.disconnected.is_empty() {
        let nodes = report.disconnected.join(", ");
        lines.push(format!(
            "  ends connections that used the removed key: {nodes}; these nodes need the new key"
        ));
    }
    lines
}

fn quoted(keys: &[String]) -> String {
    keys.iter().map(|key| format!("`{key}`")).collect::<Vec<_>>().join(", ")
}

fn as_json((node, answer): &Reloaded) -> serde_json::Value {
    match answer {
        Err(error) => json!({ "node": node, "error": error.to_string() }),
        Ok(report) => json!({
            "node": node,
            "error": report.error,
            "applied": report.applied,
            "needs_restart": report.needs_restart,
            "of_cluster": report.of_cluster,
            "cluster_keys": report.cluster_keys,
            "disconnected": report.disconnected,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(keys: &[&str]) -> ReloadReport {
        let cluster_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        ReloadReport { cluster_keys, ..ReloadReport::default() }
    }

    #[test]
    fn different_keys_are_noticed_among_the_nodes_that_answer() {
        let nodes = |all: &[&[&str]]| -> Vec<Reloaded> {
            let broken = ReloadReport { error: Some("line 3".into()), ..report(&["x"]) };
            let silent = AskError::UnknownPeer(String::new());
            let answers = all.iter().map(|keys| Ok(report(keys)));
            let answers = answers.chain([Ok(broken), Err(silent)]);
            answers.map(|answer| ("n1".to_owned(), answer)).collect()
        };
        assert!(!keys_differ(&nodes(&[])) && !keys_differ(&nodes(&[&["a", "b"], &["a", "b"]])));
        assert!(keys_differ(&nodes(&[&["a", "b"], &["b", "a"]])));
        assert!(keys_differ(&nodes(&[&["a"], &["a"], &["a", "b"]])));
    }

    #[test]
    fn the_text_names_what_was_applied_and_what_waits() {
        let full = ReloadReport {
            applied: vec!["key-file".into()],
            needs_restart: vec!["directory".into(), "port.path".into()],
            of_cluster: vec!["chain.firewall.rules".into()],
            disconnected: vec!["n3 (id 3)".into()],
            ..report(&["aa", "bb"])
        };
        let lines = as_lines(&("n1 (id 1)".into(), Ok(full)));
        for (line, words) in lines.iter().zip([
            "n1 (id 1): applied `key-file`",
            "  key aa opens connections, key bb is accepted too",
            "  changed, but needs a restart: `directory`, `port.path`",
            "  no effect, because all nodes share it: `chain.firewall.rules`;",
            "  ends connections that used the removed key: n3 (id 3);",
        ]) {
            assert!(line.starts_with(words), "{line}");
        }
        assert_eq!(lines.len(), 5);
        assert_eq!(as_lines(&("n1".into(), Ok(report(&[])))), ["n1: nothing to apply"]);
    }
}
