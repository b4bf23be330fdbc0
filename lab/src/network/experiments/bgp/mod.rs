//! Nodes attract their traffic by BGP, from FRR on one side and BIRD on the other. Nodes are added,
//! restarted, killed and stopped while clients download files. No download may fail.
//!
//! BIRD on the same hosts, with the same BFD, shows how fast the routers drop another speaker.

pub(super) mod daemons;
pub(super) mod nodes;
mod report;
pub(super) mod segments;
pub(super) mod table;
mod unnumbered;

use super::Options;
use crate::network::address_plan::{Host, SERVER_V6};
use crate::network::config::DownloadsConfig;
use crate::network::downloads::{self, Download};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::report::LabReport;
use crate::network::servers::{CONTENT, WebServer};
use crate::network::slow_link::SlowLink;
use crate::network::stream::{Count, Stream};
use crate::network::system_under_test::{Daemon, System, until, wait_for_ping};
use daemons::Brand;
use nodes::Nodes;
use rustix::process::Signal;
use segments::{SEGMENTS, until_next_hops};
use serde::Serialize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The downloads that run again and again during each step.
const DOWNLOADS: DownloadsConfig =
    DownloadsConfig { count: 16, at_once: 16, size_kb: 2_000, link_mbit_s: 100 };
/// Packets per second of the stream that shows losses.
const STREAM_RATE: u32 = 2_000;
/// Time in which flows open before a step. BFD of a new session also reaches its interval then.
const CALM: Duration = Duration::from_secs(2);
/// A cluster needs a majority while one node is gone.
const HOSTS_MIN: u16 = 3;

/// How the hosts are attached to each router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Links {
    Shared,
    Unnumbered,
}

/// What happens to the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Step {
    /// The last host gets its node.
    Added,
    /// Each node ends in good order and starts again.
    RollingRestart,
    /// SIGKILL. The kernel closes the sessions of BIRD, and knows nothing of a node's.
    Killed,
    /// SIGSTOP. To the routers that is like the loss of the host.
    Stopped,
}

impl Step {
    const ALL: [Self; 4] = [Self::Added, Self::RollingRestart, Self::Killed, Self::Stopped];

    const fn signal(self) -> Option<Signal> {
        match self {
            Self::Killed => Some(Signal::KILL),
            Self::Stopped => Some(Signal::STOP),
            Self::Added | Self::RollingRestart => None,
        }
    }
}

/// The results of one step between two routers.
struct Row {
    /// Inside and outside.
    routers: [Brand; 2],
    step: Step,
    downloads: Vec<Download>,
    packets: Count,
    /// Times until a router had dropped the node, and BIRD in its place.
    node_gone: Vec<Duration>,
    bird_gone: Vec<Duration>,
}

pub(super) fn run(lab: &Lab, options: &Options, links: Links) -> Result<LabReport, LabError> {
    check_hosts(lab)?;
    let server = WebServer::start(lab, u64::from(DOWNLOADS.size_kb) * 1000)?;
    let _link = SlowLink::set(lab, DOWNLOADS)?;
    let mut rows = Vec::new();
    for routers in [[Brand::Frr, Brand::Bird], [Brand::Bird, Brand::Frr]] {
        let round =
            Round { lab, links, routers, rounds: options.rounds.count, checksum: server.checksum };
        let found = round.run();
        lab.clear()?;
        rows.extend(found?);
    }
    let name = if links == Links::Shared { "bgp" } else { "bgp-unnumbered" };
    Ok(LabReport { name, ..report::of(&rows) })
}

pub(super) fn check_hosts(lab: &Lab) -> Result<(), LabError> {
    let few = format!("this experiment needs a lab with `nodes = {HOSTS_MIN}` or more");
    if lab.config.nodes < HOSTS_MIN { Err(LabError::Failed(few)) } else { Ok(()) }
}

/// All steps between two routers.
struct Round<'a> {
    lab: &'a Lab,
    links: Links,
    routers: [Brand; 2],
    /// How often a host is killed, and stopped.
    rounds: u32,
    checksum: u32,
}

