//! Fragments of a datagram that arrive together share a transaction.

use super::dice::Dice;
use super::fragments::{NAT, host, pieces, question};
use super::nodes::Nodes;
use crate::counters::Event;
use crate::packet::cutter::cut;
use nearstate_placement::Side;

fn burst(nodes: &mut Nodes, first_tag: u64, frames: &[Vec<u8>]) {
    let tagged = (first_tag..).zip(frames).map(|(tag, frame)| (tag, Side::Inside, &frame[..]));
    nodes.push_burst(0, &tagged.collect::<Vec<_>>());
}

/// Returns a node that knows the flow of the first host.
fn with_flow(late_percent: u64) -> Nodes {
    let mut nodes = Nodes::new(1, NAT, late_percent, 256);
    nodes.send(0, 1000, Side::Inside, &question(host(1, 1000), 1));
    nodes
}

#[test]
fn a_datagram_in_one_burst_needs_one_commit_in_any_order() {
    for (seed, late_percent) in (0..20).zip([0, 100].into_iter().cycle()) {
        let mut parts = pieces(&question(host(1, 1000), 7), 7, 5);
        if seed > 1 {
            Dice::new(seed).shuffle(&mut parts);
        }
        let mut nodes = with_flow(late_percent);
        let before = nodes.counters().event(Event::Commits);
        burst(&mut nodes, 0, &parts);
        nodes.run_dry();
        assert_eq!((parts.len(), nodes.ends.left.len()), (11, 12), "{:?}", nodes.ends.dropped);
        assert_eq!(nodes.counters().event(Event::Commits) - before, 1, "seed {seed}");
    }
}

/// The fragments come from two ways to cut one datagram, so some repeat or overlap others.
#[test]
fn fragments_of_one_burst_end_as_if_they_came_one_by_one() {
    let whole = question(host(1, 1000), 7);
    let mut complete = 0;
    let mut refused = 0;
    for seed in 0..200 {
        let mut dice = Dice::new(seed);
        let mut parts = pieces(&whole, 7, 6 + dice.roll(10) as u16);
        let others = cut(&whole, 7, &[12, 24, 30, 36]);
        for _ in 0..dice.roll(3) {
            let from = if dice.roll(2) == 0 { &others } else { &parts };
            parts.push(from[1 + dice.roll(from.len() as u64 - 1) as usize].clone());
        }
        dice.shuffle(&mut parts[1..]);
        let mut together = with_flow(0);
        let mut singly = with_flow(0);
        burst(&mut together, 0, &parts);
        for (tag, part) in (0..).zip(&parts) {
            singly.send(0, tag, Side::Inside, part);
        }
        together.run_dry();
        singly.run_dry();
        assert_eq!(together.ends.dropped, singly.ends.dropped, "seed {seed}");
        assert_eq!(together.ends.left, singly.ends.left, "seed {seed}");
        assert_eq!(together.ends.order, singly.ends.order, "seed {seed}");
        *if singly.ends.dropped.is_empty() { &mut complete } else { &mut refused } += 1;
    }
    assert!(complete > 50 && refused > 20, "{complete} complete, {refused} refused");
}
