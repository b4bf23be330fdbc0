//! Books, files and searches together: against the true history of a port, and under faults.

use super::book::{Book, Change, Page, Place, Placed, RoundFacts, ShardRound, Update};
use super::holdings::plain;
use super::line::{DAY_MS, Day, Utc};
use super::search::Search;
use super::writer::Spool;
use super::*;
use crate::config::nat_records::NatRecordsConfig;
use core::net::Ipv4Addr;
use core::sync::atomic::Ordering::Relaxed;
use nearstate_store::TenantId;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
const PLACE: Place = Place { slot: 3, address: ADDRESS, port: 1024, protocol: None, remote: None };
/// Half a minute before a midnight.
const START_MS: u64 = 20_000 * DAY_MS - 30_000;
const HOUR_MS: i64 = 3_600_000;

fn block(host: u8) -> Placed {
    let holding = plain(HoldingKind::Block, ADDRESS, [10, 0, 0, host].into(), "a", TenantId(1));
    Placed { place: PLACE, holdings: vec![Holding { ports: Some([1024, 1087]), ..holding }] }
}

/// A question about a time, in milliseconds after the start.
fn query(ms: u64) -> PortQuery {
    PortQuery { port: Some(1050), ..PortQuery::new(ADDRESS, START_MS + ms, START_MS + ms) }
}

/// A node with a replica of shard 1.
#[derive(Default)]
struct Node {
    book: Book,
    has_started: bool,
    /// The error of its clock.
    offset_ms: i64,
    files: BTreeMap<Day, Vec<u8>>,
}

impl Node {
    fn pages(&mut self, second: u64, changes: Vec<Change>, is_complete: bool) -> Vec<Page> {
        let at = Utc((START_MS + second * 1_000).saturating_add_signed(self.offset_ms));
        let clock_agrees = Some(self.offset_ms.abs() <= 500);
        let facts =
            RoundFacts { at, boot_ms: second * 1_000, asked: at, clock_agrees, shard_count: 2 };
        let round = |shard, is_complete, changes: Vec<Change>| {
            let updates =
                changes.into_iter().map(|change| Update { at, index: 1, change }).collect();
            ShardRound { shard, is_owned: false, is_complete, has_overflowed: false, updates }
        };
        let is_first = !core::mem::replace(&mut self.has_started, true);
        let statics = Vec::from_iter(is_first.then(|| Change::All(vec![])));
        self.book.turn(facts, vec![round(0, true, statics), round(1, is_complete, changes)]).pages
    }

    fn turn(&mut self, second: u64, changes: Vec<Change>, is_complete: bool) {
        for page in self.pages(second, changes, is_complete) {
            self.files.entry(page.day).or_default().extend(page.bytes);
        }
    }

    /// Runs for a minute, with these changes at their seconds.
    fn with(changes: &[(u64, Change)]) -> Self {
        let mut node = Self::default();
        for second in 0..60 {
            let due = changes.iter().filter(|(at, _)| *at == second).map(|(_, it)| it.clone());
            node.turn(second, due.collect(), true);
        }
        node
    }

    fn testify(&self, query: &PortQuery) -> Testimony {
        let (mut search, mut testimony) = (Search::new(query), Testimony::default());
        self.files.values().for_each(|file| search.read(&file[..]).unwrap());
        search.finish(&mut testimony);
        testimony
    }
}

fn answer(query: &PortQuery, testimonies: &[Testimony]) -> (Verdict, Vec<u8>) {
    let judgement = Judgement::of(query, testimonies);
    let host = |it: &Tenure| it.holding.subscriber().rsplit('.').next().unwrap().parse().unwrap();
    (judgement.verdict, judgement.tenures.iter().map(host).collect())
}

fn ask(nodes: &[Node], ms: u64) -> (Verdict, Vec<u8>) {
    let testimonies: Vec<_> = nodes.iter().map(|node| node.testify(&query(ms))).collect();
    answer(&query(ms), &testimonies)
}

