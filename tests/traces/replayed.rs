//! Sends a capture through real pipes on one state machine.

use nearstate_lab::Mender;
use nearstate_nf_node::extension::TestCluster;
use nearstate_nf_node::port::capture::{CaptureReader, CapturedPacket};
use nearstate_store::splitmix::mix;
use std::path::Path;

/// Which pipes get the packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Assignment {
    One,
    Random,
    /// Some packets are the last ones of their pipe. In a short capture each one is.
    Killed,
}

/// A capture has about so many kills at most.
const KILLS: usize = 16;

/// A packet with its number in the capture, from 1.
pub(crate) type Numbered = (u64, CapturedPacket);

pub(crate) fn read(path: &Path) -> Vec<Numbered> {
    let mut reader = CaptureReader::open(path).unwrap();
    let next = || reader.next().map(|packet| (reader.packets(), packet.unwrap()));
    std::iter::from_fn(next).collect()
}

/// Sends each packet at its time. `after` then gets the cluster and the packet's number.
pub(crate) fn send(
    packets: &[Numbered],
    cluster: &mut TestCluster,
    way: Assignment,
    mut after: impl FnMut(&mut TestCluster, u64),
) {
    let packets_per_kill = packets.len().div_ceil(KILLS) as u64;
    let mut time_ms = packets[0].1.time_ns / 1_000_000;
    for (number, mut packet) in packets.iter().cloned() {
        let pause_ms = (packet.time_ns / 1_000_000).saturating_sub(time_ms);
        if pause_ms >= 1_000 {
            cluster.advance_ms(pause_ms);
            time_ms += pause_ms;
        }
        let side = Mender::new(false).mend(&mut packet.bytes);
        let node =
            if way == Assignment::One { 0 } else { mix(number) as usize % TestCluster::NODES };
        cluster.send(node, side, &packet.bytes);
        after(cluster, number);
        if way == Assignment::Killed && number % packets_per_kill == 0 {
            cluster.kill(node);
        }
    }
}
