//! The parts that compare rates: `throughput`, `flood` and `metering`.
//!
//! Each has one node with one packet thread, so that two processors are enough. The machine's speed
//! drifts, so the two sides of a comparison take turns, and change their order in each round.

use super::node::Setup;
use super::report::{Comparison, Findings};
use super::stream::{FLOOD_FACTOR, Stream, Tally};
use super::tenant::{Limits, SMALL_FLOWS, Tenant};
use super::testbed::Testbed;
use super::{Plan, TIMEOUT, failed};
use crate::network::error::LabError;
use crate::usage::{own_processor_time, processor_time, thread_time};
use serde::Serialize;
use std::time::{Duration, Instant};

/// Fills the caches, and uses up the burst of a quota.
const WARM_UP: Duration = Duration::from_millis(200);
/// The known flows of the measured tenant beside a flood, and of the metered chain.
const KNOWN_FLOWS: u32 = 4_000;
/// Most new flows of one measurement, which ends when they are used up. Shorter ones have fewer.
const NEW_FLOWS_MAX: u32 = 200_000;
/// The quotas of the tenant that floods.
const LIMITS: Limits = Limits { packets_per_s: 30_000, new_flows_per_s: 2_000 };
/// The rate of new flows at which metering and records are measured.
const METERED_FLOWS_PER_S: u32 = 100_000;

/// One measurement of a stream.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Reading {
    pub(super) seconds: f64,
    /// Processor time of the packet thread, of the whole node, and of generator and sinks.
    pub(super) pipe_seconds: f64,
    pub(super) node_seconds: f64,
    pub(super) generator_seconds: f64,
    /// The measured stream, and then those beside it.
    pub(super) streams: Vec<Tally>,
}

/// Sends streams until the time is over or one of them is used up.
fn measure(bed: &mut Testbed, streams: Vec<Stream>, time: Duration) -> Result<Reading, LabError> {
    let pid = bed.members[0].node.pid();
    let times = || [thread_time(pid, "pipe-0"), processor_time(pid), own_processor_time()];
    let before = times();
    let began = Instant::now();
    bed.begin(streams);
    bed.send_until(|bed| {
        // On a busy machine a short time may be over before the first packet.
        let limit = if bed.streams[0].tally.passed > 0 { time } else { TIMEOUT };
        began.elapsed() >= limit || bed.streams.iter().any(Stream::is_used_up)
    });
    let streams = bed.finish()?;
    let seconds = began.elapsed().as_secs_f64();
    let after = times();
    let [pipe_seconds, node_seconds, generator_seconds] =
        [0, 1, 2].map(|at| after[at].saturating_sub(before[at]).as_secs_f64());
    Ok(Reading { seconds, pipe_seconds, node_seconds, generator_seconds, streams })
}

/// Measures `N` figures in each round, without a difference (`false`) and with it.
fn take_turns<const N: usize>(
    plan: &Plan,
    mut measure: impl FnMut(bool) -> Result<[Reading; N], LabError>,
) -> Result<[Comparison; N], LabError> {
    let mut all = [(); N].map(|()| Comparison::default());
    for round in 0..plan.rounds.count {
        for differs in [round % 2 == 1, round % 2 == 0] {
            for (comparison, reading) in all.iter_mut().zip(measure(differs)?) {
                if differs { &mut comparison.with } else { &mut comparison.without }.push(reading);
            }
        }
    }
    Ok(all)
}

/// Starts a node with these tenants and their known flows.
fn prepare(setup: Setup, tenants: &[Tenant]) -> Result<Testbed, LabError> {
    let mut bed = Testbed::start(setup)?;
    bed.apply(tenants)?;
    bed.exchange(tenants)?;
    Ok(bed)
}

fn new_flows_max(plan: &Plan) -> u32 {
    (f64::from(NEW_FLOWS_MAX) * plan.rounds.time.as_secs_f64().min(1.0)) as u32
}

/// Returns the known flows that suit the length of the run.
fn known_flows(plan: &Plan) -> u32 {
    KNOWN_FLOWS.min(new_flows_max(plan) / 50)
}

