//! A cluster with tenants, and the loop that sends streams through it to the sinks.

use super::node::{Node, Setup};
use super::sinks::{Delivery, Sinks};
use super::stream::{Stream, Tally};
use super::tenant::{Label, Tenant};
use super::{LOOK_PAUSE, TIMEOUT, failed, late};
use crate::demo::nodes::readiness::missing_condition;
use crate::demo::nodes::rundir::{self, RunDirectory};
use crate::network::error::LabError;
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, RequestError, Target};
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_nf_node::service::TenantChange;
use nearstate_placement::Side;
use nearstate_sim::dice::Dice;
use nearstate_store::host::clock::wall_ms;
use rustix::process::Signal;
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The tag of a packet is this plus the index of its stream.
const TAGS: u64 = 1 << 40;
const STREAMS_MAX: usize = 8;
/// Most packets that one turn of the loop takes from a node, so that its ring never runs empty.
const TAKEN_MAX: usize = 256;
/// The loop sleeps instead of waiting for a doorbell, which would cost the node a system call.
const NAP: Duration = Duration::from_micros(50);
/// Pause before dropped packets are sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// After this time the shards need not be spread evenly.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The lines of each log that an error shows.
const LOG_LINES: usize = 8;

/// A node, and the packets on their way through it.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) node: Node,
    /// By stream.
    under_way: [u64; STREAMS_MAX],
    /// If wanted, all that has left the node, each with the time of its arrival at the sink.
    pub(super) deliveries: Option<Vec<(u64, Delivery)>>,
}

impl Member {
    /// Gives the sinks what has left the node. Returns the number of frames and drops.
    fn collect(&mut self, streams: &mut [Stream], sinks: &mut Sinks) -> usize {
        for taken in 0..TAKEN_MAX {
            let (tag, dropped) = match self.node.port.as_mut().and_then(ShmPeer::pop) {
                None => return taken,
                Some(ShmEvent::Dropped { tag, reason }) => (tag, Some(reason)),
                // A router's own frame has the tag of the packet that last used its buffer.
                Some(ShmEvent::Packet { bytes, .. }) if Label::at_end_of(bytes).is_none() => {
                    continue;
                }
                Some(ShmEvent::Packet { side, tag, bytes }) => {
                    let delivery = sinks.take(side, bytes);
                    if let Some((all, delivery)) = self.deliveries.as_mut().zip(delivery) {
                        all.push((wall_ms(), delivery));
                    }
                    (tag, None)
                }
            };
            let index = tag.wrapping_sub(TAGS) as usize;
            let Some(stream) = streams.get_mut(index).filter(|_| self.under_way[index] > 0) else {
                continue;
            };
            self.under_way[index] -= 1;
            stream.under_way -= 1;
            match dropped {
                Some(reason) => *stream.tally.dropped.entry(reason.name()).or_default() += 1,
                None => stream.tally.passed += 1,
            }
        }
        TAKEN_MAX
    }
}

/// See the module's text.
pub(super) struct Testbed {
    pub(super) members: Vec<Member>,
    pub(super) sinks: Sinks,
    pub(super) streams: Vec<Stream>,
    /// When the streams began.
    began: Instant,
    /// Chooses the node of each packet.
    dice: Dice,
    setup: Setup,
    started: u16,
    runtime: Runtime,
    /// It must outlive the nodes, so it is dropped last.
    directory: RunDirectory,
}

