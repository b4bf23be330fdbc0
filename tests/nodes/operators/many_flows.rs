//! Lists a million flows under traffic, and prints what that costs. `NEARSTATE_FLOWS` sets another
//! number.

use super::watch::client_of;
use crate::process::{Node, form, start};
use nearstate_control::{Filter, FlowCursor, LIST_MAX};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const FLOWS_OF_HOST: u32 = 50;
/// Packets on their way through the node.
const WINDOW: usize = 256;
/// Rounds without and with a scanning client. They alternate, so that both meet the same noise.
const ROUNDS: u32 = 5;
const ROUND: Duration = Duration::from_secs(2);

fn frame(flow: u32) -> Vec<u8> {
    let host = (0x0a00_0001 + flow / FLOWS_OF_HOST).to_be_bytes();
    let inside = Endpoint::v4(host, 2000 + (flow % FLOWS_OF_HOST) as u16);
    PacketBuilder::udp(inside, Endpoint::v4([192, 0, 2, 1], 443)).build()
}

/// Sends frames, and returns how many have left.
fn send(port: &mut ShmPeer, mut frames: impl Iterator<Item = impl AsRef<[u8]>>) -> u32 {
    let (mut waiting, mut left) = (0, 0);
    let bell = port.bell();
    loop {
        for frame in frames.by_ref().take(WINDOW - waiting) {
            port.push(Side::Inside, 0, frame.as_ref()).unwrap();
            waiting += 1;
        }
        port.flush();
        if waiting == 0 {
            return left;
        }
        let (seen, before) = (bell.count(), waiting);
        while let Some(event) = port.pop() {
            waiting -= 1;
            left += u32::from(matches!(event, ShmEvent::Packet { .. }));
        }
        if waiting == before {
            bell.wait(seen, Duration::from_secs(1));
        }
    }
}

/// The flows of one node, and the port through which their packets go.
pub(crate) struct Crowd {
    flows: u32,
    port: ShmPeer,
}

fn flow_count() -> u32 {
    std::env::var("NEARSTATE_FLOWS").map_or(1_000_000, |text| text.parse().unwrap())
}

impl Crowd {
    /// The configuration of a founder with room for all flows.
    pub(crate) fn config(directory: &Path) -> String {
        form(directory)
            .replace("table-capacity = 1024", &format!("table-capacity = {}", 2 * flow_count()))
            .replace("ring = 64", "ring = 1024")
            .replace("0.0/28", "0.0/26")
    }

    pub(crate) fn open(node: &Node) -> Self {
        let (flows, mut port) = (flow_count(), ShmPeer::open(&node.ring()).unwrap());
        let are_open = (0..5).any(|_| send(&mut port, (0..flows).map(frame)) == flows);
        assert!(are_open, "all flows are open");
        Self { flows, port }
    }

    /// Prints the packet rates without and with a client that reads pages without pause.
    pub(crate) fn print_cost(&mut self, title: &str, mut read_page: impl FnMut() + Send) {
        let Self { flows, port } = self;
        let frames: Vec<_> = (0..10_000.min(*flows)).map(frame).collect();
        let mut round = || {
            let began = Instant::now();
            let mut left = 0;
            while began.elapsed() < ROUND {
                left += send(port, frames.iter());
            }
            f64::from(left) / began.elapsed().as_secs_f64() / f64::from(ROUNDS)
        };
        let (mut alone, mut beside, mut times) = (0.0, 0.0, Vec::new());
        for _ in 0..ROUNDS {
            alone += round();
            let stop = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !stop.load(Ordering::Relaxed) {
                        let began = Instant::now();
                        read_page();
                        times.push(began.elapsed());
                    }
                });
                // The client first uses up the credit that it has saved during the last round.
                round();
                beside += round();
                stop.store(true, Ordering::Relaxed);
            });
        }
        times.sort_unstable();
        let [median, longest] = [times.len() / 2, times.len() - 1].map(|at| times[at].as_millis());
        println!(
            "{flows} flows, {title}: {alone:.0} packets/s alone, {beside:.0} beside a scan; a page \
             takes {median} ms, at most {longest} ms"
        );
    }
}

pub(crate) fn terms(node: &Node) -> Vec<u64> {
    node.status().unwrap().shards.iter().map(|shard| shard.term.0).collect()
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_million_flows_are_listed_under_traffic() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &Crowd::config(scratch.path()));
    let mut crowd = Crowd::open(&node);
    let (runtime, client) = (Runtime::new().unwrap(), client_of(&node));
    let terms_before = terms(&node);

    for text in ["", "host=203.0.113.1"] {
        let (filter, mut cursor) = (text.parse().unwrap(), FlowCursor::default());
        crowd.print_cost(&format!("filter `{text}`"), || {
            let page = runtime.block_on(client.flows(&filter, cursor, LIST_MAX));
            cursor = page.unwrap().next.unwrap_or_default();
        });
    }

    let (began, mut search) = (Instant::now(), client.top_watch(Filter::default()));
    let mut reports = std::iter::repeat_with(|| runtime.block_on(search.next(1)).unwrap());
    let top = reports.find(|top| top.coverage == 1.0).unwrap();
    println!("the top of all flows takes {:.1} s", began.elapsed().as_secs_f64());
    assert!(top.flows[0].bytes > 0 && top.hosts[0].bytes >= top.flows[0].bytes, "{top:?}");
    assert_eq!(terms(&node), terms_before, "no shard has had an election");
}