fn history() -> Node {
    Node::with(&[
        (0, Change::All(vec![])),
        (10, Change::Given(block(1))),
        (40, Change::Freed(PLACE)),
        (41, Change::Given(block(2))),
        (48, Change::Sealed(3)),
        (54, Change::Left),
    ])
}

#[test]
fn the_records_of_several_nodes_cover_a_period_together_if_they_overlap() {
    let running = |seconds: core::ops::Range<u64>, first: Vec<Placed>, freed_at| {
        let mut node = Node::default();
        let mut first = Some(Change::All(first));
        for second in seconds {
            let changes =
                (second == freed_at).then(|| [Change::Freed(PLACE), Change::Given(block(2))]);
            node.turn(
                second,
                first.take().into_iter().chain(changes.into_iter().flatten()).collect(),
                true,
            );
        }
        node
    };
    let period = PortQuery { last_ms: START_MS + 50_000, ..query(5_000) };
    for (second_from, holder, changes_at, expected) in [
        (17, 1, [99, 99], (Verdict::Held, vec![1])),
        (18, 1, [99, 99], (Verdict::Gap, vec![])),
        (17, 1, [99, 40], (Verdict::Ambiguous, vec![1, 2])),
        (17, 2, [10, 99], (Verdict::Ambiguous, vec![1, 2])),
    ] {
        let nodes = [
            running(0..20, vec![block(1)], changes_at[0]),
            running(second_from..60, vec![block(holder)], changes_at[1]),
        ];
        let (verdict, mut hosts) = answer(&period, &nodes.map(|node| node.testify(&period)));
        hosts.sort_unstable();
        assert_eq!((verdict, hosts), expected, "{second_from} {changes_at:?}");
    }
}

#[test]
fn each_verdict_has_its_time() {
    let nodes = [history()];
    for (second, verdict, hosts) in [
        (0, Verdict::Gap, &[][..]),
        (5, Verdict::Free, &[]),
        (10, Verdict::PartlyHeld, &[1]),
        (20, Verdict::Held, &[1]),
        // Midnight.
        (30, Verdict::Held, &[1]),
        (40, Verdict::Ambiguous, &[1, 2]),
        (44, Verdict::Held, &[2]),
        (51, Verdict::PartlyHeld, &[2]),
        (59, Verdict::Gap, &[]),
        (500, Verdict::Gap, &[]),
    ] {
        assert_eq!(ask(&nodes, second * 1_000), (verdict, hosts.to_vec()), "at {second} s");
    }
    let mut today = history();
    today.files.pop_first();
    assert_eq!(ask(&[today], 35_000), (Verdict::Held, vec![1]), "a file needs no earlier one");
    let other_port = PortQuery { port: Some(1088), ..query(20_000) };
    assert_eq!(answer(&other_port, &[nodes[0].testify(&other_port)]).0, Verdict::Free);
}

#[test]
fn a_port_is_not_free_while_a_shard_has_no_records() {
    for (ms, verdict) in [(5_000, Verdict::Gap), (10_000, Verdict::Gap), (20_000, Verdict::Held)] {
        let testimony = Testimony { shard_count: 3, ..history().testify(&query(ms)) };
        assert_eq!(answer(&query(ms), &[testimony]).0, verdict, "at {ms} ms");
    }
    assert_eq!(ask(&[], 5_000).0, Verdict::Gap);
}

#[test]
fn a_changed_or_missing_line_is_a_gap() {
    for (from, to) in [("10.0.0.1", "10.0.0.9"), ("{\"given\"", "{\"lost\"")] {
        let mut node = history();
        let file = node.files.values_mut().next().unwrap();
        *file = String::from_utf8_lossy(file).replacen(from, to, 1).into_bytes();
        assert!(node.testify(&query(20_000)).notes[0].contains("damaged"));
        let nodes = [node, history()];
        assert_eq!(ask(&nodes[..1], 20_000), (Verdict::Gap, vec![]));
        assert_eq!(ask(&nodes, 20_000), (Verdict::Held, vec![1]));
    }
}

