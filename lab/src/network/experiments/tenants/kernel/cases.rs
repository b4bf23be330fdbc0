//! Checks equal hosts with flows in the kernel, through a change, a removal and a kill.

use super::super::failed;
use super::super::ledger::Ledger;
use super::super::report::Findings;
use super::super::testbed::Testbed;
use super::flows::{Datagrams, Download};
use super::network::{NODES, Network, SITES};
use super::{apply, packet_counts};
use crate::network::error::LabError;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The port of all hosts, so that only the VLAN tells their flows apart.
const PORT: u16 = 4000;
/// The bytes of a download in one turn. Larger bursts could overflow a queue behind the node.
const TURN_BYTES: usize = 8_000;
/// The turns of one look at the kernel's share, and the least ones after an event.
const TURNS: u64 = 200;
/// Only the owner forwards a flow in the kernel, and it gets a third of the packets.
const KERNEL_PERCENT_MIN: f64 = 20.0;
const KERNEL_TIMEOUT: Duration = Duration::from_secs(20);
/// Indexes of [`SITES`]. The removed tenant is the last one.
const CHANGED: usize = 1;
const REMOVED: usize = 2;

struct Run<'a> {
    network: &'a Network,
    bed: Testbed,
    /// Both are in the order of [`SITES`], and lose the removed tenant.
    datagrams: Vec<Datagrams>,
    downloads: Vec<Download>,
}

struct Step<'a> {
    name: &'static str,
    check: fn(&mut Run<'a>) -> Result<(), LabError>,
}

pub(super) fn run(
    network: &Network,
    bed: Testbed,
    findings: &mut Findings,
) -> Result<(), LabError> {
    let mut run = Run { network, bed, datagrams: Vec::new(), downloads: Vec::new() };
    for host in &network.hosts {
        run.datagrams.push(Datagrams::open(network, host, PORT)?);
        run.downloads.push(Download::open(network, host, PORT)?);
    }
    for Step { name, check } in [
        Step { name: "kernel: equal hosts", check: Run::keep_apart },
        Step { name: "kernel: exact usage", check: Run::compare_usage },
        Step { name: "kernel: changed tenant", check: Run::change },
        Step { name: "kernel: removed tenant", check: Run::remove },
        Step { name: "kernel: usage after both", check: Run::compare_usage },
        Step { name: "kernel: killed node", check: Run::kill },
    ] {
        findings.verdict(name, check(&mut run).err().map(|error| error.to_string()));
    }
    Ok(())
}

