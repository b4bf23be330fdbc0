//! The text output of `nearstate status`.

use super::slots::moves_words;
use crate::cli::report_text::way_words;
use nearstate_control::{
    ClusterStatus, GONE_SHOWN_MS, MemberStatus, ReplicaLease, Subject, kernel_path_state,
};
use nearstate_nf_node::kernel_path::OffReason;
use nearstate_placement::messages::api::{ShardStatus, StatusReport};
use nearstate_placement::{Map, MemberState};
use nearstate_store::{NodeId, ShardId};
use nearstate_text::{Align, TextTable, counted, grouped, percent, span, wrapped};
use std::fmt::Write as _;

/// Counters of accesses to flow state, by the place of the entry.
const ACCESSES: [&str; 4] =
    ["access:local", "access:remote_shm", "access:remote_tcp", "access:remote_rdma"];

/// The tables of members and shards, with remarks about faults.
pub(super) fn as_tables(seen: &ClusterStatus, width: usize) -> String {
    let ClusterStatus { map, members, .. } = seen;
    let findings = seen.findings();
    let about = |subject| {
        Vec::from_iter(findings.iter().filter(|it| it.subject == subject).map(ToString::to_string))
    };
    let mut text = String::new();
    let live = members.iter().filter(|member| member.answer.is_some()).count();
    let shards = map.shards.len().saturating_sub(1);
    let present = seen.replicas_present();
    let head = format!(
        "map version {}: {}, {} slots in {}, {} wanted, {present} present",
        map.epoch.0,
        counted(live, "member"),
        map.slots,
        counted(shards, "shard"),
        counted(map.replicas_wanted.into(), "replica")
    );
    let _ = writeln!(text, "{}", wrapped(&head, width).join("\n"));
    if let Some(words) = moves_words(&seen.moves()) {
        let _ = writeln!(text, "{}", wrapped(&words, width).join("\n"));
    }
    for line in about(Subject::OtherCluster).iter().flat_map(|words| wrapped(words, width)) {
        let _ = writeln!(text, "{line}");
    }
    text.push('\n');
    text.push_str(&members_table(members).render(width));
    let remarks = [
        Subject::Majority,
        Subject::Services,
        Subject::Feeds,
        Subject::Policy,
        Subject::Links,
        Subject::Tenants,
        Subject::Voters,
        Subject::Room,
        Subject::Lag,
        Subject::Key,
    ]
    .map(about);
    for line in remarks.iter().flatten().flat_map(|words| wrapped(words, width)) {
        let _ = writeln!(text, "{line}");
    }
    for line in seen.placement_warnings().iter().flat_map(|words| wrapped(words, width)) {
        let _ = writeln!(text, "{line}");
    }
    if members.iter().any(|member| member.answer.is_none()) {
        let kept = format!(
            "Nodes that are gone are listed until a node with the same name joins, or for {}; \
             --all lists all that the cluster remembers.",
            span(GONE_SHOWN_MS)
        );
        let _ = writeln!(text, "{}", wrapped(&kept, width).join("\n"));
    }
    text.push('\n');
    text.push_str(&shards_table(seen).render(width));
    text
}

fn members_table(members: &[MemberStatus]) -> TextTable {
    let mut table = TextTable::new(&[
        ("node", Align::Left),
        ("state", Align::Left),
        ("address", Align::Left),
        ("packets in", Align::Right),
        ("packets out", Align::Right),
        ("commits", Align::Right),
        ("local reads", Align::Right),
    ]);
    for seen in members {
        let mut cells =
            vec![seen.member.label(), state_words(seen), seen.member.address.to_string()];
        let note = match &seen.answer {
            Some(Ok(report)) => {
                let counts = ["packets_in", "packets_out", "commits"];
                cells.extend(counts.map(|name| grouped(counter(report, name))));
                let accesses = ACCESSES.iter().map(|name| counter(report, name)).sum();
                cells.push(percent(counter(report, ACCESSES[0]), accesses));
                let threads = thread_words(report).or_else(|| loss_words(report));
                let domain = seen.domain.as_ref().map(|domain| format!("domain {domain}"));
                let notes = [
                    suspicion_words(report),
                    domain,
                    speaker_words(report),
                    seen.ways().and_then(way_words),
                    detour_words(report),
                    kernel_words(report),
                    drop_words(report),
                    threads,
                ];
                let notes = seen.fault_notes().into_iter().chain(notes.into_iter().flatten());
                notes.reduce(|one, other| format!("{one}; {other}"))
            }
            Some(Err(error)) => Some(error.clone()),
            None => None,
        };
        table.row(cells, note);
    }
    table
}

/// Describes the edge at the node that holds its sessions.
fn speaker_words(report: &StatusReport) -> Option<String> {
    let count = |name, what| counted(counter(report, name) as usize, what);
    (counter(report, "edge_speaker") > 0).then(|| {
        let sessions = count("edge_sessions", "session");
        let labels = count("edge_labels", "label");
        format!("speaker of the edge, with {sessions} and {labels}")
    })
}

/// Counts the stalls after which the packet threads of a node ran again.
fn suspicion_words(report: &StatusReport) -> Option<String> {
    let wrong = counter(report, "wrong_suspicions");
    (wrong > 0).then(|| format!("wrongly suspected of a stall: {}", grouped(wrong)))
}

/// Counts the shards that a node's frames cannot reach by a detour.
fn detour_words(report: &StatusReport) -> Option<String> {
    let shards = counter(report, "detours_blocked");
    (shards > 0).then(|| format!("shards with blocked detours: {shards} (its log says why)"))
}