#[test]
fn replicas_that_contradict_each_other_name_no_single_holder() {
    let nodes = [history(), Node::with(&[(0, Change::All(vec![block(7)]))])];
    assert_eq!(ask(&nodes, 20_000), (Verdict::Ambiguous, vec![7, 1]));
    assert_eq!(ask(&nodes, 5_000).0, Verdict::PartlyHeld);
}

#[test]
fn a_forward_or_a_later_tenant_within_the_period_is_a_rival_of_a_block() {
    let node = Node::with(&[(0, Change::All(vec![block(1)]))]);
    for (kind, tenant_id, host) in [(HoldingKind::Static, 1, 2), (HoldingKind::Block, 2, 1)] {
        let mut testimony = node.testify(&query(20_000));
        let mut accounts = testimony.accounts.iter_mut();
        let tenures = &mut accounts.find(|it| it.shard == 1).unwrap().tenures;
        let mut rival = tenures[0].clone();
        rival.holding = Holding { kind, tenant_id, ..block(host).holdings.remove(0) };
        rival.is_throughout = false;
        tenures.push(rival);
        assert_eq!(answer(&query(20_000), &[testimony]).0, Verdict::Ambiguous);
    }
}

/// No other node tells this one that its clock was 20 s behind.
#[test]
fn a_jump_of_a_single_clock_puts_earlier_records_in_doubt() {
    let mut node = history();
    let at = Utc(START_MS + 80_000);
    let facts =
        RoundFacts { at, boot_ms: 60_000, asked: at, clock_agrees: Some(true), shard_count: 2 };
    let turn = node.book.turn(facts, vec![]);
    assert_eq!(turn.jump_ms, Some(20_000));
    node.files.get_mut(&at.day()).unwrap().extend(&turn.pages[0].bytes);
    let nodes = [node, history()];
    assert_eq!(ask(&nodes[..1], 44_000).0, Verdict::Gap);
    assert_eq!(ask(&nodes, 44_000), (Verdict::Held, vec![2]));
}

/// The holder after each log entry, and the time of the entry.
type Log = Vec<(u64, Option<u8>)>;

