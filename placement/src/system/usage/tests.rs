//! Tests of reports, gaps and the age of usage.

use super::*;
use crate::map::{Member, MemberState};
use nearstate_store::NodeId;
use nearstate_store::mutant::AnyMutant;
use nearstate_store::splitmix::splitmix64;

const START_MS: u64 = 1_800_000_000_000;

fn map(states: [MemberState; 2]) -> Map {
    let member = |(id, state)| Member {
        id: NodeId(id),
        name: format!("n{id}"),
        address: ([127, 0, 0, 1], 1).into(),
        ports: vec![],
        state,
    };
    Map { members: (1..).zip(states).map(member).collect(), ..Map::unformed() }
}

fn report(node: u64, serial: u64, until_ms: u64) -> UsageReport {
    let counts = [("a".to_owned(), [1, 100, 0, 0, 0].into())].into();
    UsageReport { process: node * 7, node, serial, until_ms, counts, ..UsageReport::default() }
}

fn packets(pages: &Pages) -> u64 {
    pages.usage().map(|row| row.usage.packets_out).sum()
}

/// Two nodes report for 100 s. Failovers repeat reports, also late, and one node crashes.
fn counts_once(mut seed: u64) -> Result<(), String> {
    let (mut pages, mut log) = (Pages::default(), Vec::new());
    for second in 1..=100 {
        let second_node = match second {
            ..=50 => MemberState::Alive,
            51..=60 => MemberState::Suspected,
            _ => MemberState::Dead,
        };
        let map = map([MemberState::Alive, second_node]);
        for node in (1..=2).filter(|node| *node == 1 || second <= 50) {
            let new = report(node, second, START_MS + second * 1000);
            log.push(UsageReport { is_last: second == 100, ..new }.encode());
            let again = &log[splitmix64(&mut seed) as usize % log.len()];
            for entry in [log.last().unwrap(), again] {
                pages.add_usage(&UsageReport::decode(entry).unwrap(), &map);
            }
        }
        // A new owner has only the snapshot.
        pages = Pages::decode(&pages.encode()).unwrap();
    }
    let spans = pages.usage_gaps().into_iter().map(|it| (it.node, it.from_ms..it.until_ms));
    let found = (packets(&pages), spans.collect::<Vec<_>>(), pages.usage_processes());
    let gap = ("n2".to_owned(), START_MS + 50_000..START_MS + 51_000);
    (found == (150, vec![gap], vec![])).then_some(()).ok_or(format!("{found:?}"))
}

#[test]
fn usage_counts_once_and_crashes_leave_gaps() {
    (0..8).for_each(|seed| counts_once(seed).unwrap());
}

#[test]
#[cfg(debug_assertions)]
fn the_mutant_that_counts_usage_twice_after_a_failover_is_found() {
    AnyMutant::set(Some(AnyMutant::UsageCountsTwice));
    let found = counts_once(0);
    AnyMutant::set(None);
    assert!(found.is_err());
}

#[test]
fn old_hours_become_days_and_a_wrong_clock_removes_nothing() {
    let (mut pages, map) = (Pages::default(), map([MemberState::Alive; 2]));
    let hours = HOURS_KEPT as u64 + 60;
    for hour in 1..=hours {
        pages.add_usage(&report(1, hour, START_MS + hour * HOUR_S * 1000), &map);
    }
    for (serial, until_ms) in [(1, u64::MAX), (2, 0)] {
        let jumped = UsageReport { expected_ms: Some(START_MS), ..report(2, serial, until_ms) };
        pages.add_usage(&jumped, &map);
    }
    assert_eq!(packets(&pages), hours + 2);
    assert_eq!(pages.usage().filter(|row| row.seconds == HOUR_S).count(), HOURS_KEPT);
    assert!(pages.usage().any(|row| (row.seconds, row.usage.packets_out) == (DAY_S, 24)));
    assert_eq!(pages.usage_gaps().iter().filter(|gap| gap.kind == GapKind::Clock).count(), 2);
}