impl Round<'_> {
    fn run(&self) -> Result<Vec<Row>, LabError> {
        let Self { lab, routers, .. } = *self;
        let mut daemons = Vec::new();
        for (segment, brand) in SEGMENTS.iter().zip(routers) {
            daemons.extend(match self.links {
                Links::Shared => segment.create(lab).and_then(|()| brand.start(lab, segment))?,
                Links::Unnumbered => segment
                    .prepare(lab)
                    .and_then(|()| unnumbered::start_router(lab, brand, segment))?,
            });
        }
        let name = format!("{} inside, {} outside", routers[0].name(), routers[1].name());
        eprintln!("{name}: BIRD on the hosts ...");
        let of_bird: Result<Vec<_>, _> = Step::ALL.iter().map(|it| self.harm_bird(*it)).collect();
        let of_bird = of_bird?;
        let mut nodes = Nodes::new(lab)?;
        nodes.links = self.links;
        let bgp = match self.links {
            Links::Shared => nodes::sessions_with_routers(lab)?,
            Links::Unnumbered => unnumbered::router_of_nodes(),
        };
        (1..lab.config.nodes).try_for_each(|host| nodes.start(host, &bgp))?;
        until_next_hops(lab, lab.config.nodes - 1)?;
        wait_for_ping(lab, System::Cluster)?;
        until("a way for IPv6", || {
            Ok(expect(lab.command(Host::Clients, "ping").args(["-c1", "-W1", SERVER_V6])).is_ok())
        })?;
        let row = |(step, bird_gone)| {
            eprintln!("{name}: {} ...", report::words(step));
            let mut node_gone = Vec::new();
            let work = || self.take(step, &mut nodes, &bgp).map(|times| node_gone = times);
            let (downloads, packets) = self.under_load(work)?;
            Ok(Row { routers, step, downloads, packets, node_gone, bird_gone })
        };
        Step::ALL.into_iter().zip(of_bird).map(row).collect()
    }

    /// Harms the speaker of the last host. Returns the time until each router has dropped it.
    fn harm(&self, speaker: &Daemon, signal: Signal) -> Result<[Duration; 2], LabError> {
        std::thread::sleep(CALM);
        let began = Instant::now();
        speaker.signal(signal);
        Ok(until_next_hops(self.lab, self.lab.config.nodes - 1)?.map(|gone| gone - began))
    }

    /// Takes a step with BIRD in the place of the nodes, if the step harms one.
    fn harm_bird(&self, step: Step) -> Result<Vec<Duration>, LabError> {
        let lab = self.lab;
        let last = self.lab.config.nodes;
        let Some(signal) = step.signal().filter(|_| self.links == Links::Shared) else {
            return Ok(Vec::new());
        };
        let others: Result<Vec<_>, _> =
            (1..last).map(|it| daemons::start_bird_host(lab, it)).collect();
        let others = others?;
        let mut times = Vec::new();
        for _ in 0..self.rounds {
            let bird = daemons::start_bird_host(lab, last)?;
            until_next_hops(lab, last)?;
            // BIRD starts BFD with one packet a second.
            std::thread::sleep(CALM);
            times.extend(self.harm(&bird, signal)?);
        }
        drop(others);
        until_next_hops(lab, 0)?;
        for host in 1..=last {
            lab.ip(Host::Node(host), "addr flush dev inside\naddr flush dev outside\n")?;
        }
        // The routers remember the Ethernet addresses of the hosts' kernels.
        SEGMENTS.iter().try_for_each(|it| lab.ip(it.router, "neigh flush dev segment\n"))?;
        Ok(times)
    }

    /// Takes a step with the nodes. Returns the times until a router has dropped a harmed one.
    fn take(
        &self,
        step: Step,
        nodes: &mut Nodes<'_>,
        bgp: &str,
    ) -> Result<Vec<Duration>, LabError> {
        let last = self.lab.config.nodes;
        let hosts = match step {
            Step::Added => vec![last],
            Step::RollingRestart => (1..=last).collect(),
            Step::Killed | Step::Stopped => vec![last; self.rounds as usize],
        };
        let mut times = Vec::new();
        for host in hosts {
            if let Some(mut node) = nodes.running.remove(&host) {
                match step.signal() {
                    Some(signal) => times.extend(self.harm(&node, signal)?),
                    None => {
                        node.signal(Signal::TERM);
                        until("the end of a node", || Ok(!node.is_alive()))?;
                    }
                }
            }
            nodes.start(host, bgp)?;
            until_next_hops(self.lab, last)?;
            nodes.until_watched(host)?;
        }
        Ok(times)
    }

    /// Does some work while clients download files and send a stream.
    fn under_load(
        &self,
        work: impl FnOnce() -> Result<(), LabError>,
    ) -> Result<(Vec<Download>, Count), LabError> {
        let has_ended = AtomicBool::new(false);
        let download = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
            let mut all = Vec::new();
            while !has_ended.load(Ordering::Relaxed) {
                let some = downloads::run(self.lab, DOWNLOADS, self.checksum, CONTENT, None);
                all.extend(runtime.block_on(some)?.each);
            }
            Ok::<_, LabError>(all)
        };
        let mut stream = Stream::start(self.lab)?;
        stream.begin_phase(STREAM_RATE);
        let (worked, downloads) = std::thread::scope(|scope| {
            let downloads = scope.spawn(download);
            std::thread::sleep(CALM);
            let worked = work();
            has_ended.store(true, Ordering::Relaxed);
            (worked, downloads.join().expect("downloads do not panic"))
        });
        let (counts, _) = stream.end();
        worked.and(downloads).map(|downloads| (downloads, counts[0]))
    }
}