pub(super) fn of_many_tenants(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    let many: Vec<_> = (1..=plan.tenants).map(Tenant::small).collect();
    let flows = u32::from(plan.tenants) * SMALL_FLOWS;
    let one = [Tenant::large(1, flows, 0)];
    // Both nodes have tables of one size.
    let setup = Setup::new(1, &many);
    let mut beds = [prepare(setup.clone(), &one)?, prepare(setup, &many)?];
    let [comparison] = take_turns(plan, |has_many| {
        let bed = &mut beds[usize::from(has_many)];
        let known =
            |bed: &Testbed| vec![Stream::known(&bed.sinks, if has_many { &many } else { &one })];
        let [first, second] = [known(bed), known(bed)];
        measure(bed, first, WARM_UP)?;
        Ok([measure(bed, second, plan.rounds.time)?])
    })?;
    beds.iter().for_each(|bed| findings.judge_sinks("throughput", &bed.sinks));
    let note = format!(
        "{} tenants against one; {flows} flows in both directions, in one random order",
        plan.tenants
    );
    findings.compare("packets/s of many tenants", &comparison, "0.9", &note);
    Ok(())
}

pub(super) fn beside_a_flood(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    let tenant = Tenant::large(1, known_flows(plan), new_flows_max(plan));
    let both = [tenant, Tenant::flooding(2, LIMITS)];
    let [known, new] = take_turns(plan, |floods| {
        // New flows fill the table, so each turn has a new node.
        let mut bed = prepare(Setup::new(1, &both), &both)?;
        let mut beside = |own: &dyn Fn(&Testbed) -> Stream, time| {
            let mut streams = vec![own(&bed)];
            streams.extend(
                floods.then(|| Stream::flood(&bed.sinks, both[1], LIMITS)).into_iter().flatten(),
            );
            measure(&mut bed, streams, time)
        };
        let known = |bed: &Testbed| Stream::known(&bed.sinks, &[tenant]);
        let new = |bed: &Testbed| Stream::new_flows(&bed.sinks, &[tenant], new_flows_max(plan));
        beside(&known, WARM_UP)?;
        let readings = [beside(&known, plan.rounds.time)?, beside(&new, plan.rounds.time)?];
        findings.judge_sinks("flood", &bed.sinks);
        Ok(readings)
    })?;
    for (name, comparison) in
        [("packets/s beside a flood", known), ("new flows/s beside a flood", new)]
    {
        let [sent, passed] = comparison.beside_per_s();
        let note = format!(
            "the flood aims at {FLOOD_FACTOR} times its quota, a third in new flows: {sent} \
             packets/s, of which {passed} pass"
        );
        findings.compare(name, &comparison, "0.95", &note);
    }
    Ok(())
}

pub(super) fn with_metering(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    // A cluster with a tenant always meters, so both sides use the cluster's own chain.
    let own = [Tenant::large(0, known_flows(plan), 2 * new_flows_max(plan))];
    let [known, new] = take_turns(plan, |meters| {
        let records = tempfile::tempdir().map_err(failed)?;
        let records_path = meters.then(|| records.path().to_owned());
        let mut bed = prepare(Setup { records: records_path, ..Setup::new(1, &own) }, &own)?;
        if meters {
            bed.ask(async |client| client.start_metering().await)?;
        }
        let known = |bed: &Testbed| Stream::known(&bed.sinks, &own);
        let new = |bed: &Testbed| Stream::new_flows(&bed.sinks, &own, new_flows_max(plan));
        let streams = vec![known(&bed)];
        measure(&mut bed, streams, WARM_UP)?;
        let streams = vec![known(&bed), new(&bed).at(METERED_FLOWS_PER_S)];
        let mixed = measure(&mut bed, streams, plan.rounds.time)?;
        let streams = vec![new(&bed)];
        let only_new = measure(&mut bed, streams, plan.rounds.time)?;
        findings.judge_sinks("metering", &bed.sinks);
        Ok([mixed, only_new])
    })?;
    let [_, passed] = known.beside_per_s();
    let note =
        format!("with metering and NAT records against neither, beside {passed} new flows/s");
    findings.compare("packets/s with metering", &known, "0.95", &note);
    findings.compare("new flows/s with metering", &new, "0.95", "as many as the node takes");
    Ok(())
}
