//! Checks T1, N2 and N6, which depend on time. An entry expires once, soon after its lifetime. A
//! port has one holder, and rests before it is reused.
//!
//! Records use the common clock, but the nodes' clocks drift. So a span is too short only if it is
//! shorter than the fastest clock allows.

use super::checks::Violation;
use super::history::History;
use super::history::LogPosition;
use super::record::{Action, KeyNumber, Kind, TTL_S};
use super::replay::Replayed;
use nearstate_store::Time;
use nearstate_store::flow::upkeep::SOFT_STATE_MS;
use nearstate_store::limits::PORT_HOLD_DOWN_MS;
use std::collections::{BTreeMap, BTreeSet};

/// The reciprocal of the largest drift of a clock.
const FAST_ONE_OF: u64 = 8;

/// Returns the shortest true duration that the fastest clock measures as `ms`.
const fn at_least_ns(ms: u64) -> u64 {
    (ms - ms / FAST_ONE_OF) * 1_000_000
}

fn violation(property: &'static str, text: String) -> Violation {
    Violation { property, text }
}

/// Time limit for the expiry of an unused entry, in milliseconds: its lifetime and the delay of
/// reports from other nodes, twice because the owner may change.
const OVERDUE_MS: u64 = 2 * (TTL_S as u64 * 1000 + SOFT_STATE_MS);

/// Returns when the first node applied an entry of the log.
fn applied(history: &History, at: LogPosition) -> Time {
    history.log.get(&at).map_or(Time(0), |entry| history.applied(at, entry))
}

/// T1: no entry expires before the end of its lifetime, and entries without a lifetime never do.
/// The replay of the log finds entries that expired twice.
pub(crate) fn expired_in_time(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let mut found = Vec::new();
    // An entry's lifetime begins when its owner adds it to the log, not when a node applies it.
    let written = |at| {
        let received = history.log.get(&at).and_then(|entry| history.received.get(&entry.payload));
        received.and_then(|all| all.iter().map(|(at, _)| *at).min()).unwrap_or_default()
    };
    for (key, spans) in &replayed.spans {
        for (before, after) in spans.iter().zip(&spans[1..]) {
            let Some(by) = after.by else { continue };
            if !matches!(history.ops.get(&by).map(|asked| asked.action), Some(Action::Expire(_))) {
                continue;
            }
            let put = before.holds.and_then(|(op, _)| replayed.decisions.get(&op));
            let Some((put, ended)) = put.zip(replayed.decisions.get(&by)) else { continue };
            let lived = applied(history, ended.at).since_ns(written(put.at));
            if key.kind() != Kind::Mortal || lived < at_least_ns(u64::from(TTL_S) * 1000) {
                let ms = lived / 1_000_000;
                found.push(violation("T1", format!("{key} expired after {ms} ms, by {by}")));
            }
        }
    }
    found
}

/// T1: at the end no entry is left long after its lifetime.
pub(crate) fn all_expired(history: &History, replayed: &Replayed) -> Vec<Violation> {
    let mut found = Vec::new();
    let applied = |at| applied(history, at);
    let end = history.log.keys().map(|at| applied(*at)).max().unwrap_or_default();
    for (key, spans) in &replayed.spans {
        let Some((left, _)) = spans.last().and_then(|span| span.holds) else { continue };
        let written = replayed.decisions.get(&left).map_or(end, |decision| applied(decision.at));
        let is_overdue = end.since_ns(written) > (OVERDUE_MS + OVERDUE_MS / 4) * 1_000_000;
        if is_overdue && key.kind() == Kind::Mortal {
            found.push(violation("T1", format!("{key} of {left} never expired")));
        }
    }
    found
}

/// N2 and N6: an entry never gets a port that another entry holds, or that has not rested.
pub(crate) fn ports_have_one_holder(history: &History, replayed: &Replayed) -> Vec<Violation> {
    /// The state of a port: its holder, or the time of its release.
    enum Port {
        Held(KeyNumber),
        Rests(Time),
    }
    let mut found = Vec::new();
    let mut ports: BTreeMap<u64, Port> = BTreeMap::new();
    let mut held_by: BTreeMap<KeyNumber, u64> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (at, entry) in history.in_order() {
        let now = history.applied(at, entry);
        for op in entry.decided.iter().map(|(op, _)| op).filter(|op| seen.insert(**op)) {
            let Some(asked) = history.ops.get(op).filter(|asked| asked.key.kind() == Kind::Port)
            else {
                continue;
            };
            let decided = replayed.decisions.get(op).filter(|decided| decided.at == at);
            let spans = replayed.spans.get(&asked.key);
            let span = decided.and_then(|decided| spans?.get(decided.span));
            let Some(span) = span.filter(|span| span.by == Some(*op)) else { continue };
            if span.holds.is_none() {
                if let Some(port) = held_by.remove(&asked.key) {
                    ports.insert(port, Port::Rests(now));
                }
                continue;
            }
            // Retries are recorded again, with the port that the key has by then.
            let given = entry.given.iter().find(|(key, _)| *key == asked.key);
            let Some((key, port)) = given else { continue };
            match ports.insert(*port, Port::Held(*key)) {
                Some(Port::Held(other)) => {
                    let text = format!("{key} got port {port:x}, which {other} has");
                    found.push(violation("N2", text));
                }
                Some(Port::Rests(since))
                    if now.since_ns(since) < at_least_ns(PORT_HOLD_DOWN_MS) =>
                {
                    let ms = now.since_ns(since) / 1_000_000;
                    let text = format!("{key} got port {port:x}, which rested for {ms} ms");
                    found.push(violation("N6", text));
                }
                _ => {}
            }
            held_by.insert(*key, *port);
        }
    }
    found
}
