//! Compares the values of `remote`: read the state, forward the packet, or let the node choose.
//!
//! Forwarding needs whole nodes. So each value gets a cluster of two node processes, as in the
//! demo. The clusters take turns, chunk by chunk, so that disturbances affect all of them equally.

use super::plan::Remote;
use super::results::Choice;
use crate::demo::SLOTS;
use crate::demo::nodes::cluster::{self, ClusterPlan};
use crate::demo::nodes::control::{Control, Notification, Order, SETTLE_TIMEOUT, Settling};
use crate::demo::nodes::node_table::NodeTable;
use crate::demo::packets::script::DEMO_TENANT;
use crate::demo::sending::driver::PacketPorts as _;
use crate::demo::sending::ports::Ports;
use crate::demo::sending::replay::{Answer, Push};
use indicatif::ProgressBar;
use nearstate_measure::packet_path::function::NAT44;
use nearstate_measure::packet_path::traffic::{SHORT, shuffled};
use nearstate_nf_node::config::chain::Remote as Rule;
use nearstate_nf_node::config::remote::RemoteTransport;
use nearstate_nf_node::{Chain, packet};
use nearstate_orchestrator::event::Event;
use nearstate_placement::Side;
use nearstate_store::SlotId;
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

/// Shares of the packets that arrive at their owner, in percent. Together they keep more than a
/// quarter of each slot's packets there, so no slot moves.
pub(super) const SHARES: [u8; 3] = [0, 50, 90];
/// The values of `remote`, in the order of [`Choice::mpps`].
const RULES: [Rule; 3] = [Rule::Read, Rule::Forward, Rule::Auto];
/// Number of chunks per share and value, in quick and in full runs. The speed is their median.
pub(super) const CHUNKS: [usize; 2] = [15, 45];
/// Chunks before those that count. They outlast the first comparison of both ways in a node.
const WARM_UP_CHUNKS: usize = 12;
const CHUNK: Duration = Duration::from_millis(20);
/// Most packets under way. The queues between two nodes have room for them.
const WINDOW: usize = 384;
/// Time after which packets under way count as lost.
const LOST_AFTER: Duration = Duration::from_secs(3);
const NODES: [usize; 2] = [0, 1];

type Failure = Box<dyn Error>;

/// A packet of a flow, and its slot.
type Packet = (Vec<u8>, SlotId);

/// Measures all values of `remote` for one way to read. The nodes keep their files in `directory`.
pub(super) fn measure(
    via: Remote,
    flows: u32,
    is_quick: bool,
    directory: &Path,
    bar: &ProgressBar,
) -> Result<Vec<Choice>, Failure> {
    let plan = plan(via, flows)?;
    let packets = packets(&plan, flows)?;
    let mut clusters = vec![];
    for (number, rule) in RULES.into_iter().enumerate() {
        let mut plan = plan.clone();
        plan.chain.remote = rule;
        let mut cluster = Nodes::start(&plan, &directory.join(format!("{via}-{number}")))?;
        cluster.send(&packets, 100, |sent, _| sent < packets.len())?;
        clusters.push(cluster);
    }
    let mut speeds: [[Vec<f64>; 3]; SHARES.len()] = Default::default();
    for chunk in 0..WARM_UP_CHUNKS + CHUNKS[usize::from(!is_quick)] {
        for (share, speeds) in SHARES.into_iter().zip(&mut speeds) {
            for (cluster, speeds) in clusters.iter_mut().zip(speeds) {
                let mpps = cluster.send(&packets, share, |_, elapsed| elapsed < CHUNK)?;
                speeds.extend((chunk >= WARM_UP_CHUNKS).then_some(mpps));
            }
        }
        bar.inc((chunk >= WARM_UP_CHUNKS).into());
    }
    let median = |mut speeds: Vec<f64>| {
        speeds.sort_by(f64::total_cmp);
        speeds[speeds.len() / 2]
    };
    let choice = |(local_percent, speeds): (u8, [_; 3])| Choice {
        via,
        local_percent,
        mpps: speeds.map(median),
    };
    Ok(SHARES.into_iter().zip(speeds).map(choice).collect())
}

fn plan(via: Remote, flows: u32) -> Result<ClusterPlan, Failure> {
    let transport = match via {
        Remote::Shm => RemoteTransport::Shm,
        Remote::Tcp | Remote::Detour | Remote::Replica => RemoteTransport::Tcp,
        Remote::Rdma | Remote::Distance(_) => RemoteTransport::Rdma,
    };
    Ok(ClusterPlan {
        nodes: NODES.len() as u8,
        chain: NAT44.config(flows)?,
        transport,
        // Both nodes have all replicas, and would not use the measured way.
        replica_reads: false,
        slower: 1,
        pipes: 1,
        store_threads: 1,
        table_capacity: cluster::table_capacity(flows as usize),
        steer_seed: 7,
    })
}