impl Testbed {
    /// Starts a cluster without tenants.
    pub(super) fn start(setup: Setup) -> Result<Self, LabError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let mut bed = Self {
            members: Vec::new(),
            sinks: Sinks::default(),
            streams: Vec::new(),
            began: Instant::now(),
            dice: Dice::new(2),
            setup,
            started: 0,
            runtime: runtime.map_err(failed)?,
            directory: rundir::make().map_err(failed)?,
        };
        bed.add_nodes(bed.setup.nodes)?;
        Ok(bed)
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the error of a timeout with the ends of the logs, which go with the directory.
    fn late(&self, what: impl Display) -> LabError {
        let ends = self.members.iter().map(|Member { node: Node { name, .. }, .. }| {
            let log = std::fs::read_to_string(self.directory().join(format!("{name}.log")));
            let lines: Vec<_> = log.as_deref().unwrap_or_default().lines().collect();
            format!("\n{name}:\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
        });
        late(format!("{what}{}", ends.collect::<String>()))
    }

    /// Starts further nodes, and waits until each shard has its owner and its replicas.
    pub(super) fn add_nodes(&mut self, count: u16) -> Result<(), LabError> {
        for _ in 0..count {
            self.started += 1;
            let seed = self.members.first().map(|first| first.node.ready.listen);
            let node =
                Node::start(&self.setup, format!("n{}", self.started), self.directory(), seed)?;
            self.members.push(Member { node, under_way: [0; STREAMS_MAX], deliveries: None });
        }
        let began = Instant::now();
        loop {
            let status = self.ask(async |client| client.status().await)?;
            let reports: Vec<_> =
                status.members.iter().filter_map(|it| it.report().cloned()).collect();
            let strictly = began.elapsed() < SPREAD_TIMEOUT;
            let is_short = !status.short_of_replicas().is_empty() && self.members.len() > 1;
            let missing = missing_condition(&status.map, &reports, self.members.len(), strictly);
            match missing.or_else(|| is_short.then(|| "replicas are missing".to_owned())) {
                None => return Ok(()),
                Some(missing) if began.elapsed() > TIMEOUT => return Err(self.late(missing)),
                Some(_) => std::thread::sleep(LOOK_PAUSE),
            }
        }
    }

    /// Sends a request that may be repeated, until the cluster answers it.
    pub(super) fn ask<T>(
        &self,
        request: impl AsyncFn(&ClusterClient) -> Result<T, RequestError>,
    ) -> Result<T, LabError> {
        let nodes = self.members.iter().map(|it| it.node.ready.listen.into()).collect();
        let (client, began) =
            (ClusterClient::new(Target::new(DEFAULT_CLUSTER, nodes)), Instant::now());
        loop {
            match self.runtime.block_on(request(&client)) {
                Ok(answer) => return Ok(answer),
                Err(error @ RequestError::Refused { retry: false, .. }) => {
                    return Err(failed(error));
                }
                Err(error) if began.elapsed() > TIMEOUT => return Err(self.late(error)),
                Err(_) => std::thread::sleep(LOOK_PAUSE),
            }
        }
    }

    /// Gives the cluster these tenants, and each its sink. It has its own chain already.
    pub(super) fn apply(&mut self, tenants: &[Tenant]) -> Result<(), LabError> {
        for tenant in tenants {
            self.sinks.add(*tenant);
            let mut change = TenantChange::default();
            change.document = tenant.file();
            if tenant.number > 0 {
                self.ask(async |client| client.apply_tenant(change.clone()).await)?;
            }
        }
        Ok(())
    }

    /// Passes a packet of each known flow in each direction. Returns the packets that were dropped
    /// and sent again.
    pub(super) fn exchange(&mut self, tenants: &[Tenant]) -> Result<u64, LabError> {
        self.sinks.forget_passes();
        Ok(self.pass_all(tenants, Side::Inside)? + self.pass_all(tenants, Side::Outside)?)
    }

    /// Does one direction of [`Testbed::exchange`].
    pub(super) fn pass_all(&mut self, tenants: &[Tenant], from: Side) -> Result<u64, LabError> {
        let (began, mut repeated) = (Instant::now(), 0);
        loop {
            let packets = tenants.iter().flat_map(|it| self.sinks.of(it).lacking(from)).collect();
            self.begin(vec![Stream::once(packets)]);
            self.send_until(|bed| bed.streams[0].is_used_up() || began.elapsed() > TIMEOUT);
            let Tally { sent, passed, dropped } = self.finish()?.remove(0);
            if sent == 0 {
                return Ok(repeated);
            }
            if began.elapsed() > TIMEOUT {
                return Err(self.late(format!("some flows still do not pass: {dropped:?}")));
            }
            if passed < sent {
                repeated += sent - passed;
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    /// Makes these the streams, until [`Testbed::finish`].
    pub(super) fn begin(&mut self, streams: Vec<Stream>) {
        assert!(self.streams.is_empty() && streams.len() <= STREAMS_MAX);
        (self.streams, self.began) = (streams, Instant::now());
    }

    pub(super) fn send_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        self.send_until(|_| Instant::now() >= end);
    }

    /// Sends the packets of the streams, each to a random node.
    pub(super) fn send_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        while !is_done(self) {
            let (elapsed, nodes) = (self.began.elapsed(), self.members.len() as u64);
            for (index, stream) in self.streams.iter_mut().enumerate() {
                for _ in 0..stream.due(elapsed) {
                    let packet = stream.next(&mut self.sinks);
                    let at = if nodes == 1 { 0 } else { self.dice.below(nodes) as usize };
                    let Member { node, under_way, .. } = &mut self.members[at];
                    let port = node.port.as_mut().expect("streams need shared memory");
                    match port.push(packet.side, TAGS + index as u64, packet.frame()) {
                        Ok(()) => under_way[index] += 1,
                        Err(_) => stream.under_way -= 1,
                    }
                }
            }
            self.members.iter_mut().filter_map(|it| it.node.port.as_mut()).for_each(ShmPeer::flush);
            self.collect();
        }
    }

    /// Collects from all nodes, and naps if they have sent little.
    fn collect(&mut self) {
        let Self { members, streams, sinks, .. } = self;
        if members.iter_mut().map(|it| it.collect(streams, sinks)).sum::<usize>() < TAKEN_MAX / 4 {
            std::thread::sleep(NAP);
        }
    }

    /// Waits for the packets that are under way, and ends the streams.
    pub(super) fn finish(&mut self) -> Result<Vec<Tally>, LabError> {
        let began = Instant::now();
        while self.streams.iter().any(|stream| stream.under_way > 0) {
            if began.elapsed() > TIMEOUT {
                return Err(self.late("a node has neither sent nor dropped some packets"));
            }
            self.collect();
        }
        Ok(self.streams.drain(..).map(|stream| stream.tally).collect())
    }

    /// Sends a node a signal, and the streams until it has ended. Returns it with all that it sent.
    pub(super) fn end_node(&mut self, at: usize, signal: Signal) -> Result<Member, LabError> {
        let began = Instant::now();
        self.members[at].node.signal(signal)?;
        self.send_until(|bed| bed.members[at].node.has_ended() || began.elapsed() > TIMEOUT);
        let mut member = self.members.remove(at);
        if !member.node.has_ended() {
            return Err(self.late(format!("{} has not ended", member.node.name)));
        }
        while member.collect(&mut self.streams, &mut self.sinks) > 0 {}
        self.streams.iter_mut().zip(member.under_way).for_each(|(it, lost)| it.under_way -= lost);
        Ok(member)
    }
}