/// Gives the share of a node's packets that stayed in the kernel, or says why there is none.
fn kernel_words(report: &StatusReport) -> Option<String> {
    let state = kernel_path_state(report)?;
    if state == "on" {
        let kernel = counter(report, "kernel_packets");
        let all = counter(report, "packets_out");
        return (all > 0).then(|| format!("in the kernel: {}", percent(kernel, all)));
    }
    let reason = match OffReason::named(state) {
        Some(OffReason::Port) => return None,
        Some(reason) => reason.meaning().trim_end_matches('.').replacen("The", "the", 1),
        None => state.to_owned(),
    };
    Some(format!("no kernel path ({reason})"))
}

/// Reports the frames that a node lost at its port.
fn loss_words(report: &StatusReport) -> Option<String> {
    let lost = counter(report, "port_losses");
    (lost > 0).then(|| format!("lost at the port: {}", grouped(lost)))
}

/// Lists the packets that each packet thread of a node received, if it has several, and names the
/// threads that lost some or were saturated. A single flow can use only one thread.
fn thread_words(report: &StatusReport) -> Option<String> {
    let count = |thread: usize, name: &str| {
        let name = format!("pipe:{thread}:{name}");
        report.counters.iter().find(|(counter, _)| *counter == name).map(|(_, count)| *count)
    };
    let received: Vec<_> = (0..).map_while(|thread| count(thread, "packets_in")).collect();
    let late = (0..received.len()).filter_map(|thread| match count(thread, "port_losses")? {
        0 => None,
        lost => Some(format!("; thread {thread} was too slow for {}", grouped(lost))),
    });
    let saturated =
        (0..received.len()).filter_map(|thread| match count(thread, "seconds_saturated")? {
            0 => None,
            seconds => Some(format!("; thread {thread} was saturated for {} s", grouped(seconds))),
        });
    let late = late.chain(saturated);
    let words: Vec<_> = received.iter().map(|packets| grouped(*packets)).collect();
    (!words.is_empty())
        .then(|| format!("packets by thread: {}{}", words.join(", "), late.collect::<String>()))
}

/// Number of drop reasons that are listed by name.
const DROPS_NAMED: usize = 4;

/// Lists the packets that a node dropped, by reason, most frequent first.
fn drop_words(report: &StatusReport) -> Option<String> {
    let reason =
        |(name, count): &(String, u64)| Some((*count, name.strip_prefix("drop:")?.to_owned()));
    let mut drops: Vec<_> = report.counters.iter().filter_map(reason).collect();
    drops.retain(|(count, _)| *count > 0);
    drops.sort_by_key(|(count, _)| core::cmp::Reverse(*count));
    let others = drops.len().saturating_sub(DROPS_NAMED);
    let named = drops.iter().take(DROPS_NAMED);
    let mut words: Vec<_> =
        named.map(|(count, name)| format!("{} {name}", grouped(*count))).collect();
    if others > 0 {
        words.push(counted(others, "other reason"));
    }
    (!words.is_empty()).then(|| format!("dropped: {}", words.join(", ")))
}

fn state_words(seen: &MemberStatus) -> String {
    let state = seen.state_name();
    if seen.member.state == MemberState::Alive && matches!(seen.answer, Some(Err(_))) {
        return format!("{state}, silent");
    }
    if seen.is_drained && seen.answer.is_some() {
        return format!("{state}, drained");
    }
    let Some(age) = seen.age.filter(|_| seen.answer.is_none()) else {
        return state.to_string();
    };
    let over = if age.is_exact { "" } else { "over " };
    format!("{state} {over}{} ago", span(age.for_ms))
}

fn counter(report: &StatusReport, name: &str) -> u64 {
    report.counters.iter().find(|(counter, _)| counter == name).map_or(0, |(_, count)| *count)
}

fn shards_table(seen: &ClusterStatus) -> TextTable {
    let map = &seen.map;
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("slots", Align::Right),
        ("owner", Align::Left),
        ("term", Align::Right),
        ("voters", Align::Left),
        ("log entries", Align::Right),
        ("table entries", Align::Right),
    ]);
    for placement in &map.shards {
        let shard = placement.shard;
        let slots = map.slot_to_shard.iter().filter(|&&of| of == shard.0).count();
        let slots = if shard == ShardId::SYSTEM { "system".to_owned() } else { slots.to_string() };
        let mut cells = vec![shard.to_string(), slots];
        let mut note = lease_words(seen, shard);
        match seen.owned(shard) {
            Some((owner, seen)) => {
                let voters = nodes(map, &seen.voters);
                cells.extend([map.label(owner), seen.term.0.to_string(), voters]);
                cells.push(grouped(seen.applied.0));
                cells.push(table_words(seen));
            }
            None => {
                cells.push("none".to_owned());
                note = Some(format!("replicas: {}", nodes(map, &placement.replicas)));
            }
        }
        table.row(cells, note);
    }
    table
}

/// Names the followers that read their replica of a shard, and those that its owner refuses.
fn lease_words(seen: &ClusterStatus, shard: ShardId) -> Option<String> {
    let states = [(ReplicaLease::Held, "held by"), (ReplicaLease::Refused, "refused to")];
    let parts = states.into_iter().filter_map(|(lease, words)| {
        let followers = seen.followers_with(shard, lease);
        (!followers.is_empty()).then(|| format!("{words} {}", nodes(&seen.map, &followers)))
    });
    let parts: Vec<_> = parts.collect();
    (!parts.is_empty()).then(|| format!("replica lease {}", parts.join("; ")))
}

fn table_words(seen: &ShardStatus) -> String {
    if seen.capacity == 0 {
        return "-".to_owned();
    }
    format!("{} of {}", grouped(seen.entries), grouped(seen.capacity))
}

fn nodes(map: &Map, ids: &[NodeId]) -> String {
    ids.iter().map(|id| map.label(*id)).collect::<Vec<_>>().join(", ")
}
