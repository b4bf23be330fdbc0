//! What an operator does to the running cluster. Only the take-over may cost a request.
//!
//! Some changes only send the settings of the next [`Variant`](settings::Variant), in which the
//! features look up how often a change has run.

use super::features::{self, BLOCKED_HOST, GUESTS, LISTED_HOST};
use super::runner::Runner;
use super::schedule::Target;
use super::settings;
use super::sites::TENANT;
use super::sockets::Path;
use super::take_over::{self, go_back_and_take_over};
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use serde_json::Value;
use std::io::{ErrorKind, Read};
use std::time::Duration;

/// The time for which a node stays drained.
const DRAINED: Duration = Duration::from_secs(4);
/// `decisions add` returns before all nodes follow the decision. The manual names no delay.
const DECISION_DELAY: Duration = Duration::from_secs(2);

/// The connection that the change `end` opens.
const ENDED: Path = Path {
    from: Host::Clients,
    source: "10.1.0.9",
    to: Host::Servers,
    destination: "192.0.2.10:7002",
};
/// The connection through the forward that the change `forward` has moved.
const FORWARDED: Path = Path {
    from: Host::Servers,
    source: "192.0.2.10",
    to: Host::Clients,
    destination: "203.0.113.18:7004",
};
const TO_TENANT: Path = Path { to: TENANT.host, destination: "203.0.113.24:7004", ..FORWARDED };
/// The longest wait for a handshake, and for each reset.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Change {
    pub(super) name: &'static str,
    pub(super) waits_for: WaitsFor,
    /// Gets the runner with the variant after the change.
    pub(super) run: Action,
}

/// What the commands of a change wait for. That decides which faults the change may meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitsFor {
    /// Only the store.
    Store,
    /// Each running node, which saves the cluster's new settings before it uses them.
    SavedSettings,
    /// Failed nodes too.
    AllNodes,
}

