//! `nearstate reload`: lets running nodes read their configuration and key files again.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::key::keys_text;
use crate::cli::report_text::success_if;
use clap::Args;
use nearstate_control::{NodeReload, ReloadScope};

/// The options of `nearstate reload`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node applies a changed key file (`key-file`), address for metrics (`metrics`) and [router] at
once. Other changed keys need a restart, or belong to the whole cluster (`nearstate config`). The
command and the node's log name them. If a file has an error, the node goes on with its old
settings, and the command shows the error.

SIGHUP has the same effect on a node that no terminal controls, such as a service. Exit code 1 if a
node does not answer or cannot use its files, or if a node has other cluster keys than this
command's key file.")]
pub(in crate::cli) struct ReloadArgs {
    #[command(flatten)]
    query: Query,
    /// Ask all nodes of the cluster, not only each one that --node names
    #[arg(long)]
    all: bool,
}

/// Runs the command.
pub(in crate::cli) async fn run(ReloadArgs { query, all }: &ReloadArgs) -> CommandResult {
    let scope = if *all { ReloadScope::Cluster } else { ReloadScope::Target };
    let summary = query.client()?.reload(scope).await?;
    query.print(&summary, |summary| {
        summary.nodes.iter().flat_map(as_lines).for_each(|line| println!("{line}"));
        if summary.cluster_keys_differ {
            println!("the nodes have different cluster keys: copy the newest key file to all");
        } else if summary.own_keys_differ {
            println!(
                "the nodes have other keys than this command's key file ({}): copy the newest \
                 file to the path in `key-file` of each node, and to this host",
                keys_text(&summary.own_keys)
            );
        } else if summary.own_keys.len() > 1 {
            println!("the old key stays valid until the last step, `nearstate key remove`");
        }
    });
    Ok(success_if(summary.is_complete()))
}

fn as_lines(NodeReload { node, error, changes, .. }: &NodeReload) -> Vec<String> {
    let Some(report) = changes else {
        return error.iter().map(|error| format!("{node}: {error}")).collect();
    };
    if let Some(error) = error {
        return vec![format!("{node} goes on with its old settings: {error}")];
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_control::FileChanges;

    #[test]
    fn the_text_names_what_was_applied_and_what_waits() {
        let mut node = NodeReload::default();
        node.node = "n1 (id 1)".into();
        node.changes = Some(FileChanges::default());
        assert_eq!(as_lines(&node), ["n1 (id 1): nothing to apply"]);
        let changes = node.changes.as_mut().unwrap();
        changes.applied = vec!["key-file".into()];
        changes.needs_restart = vec!["directory".into(), "port.path".into()];
        changes.of_cluster = vec!["chain.firewall.rules".into()];
        changes.disconnected = vec!["n3 (id 3)".into()];
        changes.cluster_keys = vec!["aa".into(), "bb".into()];
        let lines = as_lines(&node);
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
    }
}