/// Returns a packet of each flow, in random order.
fn packets(plan: &ClusterPlan, flows: u32) -> Result<Vec<Packet>, Failure> {
    let steering = Chain::new(&plan.chain, SLOTS)?.steering(plan.steer_seed);
    let packet = |flow| {
        let frame = NAT44.packet(flow, SHORT);
        let tuple = packet::parse(&frame).expect("an intact packet").tuple;
        (frame, steering.slot(DEMO_TENANT, Side::Inside, &tuple))
    };
    Ok(shuffled(flows).into_iter().map(packet).collect())
}

/// A cluster of two nodes. Dropping it ends them.
struct Nodes {
    control: Control,
    ports: Ports,
    table: NodeTable,
    /// The owner of each slot.
    owners: Vec<Option<usize>>,
    /// Number of packets that were sent.
    sent: usize,
}

impl Nodes {
    fn start(plan: &ClusterPlan, directory: &Path) -> Result<Self, Failure> {
        std::fs::create_dir(directory)?;
        let control = cluster::start(plan, directory)?;
        let ports = Ports::new(1);
        let mut nodes =
            Self { control, ports, table: NodeTable::default(), owners: vec![], sent: 0 };
        let mut ready = 0;
        loop {
            match nodes.control.notification_within(2 * SETTLE_TIMEOUT) {
                Some(Notification::Event(Event::Ready { name, node, .. })) => {
                    nodes.ports.open(Path::new(&node.port))?;
                    nodes.table.handle_ready(&name, node.node);
                    ready += 1;
                    if ready == NODES.len() {
                        nodes.control.order(Order::Settle(Settling::default()));
                    }
                }
                Some(Notification::Settled(settled)) => return Ok(settled.map(|()| nodes)?),
                Some(other) => nodes.follow(other)?,
                None => return Err("the nodes do not start".into()),
            }
        }
    }

    fn follow(&mut self, notification: Notification) -> Result<(), Failure> {
        match notification {
            Notification::Map(map) => self.owners = self.table.handle_map(&map),
            Notification::Event(event @ (Event::Died { .. } | Event::GivenUp { .. })) => {
                return Err(event.to_string().into());
            }
            Notification::Failed(why) => return Err(why.into()),
            _ => {}
        }
        Ok(())
    }

    /// Sends packets while `goes_on` says so for their number and the time, and waits for all of
    /// them. Returns million packets per second.
    fn send(
        &mut self,
        packets: &[Packet],
        local_percent: u8,
        goes_on: impl Fn(usize, Duration) -> bool,
    ) -> Result<f64, Failure> {
        while let Some(notification) = self.control.next_notification() {
            self.follow(notification)?;
        }
        let began = Instant::now();
        let mut sent = 0;
        let mut ended = 0;
        let mut left = 0;
        let mut last_answer = began;
        while goes_on(sent, began.elapsed()) || ended < sent {
            self.ports.listen();
            if goes_on(sent, began.elapsed()) {
                sent += self.push(packets, local_percent, (WINDOW + ended).saturating_sub(sent));
            }
            let before = ended;
            for node in NODES {
                while let Some((_, answer)) = self.ports.pop(node) {
                    ended += 1;
                    left += usize::from(matches!(answer, Answer::Left(..)));
                }
            }
            if ended > before {
                last_answer = Instant::now();
            } else if last_answer.elapsed() > LOST_AFTER {
                return Err("packets were lost between the nodes; end other programs".into());
            } else {
                self.ports.sleep(&NODES, |_| 1);
            }
        }
        Ok(left as f64 / began.elapsed().as_secs_f64() / 1e6)
    }

    /// Pushes up to `room` packets. Returns their number.
    fn push(&mut self, packets: &[Packet], local_percent: u8, room: usize) -> usize {
        let before = self.sent;
        while self.sent < before + room {
            let (frame, slot) = &packets[self.sent % packets.len()];
            let owner = self.owners.get(usize::from(slot.0)).copied().flatten().unwrap_or(0);
            // The step is coprime to 100, so it spreads the local packets evenly.
            let is_local = self.sent * 37 % 100 < usize::from(local_percent);
            let node = if is_local { owner } else { 1 - owner };
            if !self.ports.push(&Push { node, side: Side::Inside, tag: 0, frame }) {
                break;
            }
            self.sent += 1;
        }
        self.ports.flush();
        self.sent - before
    }
}