/// Runs a round of a node, which may meet a fault. `applied` counts its entries.
fn run_round(node: &mut Node, applied: &mut usize, log: &Log, second: u64, fault: u8) {
    let all = |at: usize| Change::All(log[at - 1].1.map(block).into_iter().collect());
    match fault {
        0 => (node.book, node.has_started, *applied) = (Book::default(), false, 1),
        1 => node.offset_ms = [HOUR_MS, -HOUR_MS, 5_000, -7_000][second as usize % 4],
        2..12 => node.offset_ms = [0, 400, -400][second as usize % 3],
        _ => {}
    }
    let mut changes = Vec::from_iter((!node.has_started).then(|| all(*applied)));
    // The replica lags, installs a snapshot, or catches up.
    let next = if (12..100).contains(&fault) { *applied } else { log.len() };
    if fault == 100 {
        changes.push(all(next));
    } else {
        let change = |(_, host): &(u64, Option<u8>)| {
            host.map_or(Change::Freed(PLACE), |host| Change::Given(block(host)))
        };
        changes.extend(log[*applied..next].iter().map(change));
    }
    *applied = next;
    node.turn(second, changes, next == log.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn no_verdict_is_wrong_despite_lagging_replicas_restarts_and_bad_clocks(
        seconds in prop::collection::vec((0_u8..24, 0_u64..1_000, any::<[u8; 3]>()), 60),
    ) {
        let mut log: Log = vec![(0, None)];
        let (mut nodes, mut applied): ([Node; 3], _) = (Default::default(), [1; 3]);
        for ((host, ms, faults), second) in seconds.into_iter().zip(1..) {
            if host < 4 {
                log.push(((second - 1) * 1_000 + ms, Some(host).filter(|host| *host > 0)));
            }
            for (at, node) in nodes.iter_mut().enumerate() {
                run_round(node, &mut applied[at], &log, second, faults[at]);
            }
        }
        let mut answered = 0;
        for ms in (0..62_000).step_by(1_700) {
            let truth = log.iter().rev().find(|(at, _)| *at <= ms).unwrap().1;
            let testimonies = nodes.each_ref().map(|node| node.testify(&query(ms)));
            for answering in [&testimonies[..], &testimonies[..1], &testimonies[1..]] {
                let (verdict, hosts) = answer(&query(ms), answering);
                match verdict {
                    Verdict::Held => prop_assert_eq!(truth.map(|it| vec![it]), Some(hosts)),
                    Verdict::Gap => prop_assert!(hosts.is_empty()),
                    _ => prop_assert!(truth.is_none_or(|it| hosts.contains(&it)), "at {ms} ms"),
                }
                answered += u32::from(verdict != Verdict::Gap);
            }
        }
        prop_assume!(answered > 0);
    }
}

fn status(directory: &Path) -> RecordsStatus {
    RecordsStatus::new(&NatRecordsConfig::new(directory.to_owned(), 2), "c", "n1")
}

#[test]
fn lines_wait_for_a_full_disk_and_their_loss_is_counted_and_recorded() {
    for (bytes_max, verdict) in [(1 << 20, Verdict::Held), (600, Verdict::Gap)] {
        let scratch = tempfile::tempdir().unwrap();
        let (status, mut spool) = (status(scratch.path()), Spool::new(bytes_max));
        let path = status.archive.path(Utc(START_MS).day());
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let mut node = Node::default();
        for second in 0..25 {
            if second == 12 {
                assert!(status.is_failing.load(Relaxed));
                fs::remove_file(&path).unwrap();
                fs::write(&path, "{\"half a line").unwrap();
            }
            let first = (second == 0).then(|| Change::All(vec![block(1)]));
            if !spool.write(&status, node.pages(second, first.into_iter().collect(), true)) {
                node.book.restart();
            }
        }
        let ask = |ms| answer(&query(ms), &[status.archive.testify(&query(ms))]).0;
        assert_eq!((ask(3_000), ask(20_000)), (verdict, Verdict::Held));
        assert_eq!(status.lost.load(Relaxed) > 0, verdict == Verdict::Gap);
        assert!(!status.is_failing.load(Relaxed));
        assert_eq!(status.has_recent_loss(), verdict == Verdict::Gap);
        fs::remove_file(&path).unwrap();
        assert!(!spool.write(&status, node.pages(25, vec![], true)), "its file is gone");
        assert!(status.has_recent_loss());
        status.round_ms.send_modify(|ms| *ms += 3_600_000);
        assert!(!status.has_recent_loss());
    }
}

#[test]
fn the_mark_of_a_loss_keeps_its_time_until_it_is_removed() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = status(scratch.path()).archive;
    let mut mark = super::loss_mark::LossMark::read(&archive);
    for at in [Some(Utc(START_MS)), Some(Utc(START_MS + 1)), None] {
        mark.set(at);
        assert_eq!(super::loss_mark::LossMark::read(&archive).at(), at);
    }
}

#[test]
fn files_expire_but_not_by_a_jump_of_the_clock() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = status(scratch.path()).archive;
    (100..=104).for_each(|day| drop(archive.open(Day(day)).unwrap()));
    fs::write(scratch.path().join("other.n1.1970-01-02.jsonl"), "").unwrap();
    let days = || archive.files().unwrap().iter().map(|file| file.day.0).collect::<Vec<_>>();
    archive.expire(Day(104)).unwrap();
    assert_eq!(days(), [102, 103, 104]);
    archive.open(Day(9_000)).unwrap();
    archive.expire(Day(9_000)).unwrap();
    assert_eq!(days(), [103, 104, 9_000]);
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 4, "that of another cluster stays");
    let notes = archive.testify(&PortQuery::new(ADDRESS, DAY_MS, DAY_MS)).notes;
    assert_eq!(notes, ["its oldest records are of 1970-04-14, and it keeps them for 2 days"]);
}
