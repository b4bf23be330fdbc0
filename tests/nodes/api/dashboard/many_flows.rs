//! Keeps each live page of a node with a million flows open, and prints what that costs.

use crate::api::{Served, cluster_of};
use crate::operators::many_flows::{Crowd, terms};
use crate::process::Node;
use std::time::{Duration, Instant};

const ROUNDS: u32 = 4;

/// Repeats a request after the time that it returns. Returns the node's share of a core in percent.
///
/// Only work during requests counts: the upkeep of the tables varies by more than a page costs.
fn cost(node: &Node, mut request: impl FnMut() -> Duration) -> f64 {
    let used_ns = || -> u64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.child.id())).unwrap();
        let read = |thread: std::fs::DirEntry| {
            let figures = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            figures.split(' ').next()?.parse::<u64>().ok()
        };
        threads.flatten().filter_map(read).sum()
    };
    let (mut work_ns, mut time) = (0, Duration::ZERO);
    for _ in 0..ROUNDS {
        let before_ns = used_ns();
        let pause = request();
        work_ns += used_ns().saturating_sub(before_ns);
        std::thread::sleep(pause);
        time += pause;
    }
    work_ns as f64 / time.as_nanos() as f64 * 100.0
}

#[test]
#[ignore = "long: .ci/long programs"]
fn the_pages_of_a_million_flows_are_open() {
    let scratch = tempfile::tempdir().unwrap();
    let [Served { node, client }] = cluster_of(scratch.path(), &Crowd::config(scratch.path()));
    let _crowd = Crowd::open(&node);
    let terms_before = terms(&node);
    let lists = ["/flows", "/flows?filter=203.0.113.1", "/flows?view=top", "/drops"];
    for path in ["/", "/map", "/capacity", "/functions"].iter().chain(&lists) {
        let mut longest = Duration::ZERO;
        let open = cost(&node, || {
            let began = Instant::now();
            let html = String::from_utf8(client.call(&format!("GET {path}")).bytes(200)).unwrap();
            longest = longest.max(began.elapsed());
            let rest = html.split_once("data-refresh-ms=\"").unwrap().1;
            Duration::from_millis(rest.split('"').next().unwrap().parse().unwrap())
        });
        println!("{path}: {open:.2} % of a core; at most {} ms", longest.as_millis());
    }
    assert_eq!(terms(&node), terms_before, "no shard has had an election");
}