impl Run<'_> {
    fn keep_apart(&mut self) -> Result<(), LabError> {
        self.enter_kernel()?;
        without_loss(&self.datagrams, &mut self.downloads, || Ok(()))
    }

    fn compare_usage(&mut self) -> Result<(), LabError> {
        let ledger = Ledger::read(&self.bed)?;
        self.network.hosts.iter().try_for_each(|host| {
            let name = host.site.name;
            let metered = ledger.named(name);
            let arrived = self.network.arrived(host)?;
            if metered[..4] == arrived && !arrived.contains(&0) {
                return Ok(());
            }
            Err(failed(format!("{name} has the usage {:?}; {arrived:?} arrived", &metered[..4])))
        })
    }

    fn change(&mut self) -> Result<(), LabError> {
        self.enter_kernel()?;
        let file = SITES[CHANGED].file() + "[chain.firewall]\nrules = ['deny out tcp port 25']\n";
        without_loss(&self.datagrams, &mut self.downloads, || apply(&self.bed, file))?;
        self.enter_kernel()
    }

    fn remove(&mut self) -> Result<(), LabError> {
        self.enter_kernel()?;
        let flow = self.datagrams.remove(REMOVED);
        let mut download = self.downloads.remove(REMOVED);
        let host = &self.network.hosts[REMOVED];
        let mut before = [0; 4];
        without_loss(&self.datagrams, &mut self.downloads, || {
            // Its lines are in use until just before the removal.
            (0..TURNS).try_for_each(|turn| flow.exchange(turn).map(drop))?;
            self.bed.ask(async |client| client.remove_tenant(host.site.name).await)?;
            before = self.network.arrived(host)?;
            (0..TURNS).try_for_each(|_| flow.send())?;
            download.step().map(drop)
        })?;
        // The packets of the others have taken the same ways since, so none is still in a queue.
        self.enter_kernel()?;
        let after = self.network.arrived(host)?;
        if after == before {
            return Ok(());
        }
        Err(failed(format!("the counts of its hosts rose from {before:?} to {after:?}")))
    }

    /// Kills the first node. Packets may be lost meanwhile, but no flow.
    fn kill(&mut self) -> Result<(), LabError> {
        self.enter_kernel()?;
        talk_during(&self.datagrams, &mut self.downloads, || {
            self.bed.end_node(0, Signal::KILL)?;
            self.network.spread(2..=NODES)
        })?;
        self.enter_kernel()
    }

    /// Uses each flow alone, until the kernel forwards it.
    fn enter_kernel(&mut self) -> Result<(), LabError> {
        for ((flow, download), site) in self.datagrams.iter().zip(&mut self.downloads).zip(SITES) {
            until_in_kernel(&self.bed, &format!("UDP of {}", site.name), |turn| {
                let has_passed = flow.exchange(turn)?;
                has_passed.then_some(()).ok_or_else(|| failed(format!("{} lost UDP", site.name)))
            })?;
            let name = format!("TCP of {}", site.name);
            until_in_kernel(&self.bed, &name, |_| download.pass(TURN_BYTES))?;
        }
        Ok(())
    }
}

fn until_in_kernel(
    bed: &Testbed,
    name: &str,
    mut turn: impl FnMut(u64) -> Result<(), LabError>,
) -> Result<(), LabError> {
    let began = Instant::now();
    while began.elapsed() < KERNEL_TIMEOUT {
        let before = packet_counts(bed)?;
        (0..TURNS).try_for_each(&mut turn)?;
        if packet_counts(bed)?.since(before).kernel_percent() >= Some(KERNEL_PERCENT_MIN) {
            return Ok(());
        }
    }
    Err(failed(format!("{name} does not enter the kernel path")))
}

fn without_loss(
    datagrams: &[Datagrams],
    downloads: &mut [Download],
    event: impl FnOnce() -> Result<(), LabError>,
) -> Result<(), LabError> {
    let lost = talk_during(datagrams, downloads, event)?;
    match lost.iter().zip(SITES).find(|(lost, _)| **lost > 0) {
        Some((lost, site)) => Err(failed(format!("{} lost {lost} datagrams", site.name))),
        None => Ok(()),
    }
}

/// Uses all flows during an event and after it. Returns the lost datagrams of each tenant.
fn talk_during(
    datagrams: &[Datagrams],
    downloads: &mut [Download],
    event: impl FnOnce() -> Result<(), LabError>,
) -> Result<Vec<u64>, LabError> {
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads = datagrams.iter().zip(downloads);
        let threads = threads.map(|(flow, it)| scope.spawn(move || talk(flow, it, is_over)));
        let threads = Vec::from_iter(threads);
        let outcome = event();
        is_over.store(true, Ordering::Relaxed);
        let ends = threads.into_iter().map(|it| it.join().expect("a flow does not panic"));
        outcome.and(ends.collect())
    })
}

/// Returns the lost datagrams. It ends after [`TURNS`] good turns that follow the event.
fn talk(flow: &Datagrams, download: &mut Download, is_over: &AtomicBool) -> Result<u64, LabError> {
    /// Ends the wait for a flow that never returns.
    const LOST_MAX: u64 = 10;
    let mut lost = 0;
    let mut passed_after = 0;
    for turn in 0.. {
        if flow.exchange(turn)? {
            passed_after += u64::from(is_over.load(Ordering::Relaxed));
        } else {
            lost += 1;
        }
        download.pass(TURN_BYTES)?;
        if passed_after == TURNS || lost == LOST_MAX {
            break;
        }
    }
    Ok(lost)
}
