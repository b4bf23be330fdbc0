//! The faults of a soak, one at a time. Each records the outage that the manual allows it.
//!
//! A wrong clock records none, and a slow disk only if the nodes have counted packets that waited
//! too long.

use super::changes::Action;
use super::disks::Limit;
use super::features::active_backends;
use super::history::{Harm, Span};
use super::runner::Runner;
use super::schedule::Target;
use super::settings::{FAILOVER_MS, NOTICE_MS, SECOND_GATEWAY};
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::Metrics;
use crate::network::system_under_test::until;
use nearstate_text::span;
use rustix::process::Signal;
use std::time::Duration;

/// The limits of a slow disk, in writes a second.
const SLOW_WRITES_PER_S: [u32; 3] = [10, 30, 100];
/// The sizes of the jumps of a clock. The largest one changes the date.
const JUMPS_S: [i64; 3] = [30, 3600, 25 * 3600];
/// The rules that cut a host off from the other nodes.
const PARTITION: &str = "table inet partition {\n\
    chain in { type filter hook input priority 0; iifname control drop; }\n\
    chain out { type filter hook output priority 0; oifname control drop; }\n}\n";

pub(super) struct Fault {
    pub(super) name: &'static str,
    pub(super) ends: Ends,
    /// Tries whether this machine can make the fault. An error is the reason to leave it out.
    pub(super) trial: fn(&mut Runner<'_>) -> Result<(), LabError>,
    pub(super) begin: Action,
    pub(super) end: Action,
}

/// The processes of nodes that a fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ends {
    None,
    One,
    All,
}

const fn fault(name: &'static str, ends: Ends, begin: Action, end: Action) -> Fault {
    Fault { name, ends, trial: |_| Ok(()), begin, end }
}

pub(super) const FAULTS: &[Fault] = &[
    fault("kill", Ends::One, kill, start),
    fault("restart", Ends::One, shut_down, start),
    fault("kill of all nodes", Ends::All, kill_all, start_all),
    fault("pause", Ends::None, pause, resume),
    fault("cut link", Ends::None, cut_link, repair_link),
    fault("partition", Ends::None, cut_off, reconnect),
    fault("dead backend", Ends::None, kill_backend, start_backend),
    fault("dead gateway", Ends::None, silence_gateway, repair_gateway),
    Fault { trial: try_slow_disk, ..fault("slow disk", Ends::None, slow_disk, free_disk) },
    Fault { trial: try_clock, ..fault("wrong clock, ahead", Ends::None, jump_ahead, jump_home) },
    Fault { trial: try_clock, ..fault("wrong clock, behind", Ends::None, jump_back, jump_home) },
];

/// Records the failover that begins now.
fn allow_failover(runner: &Runner<'_>) {
    let from_ms = runner.recorder.now_ms();
    runner.recorder.outage(Harm::Packets, Span { from_ms, to_ms: from_ms + FAILOVER_MS });
}

/// Takes a node out of the routes after the time that monitoring would need.
fn notice_loss(runner: &mut Runner<'_>, node: u16, what: &str) -> Result<String, LabError> {
    std::thread::sleep(Duration::from_millis(NOTICE_MS));
    runner.network.route_to_all_but(Some(node))?;
    Ok(format!("n{node} {what}"))
}

fn take_back(runner: &mut Runner<'_>, node: u16) -> Result<String, LabError> {
    runner.node(node).until_ready()?;
    runner.network.route_to_all_but(None)?;
    Ok(format!("n{node} is ready again"))
}

fn kill(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    allow_failover(runner);
    runner.node(node).kill();
    notice_loss(runner, node, "has got SIGKILL")
}

/// A durable node hands nothing over, so its flows wait as after a crash.
fn shut_down(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.network.route_to_all_but(Some(node))?;
    allow_failover(runner);
    runner.node(node).shut_down();
    allow_failover(runner);
    Ok(format!("n{node} has ended after SIGTERM"))
}

fn start(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.node(node).start()?;
    take_back(runner, node)
}

fn kill_all(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    runner.nodes.iter_mut().for_each(|node| node.kill());
    Ok("all nodes have got SIGKILL".to_owned())
}

fn start_all(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let started = runner.start_nodes();
    runner.recorder.outage(Harm::Everything, runner.recorder.since(runner.step_began_ms));
    allow_failover(runner);
    started.map(|()| "all nodes are ready again".to_owned())
}

fn pause(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    allow_failover(runner);
    runner.node(node).signal(Signal::STOP);
    notice_loss(runner, node, "has got SIGSTOP")
}

fn resume(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.node(node).signal(Signal::CONT);
    take_back(runner, node)
}

fn cut_link(runner: &mut Runner<'_>, target: Target) -> Result<String, LabError> {
    let link = target.one_of(&["inside", "outside"]);
    allow_failover(runner);
    runner.lab.ip(Host::Node(target.node), &format!("link set {link} down\n"))?;
    notice_loss(runner, target.node, &format!("has lost its {link} link"))
}

fn repair_link(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.lab.ip(Host::Node(node), "link set inside up\nlink set outside up\n")?;
    take_back(runner, node)
}

fn cut_off(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    allow_failover(runner);
    runner.lab.nft(Host::Node(node), PARTITION)?;
    notice_loss(runner, node, "is cut off from the other nodes")
}

fn reconnect(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.lab.nft(Host::Node(node), "delete table inet partition\n")?;
    take_back(runner, node)
}

pub(super) fn set_gateway(runner: &Runner<'_>, verb: &str) -> Result<(), LabError> {
    runner.lab.ip(Host::Outer, &format!("addr {verb} {SECOND_GATEWAY}/32 dev lo\n"))
}

