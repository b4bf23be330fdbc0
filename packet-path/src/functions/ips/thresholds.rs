//! Counts the matches of rules with a threshold, for the whole cluster.
//!
//! An entry lives for the threshold's period from its first match. It has the count, and the
//! tickets of the last matches with their results. So a packet that comes again counts once.

use crate::extension::{Call, Halt, State};
use nearstate_inspect::{Alert, Threshold, ThresholdKind, Track};
use nearstate_store::table::lifetimes::TTL_MAX_S;
use nearstate_store::{Address, Condition, Endpoint, Entry, Fill, Key, Value, Write};

/// The words behind the count.
const TICKETS: u64 = 7;

pub(super) const THRESHOLD: State = State::new(
    89,
    "threshold",
    "The recent matches of a rule with a threshold, for one host or flow.",
)
.lifetime("the threshold's seconds, from the first match")
.named_by(subject)
.described_by(describe);

/// Whether the match with this number in its period takes effect.
const fn fires(threshold: &Threshold, number: u64) -> bool {
    let count = threshold.count as u64;
    match threshold.kind {
        ThresholdKind::Limit => number <= count,
        ThresholdKind::Both => number == count,
        ThresholdKind::DetectionFilter => number > count,
        _ => number.is_multiple_of(count),
    }
}

/// Counts a match, and returns whether it takes effect.
pub(super) fn count(call: &mut Call<'_>, alert: &Alert, ticket: u64) -> Result<bool, Halt> {
    let Some(threshold) = &alert.rule.threshold else { return Ok(true) };
    if let Some(Err(_)) = call.take_outcome() {
        // One alert too many is better than a lost one.
        return Ok(true);
    }
    let key = key_of(call, alert, threshold.track);
    let slot = call.slot_of(&key);
    let found = call.peek(slot, &key)?;
    let [count, tickets @ ..] = found.unwrap_or(Entry::BLANK).value.0;
    if let Some(known) = tickets.iter().find(|known| **known | 1 == ticket | 1) {
        return Ok(known & 1 == 1);
    }
    let result = fires(threshold, count + 1);
    // Further matches of this period all have the same result, so they need no commit.
    if count >= threshold.count.into() && threshold.kind != ThresholdKind::Threshold {
        return Ok(result);
    }
    let (word, ticket) = (count % TICKETS, ticket & !1 | u64::from(result));
    Err(call.try_commit(slot, |changes| match found {
        None => {
            let value = Value([1, ticket, 0, 0, 0, 0, 0, 0]);
            let ttl_s = threshold.seconds.clamp(1, TTL_MAX_S);
            changes.conditions.push(Condition::Absent(key));
            changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s });
        }
        // Unlike a put, additions keep the lifetime.
        Some(entry) => {
            let amount = ticket.wrapping_sub(tickets[word as usize]) as i64;
            changes.conditions.push(Condition::Version(key, entry.version));
            changes.writes.push(Write::Add { key, at: 0, amount: 1 });
            changes.writes.push(Write::Add { key, at: 8 + 8 * word as u8, amount });
        }
    }))
}

/// The ports hold the rule's sid, and the protocol its gid.
fn key_of(call: &Call<'_>, alert: &Alert, track: Track) -> Key {
    let [source, destination] =
        [alert.source, alert.destination].map(|it| Endpoint::new(it.ip(), 0).address);
    let none = Address::default();
    let (a, b) = match track {
        Track::BySource => (source, none),
        Track::ByDestination => (none, destination),
        Track::ByBoth => (source.min(destination), source.max(destination)),
        Track::ByFlow => (Address::from_words([0, alert.flow_id]), none),
        _ => (none, none),
    };
    let sid = alert.rule.sid;
    let (a, b) = (
        Endpoint { address: a, port: (sid >> 16) as u16 },
        Endpoint { address: b, port: sid as u16 },
    );
    THRESHOLD.key(call.tenant(), alert.rule.gid as u8, a, b)
}

fn subject(key: &Key) -> String {
    let (a, b) = key.ends();
    let hosts = [a.address, b.address].into_iter().filter(|it| *it != Address::default());
    let hosts: String = hosts.map(|it| format!(" {it}")).collect();
    let sid = u32::from(a.port) << 16 | u32::from(b.port);
    format!("the threshold of rule {sid}{}{hosts}", if hosts.is_empty() { "" } else { " for" })
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    format!("{} has counted {} matches in its period", subject(key), value.map_or(0, |it| it.0[0]))
}
