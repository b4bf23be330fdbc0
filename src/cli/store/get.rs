//! `nearstate store get`: shows the entries of one flow on every node that holds them.

use super::entry_json;
use super::source::{StoreLocation, StoreOptions};
use crate::cli::CommandResult;
use crate::cli::flow::named_flow::{NamedFlow, NodeEntry, read_entries};
use clap::Args;
use nearstate_nf_node::nf::entry_words::entry_words;
use nearstate_nf_node::nf::{entry_rules, state_key};
use nearstate_placement::store_api::HeldEntry;
use nearstate_store::Key;
use serde_json::json;
use std::process::ExitCode;

/// The options of `nearstate store get`.
#[derive(Debug, Args)]
#[command(
    after_help = "With one endpoint, the command shows its NAT entries, as an inside and as an \
    external endpoint. With two, it also shows the entries of the firewall and the load balancer. \
    Exit code 1 if no owner holds an entry of the flow (with --directory: if the node holds none). \
    The counters count the packets and bytes that kept the entry alive. A copy gets them from the \
    owner with a delay of up to eight times `seen_within_ms`."
)]
pub(in crate::cli) struct GetArgs {
    #[command(flatten)]
    source: StoreOptions,
    #[command(flatten)]
    flow: NamedFlow,
}

/// Runs the command.
pub(super) fn run(args: &GetArgs) -> CommandResult {
    let keys = args.flow.keys();
    let (found, silent, is_owned) = match args.source.location()? {
        StoreLocation::Running(asked) => {
            let (_, map) = asked.map()?;
            let (found, silent) = read_entries(&asked, &map, &keys);
            let is_owned = found.iter().any(|(_, held)| held.is_current);
            (found, silent, is_owned)
        }
        StoreLocation::Stopped(node) => {
            let held = node.get(&keys)?;
            let found: Vec<NodeEntry> = held.into_iter().map(|held| (node.label(), held)).collect();
            let is_there = !found.is_empty();
            (found, Vec::new(), is_there)
        }
    };
    if args.source.json {
        let entries = found.iter().map(|(node, held)| {
            let mut entry = entry_json(held);
            entry["node"] = node.as_str().into();
            entry
        });
        let entries: Vec<_> = entries.collect();
        println!("{:#}", json!({ "entries": entries, "no_answer": silent }));
    } else {
        print!("{}", as_text(&keys, &found, &silent));
    }
    Ok(if is_owned { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The counters of an entry; empty if the entry has none.
fn counts(held: &HeldEntry) -> String {
    match entry_rules::counted(&held.key, &held.value) {
        Some((packets, bytes)) => format!("; packets {packets}, bytes {bytes}"),
        None => String::new(),
    }
}

fn as_text(keys: &[Key], found: &[NodeEntry], silent: &[String]) -> String {
    let mut text = String::new();
    for key in keys {
        let mut held: Vec<&NodeEntry> = found.iter().filter(|(_, held)| held.key == *key).collect();
        held.sort_by_key(|(_, held)| !held.is_current);
        if held.is_empty() {
            continue;
        }
        text.push_str(&format!("{}\n", state_key::words(key)));
        for (node, held) in held {
            let part = if held.is_current { "owner" } else { "copy" };
            text.push_str(&format!(
                "    {part} at {node}: {}, slot {}, version {}: {}{}\n",
                held.shard,
                held.slot.0,
                held.version.0,
                entry_words(&held.key, Some(&held.value)),
                counts(held)
            ));
        }
    }
    if found.is_empty() {
        text.push_str("no node that answers holds an entry of this flow\n");
    }
    if !silent.is_empty() {
        text.push_str(&format!("no answer from {}\n", silent.join(", ")));
    }
    text
}