fn until_gateway(runner: &Runner<'_>, is_silent: bool) -> Result<(), LabError> {
    let metric = format!("nearstate_next_hop_silent{{address=\"{SECOND_GATEWAY}");
    runner.nodes.iter().try_for_each(|node| {
        until("the second gateway", || {
            Ok(Metrics::read(node.number)?.sum(&metric) == u64::from(is_silent))
        })
    })
}

/// The gateway still forwards, so its flows must lose nothing while they move to the other one.
fn silence_gateway(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    set_gateway(runner, "del")?;
    until_gateway(runner, true).map(|()| format!("all nodes avoid {SECOND_GATEWAY}"))
}

fn repair_gateway(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    set_gateway(runner, "replace")?;
    until_gateway(runner, false).map(|()| format!("{SECOND_GATEWAY} answers again"))
}

/// Waits until all nodes have this verdict on a backend.
fn until_verdict(runner: &Runner<'_>, backend: &str, is_up: bool) -> Result<(), LabError> {
    let metric = format!("nearstate_backend_up{{backend=\"{backend}\"");
    runner.nodes.iter().try_for_each(|node| {
        let has_verdict = || Ok(Metrics::read(node.number)?.sum(&metric) == u64::from(is_up));
        until(&format!("the verdict of n{} on {backend}", node.number), has_verdict)
    })
}

fn kill_backend(runner: &mut Runner<'_>, target: Target) -> Result<String, LabError> {
    let backend = target.one_of(&active_backends(&runner.variant));
    until_verdict(runner, backend, true)?;
    runner.dead_backend = Some(backend);
    runner.servers.kill(backend);
    let found = until_verdict(runner, backend, false);
    let to_ms = runner.recorder.now_ms() + NOTICE_MS;
    runner.recorder.outage(Harm::Backend, Span { from_ms: runner.step_began_ms, to_ms });
    found.map(|()| format!("{backend} was killed, and all nodes know it"))
}

fn start_backend(runner: &mut Runner<'_>, _: Target) -> Result<String, LabError> {
    let backend = runner.dead_backend.take().expect("the fault has begun");
    runner.servers.start_backend(backend)?;
    until_verdict(runner, backend, true).map(|()| format!("{backend} is up again"))
}

fn try_slow_disk(runner: &mut Runner<'_>) -> Result<(), LabError> {
    runner.nodes.iter().try_for_each(|node| node.disk.limit(runner.lab, 0).map(drop))
}

/// A disk with a limit.
pub(super) struct SlowDisk {
    limit: Limit,
    /// The result of [`late_packets`] before the limit.
    late_before: u64,
}

/// Returns the packets that all nodes have dropped because the store did not answer in time.
fn late_packets(runner: &Runner<'_>) -> Result<u64, LabError> {
    let series = "nearstate_dropped_packets_total{reason=\"store-unavailable\"";
    (1..=runner.lab.config.nodes).map(|node| Ok(Metrics::read(node)?.sum(series))).sum()
}

fn slow_disk(runner: &mut Runner<'_>, target: Target) -> Result<String, LabError> {
    let lab = runner.lab;
    let writes_per_s = target.one_of(&SLOW_WRITES_PER_S);
    let late_before = late_packets(runner)?;
    let node = runner.node(target.node);
    let limit = node.disk.limit(lab, writes_per_s)?;
    node.process().into_iter().try_for_each(|process| limit.apply_to(process))?;
    runner.slow_disk = Some(SlowDisk { limit, late_before });
    Ok(format!("the disk of n{} takes {writes_per_s} writes a second", target.node))
}

fn free_disk(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    let SlowDisk { limit, late_before } = runner.slow_disk.take().expect("the fault has begun");
    let writes = limit.writes();
    drop(limit);
    if writes == 0 {
        return Err(LabError::Failed(format!("no write of n{node} has met the limit")));
    }
    runner.node(node).until_ready()?;
    let late = late_packets(runner)?.saturating_sub(late_before);
    if late > 0 {
        runner.recorder.outage(Harm::NewFlows, runner.recorder.since(runner.step_began_ms));
    }
    Ok(format!("the disk of n{node} is fast again, after {writes} slow writes and {late} drops"))
}

/// Only another program may be blind to a jump. For this one, that is a failure of the step.
fn try_clock(runner: &mut Runner<'_>) -> Result<(), LabError> {
    let has_other_program = runner.has_other_program;
    let clock = &runner.node(1).clock;
    clock.check_installed()?;
    if !has_other_program {
        return Ok(());
    }
    clock.jump_to(JUMPS_S[0]).and_then(|()| clock.jump_to(0))
}

fn jump_ahead(runner: &mut Runner<'_>, target: Target) -> Result<String, LabError> {
    jump(runner, target.node, target.one_of(&JUMPS_S))
}

fn jump_back(runner: &mut Runner<'_>, target: Target) -> Result<String, LabError> {
    jump(runner, target.node, -target.one_of(&JUMPS_S))
}

fn jump(runner: &mut Runner<'_>, node: u16, offset_s: i64) -> Result<String, LabError> {
    runner.node(node).clock.jump_to(offset_s)?;
    let direction = if offset_s > 0 { "ahead" } else { "back" };
    Ok(format!("n{node} has seen a jump {direction} by {}", span(offset_s.unsigned_abs() * 1000)))
}

fn jump_home(runner: &mut Runner<'_>, Target { node, .. }: Target) -> Result<String, LabError> {
    runner.node(node).clock.jump_to(0).map(|()| format!("the clock of n{node} is right again"))
}