/// Does something to the lab, and returns its line of the timeline.
pub(super) type Action = fn(&mut Runner<'_>, Target) -> Result<String, LabError>;

pub(super) const CHANGES: &[Change] = &[
    Change { name: "rule", waits_for: WaitsFor::SavedSettings, run: change_rule },
    Change { name: "set", waits_for: WaitsFor::SavedSettings, run: change_set },
    Change { name: "forward", waits_for: WaitsFor::SavedSettings, run: change_forward },
    Change { name: "backends", waits_for: WaitsFor::SavedSettings, run: apply_settings },
    Change { name: "addresses", waits_for: WaitsFor::AllNodes, run: apply_settings },
    Change { name: "tenants", waits_for: WaitsFor::Store, run: change_tenants },
    Change { name: "block", waits_for: WaitsFor::Store, run: change_block },
    Change { name: "feeds", waits_for: WaitsFor::AllNodes, run: features::feeds::change },
    Change { name: "drain", waits_for: WaitsFor::AllNodes, run: drain },
    Change { name: "rebalance", waits_for: WaitsFor::AllNodes, run: rebalance },
    Change { name: "reload", waits_for: WaitsFor::AllNodes, run: reload },
    Change { name: "backup", waits_for: WaitsFor::Store, run: back_up },
    Change { name: "end", waits_for: WaitsFor::AllNodes, run: end_connection },
    Change { name: take_over::NAME, waits_for: WaitsFor::AllNodes, run: go_back_and_take_over },
];

fn apply_settings(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    runner.operator.apply("config", &settings::chain(&runner.variant))?;
    Ok("the new settings are in force".to_owned())
}

fn change_rule(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let action = settings::action(runner.variant.denies_by("rule"));
    let words = format!("rule change changing {action} out udp port 7102");
    runner.operator.run(&words).map(|_| words)
}

fn change_set(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let verb = if runner.variant.denies_by("set") { "add" } else { "remove" };
    let words = format!("sets {verb} listed {LISTED_HOST}");
    runner.operator.run(&words).map(|_| words)
}

/// Adds a forward with its rule, moves it, calls it, and removes it. A tenant does the same.
fn change_forward(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    for (path, host, tenant) in
        [(FORWARDED, "10.1.0.15", ""), (TO_TENANT, "10.1.0.2", "--tenant branch")]
    {
        let run = |words: String| runner.operator.run(&format!("forward {words} {tenant}"));
        let _listener = path.listen(runner.lab)?;
        run(format!("add passing external={}:7005 inside={host}:7004", path.destination().ip()))?;
        run(format!("change passing external={}", path.destination))?;
        path.connect(runner.lab, 0, TIMEOUT)?;
        run("remove passing".to_owned())?;
    }
    Ok("a forward was added, moved, called and removed, also for a tenant".to_owned())
}

fn change_tenants(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    runner.operator.apply("tenant", &features::tenant(&runner.variant))?;
    runner.operator.run("rule add no-mail deny out tcp port 25 --tenant shop")?;
    runner.operator.run("rule remove no-mail --tenant shop")?;
    if runner.variant.count("tenants").is_multiple_of(2) {
        runner.operator.run("tenant remove guests")?;
        return Ok("changed one tenant, and removed another".to_owned());
    }
    runner.operator.apply("tenant", GUESTS)?;
    Ok("changed one tenant, and added another".to_owned())
}

fn change_block(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    send_block(runner)
}

/// Adds or removes the decision of the feedback. It outlasts each jump of a clock.
pub(super) fn send_block(runner: &mut Runner<'_>) -> Result<String, LabError> {
    let words = match runner.variant.denies_by("block") {
        true => format!("decisions add {BLOCKED_HOST} --block --expires 30d"),
        false => format!("decisions remove {BLOCKED_HOST}"),
    };
    runner.operator.run(&words)?;
    runner.watch_for(DECISION_DELAY).map(|()| words)
}

fn drain(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.operator.run(&format!("drain n{node} --withdraw"))?;
    runner.watch_for(DRAINED)?;
    runner.operator.run(&format!("undrain n{node}"))?;
    Ok(format!("n{node} was drained, and takes work again"))
}

/// Moves slots first, because a rebalance finds little to do under this light load.
fn rebalance(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    // A rebalance by load may leave a shard with two slots, so the largest one gives some.
    let slots = runner.operator.run("slots --json")?;
    let slots: Value = serde_json::from_str(&slots).unwrap_or_default();
    let shards = slots["shards"].as_array().into_iter().flatten();
    let largest = shards.max_by_key(|it| it["count"].as_u64()).and_then(|it| it["shard"].as_u64());
    let from = largest.ok_or_else(|| LabError::Failed(format!("no shard has slots: {slots}")))?;
    let to = from % runner.nodes.len() as u64 + 1;
    runner.operator.run(&format!("slots move --from {from} --to {to} --count 4"))?;
    runner.operator.run("rebalance")?;
    Ok(format!("moved slots from shard {from} to shard {to}, and rebalanced"))
}

fn reload(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    runner.nodes.iter().try_for_each(|node| node.configure(&runner.variant))?;
    runner.operator.run("reload --all")?;
    Ok("all nodes have read another route".to_owned())
}

/// Takes a backup, and lets the program check the whole file.
fn back_up(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let file = runner.lab.directory().join("nodes/soak.backup");
    // An earlier backup must not pass for this one.
    let _ = std::fs::remove_file(&file);
    runner.operator.run(&format!("backup {}", file.display()))?;
    let shown = runner.operator.run(&format!("backup {} --show --json", file.display()))?;
    let shown: Value = serde_json::from_str(&shown).unwrap_or_default();
    let shards = shown["shards"].as_array().into_iter().flatten();
    match shards.filter_map(|shard| shard["entries"].as_u64()).sum::<u64>() {
        0 => Err(LabError::Failed(format!("the backup has no entries: {shown}"))),
        entries => Ok(format!("the file is readable, and has {entries} entries")),
    }
}

/// Ends an idle connection, and waits for the resets of both ends.
fn end_connection(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let listener = ENDED.listen(runner.lab)?;
    let client = ENDED.connect(runner.lab, 0, TIMEOUT)?;
    let accepted = listener.set_nonblocking(false).and_then(|()| listener.accept());
    let (server, _) = accepted.map_err(LabError::socket)?;
    let source = client.local_addr().map_err(LabError::socket)?;
    runner.operator.run(&format!("end tcp {source} {}", ENDED.destination))?;
    for (name, mut end) in [("client", client), ("server", server)] {
        let read = end.set_read_timeout(Some(TIMEOUT)).and_then(|()| end.read(&mut [0]));
        if !read.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset) {
            return Err(LabError::Failed(format!("the {name} of {source} got no reset: {read:?}")));
        }
    }
    Ok(format!("both ends of the connection of {source} got a reset"))
}
