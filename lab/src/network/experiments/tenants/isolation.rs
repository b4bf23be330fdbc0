//! The part `isolation`: no packet crosses between tenants, and their usage is right, through a
//! flood, the kill of a node and the orderly end of another.

use super::ledger::{ByTenant, Ledger, time_ms};
use super::node::Setup;
use super::report::Findings;
use super::stream::{Stream, Tally};
use super::tenant::{Label, Limits, SMALL_NEW_FLOWS, Tenant};
use super::testbed::{Member, Testbed};
use super::{Plan, failed};
use crate::network::error::LabError;
use nearstate_store::host::clock::wall_ms;
use nearstate_text::{grouped, span};
use rustix::process::Signal;
use serde_json::json;
use std::time::Duration;

const NODES: u16 = 3;
/// The packets a second of all tenants but the flood, and those for mappings of other tenants.
const KNOWN_PER_S: u32 = 100_000;
const STRAYS_PER_S: u32 = 2_000;
/// The quotas of the tenant that floods.
const LIMITS: Limits = Limits { packets_per_s: 3_000, new_flows_per_s: 100 };

struct Run<'a> {
    bed: Testbed,
    /// The cluster's own chain, and all tenants but the flood.
    tenants: Vec<Tenant>,
    flooder: Tenant,
    /// The traffic lasts so long before an event, and so long after it.
    time: Duration,
    findings: &'a mut Findings,
}

pub(super) fn run(plan: &Plan, findings: &mut Findings) -> Result<(), LabError> {
    let mut tenants: Vec<_> = (0..=plan.tenants).map(Tenant::small).collect();
    tenants.iter_mut().skip(1).step_by(2).for_each(|tenant| tenant.has_own_outside = true);
    let flooder = Tenant::flooding(plan.tenants + 1, LIMITS);
    let all = [&tenants[..], &[flooder]].concat();
    let mut bed = Testbed::start(Setup::new(NODES, &all))?;
    bed.apply(&all)?;
    let repeated = bed.exchange(&all)?;
    let mut run = Run { bed, tenants, flooder, time: 2 * plan.rounds.time, findings };
    run.without_events(repeated)?;
    let missing = run.with_flood_and_kill()?;
    run.with_orderly_end(&missing)?;
    let sinks = &run.bed.sinks;
    let note =
        format!("{} tenants and the cluster's own chain, on {NODES} nodes", plan.tenants + 1);
    let result = format!("{} of {}", grouped(sinks.wrong), grouped(sinks.checked));
    run.findings.figure("packets that crossed", result, "0", Some(note));
    run.findings.detail("packets", json!({ "checked": sinks.checked, "crossed": sinks.wrong }));
    run.findings.judge_sinks("isolation", sinks);
    Ok(())
}

impl Run<'_> {
    /// Returns the known flows, and packets that come to a tenant's own outside for the mappings of
    /// its neighbours.
    fn usual_streams(&self) -> Vec<Stream> {
        let sinks = &self.bed.sinks;
        let pairs = self.tenants.windows(2).flat_map(|it| [(it[0], it[1]), (it[1], it[0])]);
        let strays = pairs.filter(|(wire, _)| wire.has_own_outside).flat_map(|(wire, other)| {
            let mappings = sinks.of(&other).mappings();
            mappings.map(move |(_, external)| wire.answer(Label::STRAY, external))
        });
        let strays = Stream::repeating(strays.collect()).at(STRAYS_PER_S);
        vec![Stream::known(sinks, &self.tenants).at(KNOWN_PER_S), strays]
    }

    fn packets_at_sinks(&self) -> u64 {
        self.bed.sinks.iter().map(|sink| sink.counts[0] + sink.counts[2]).sum()
    }

    /// Judges a ledger that must list so many crashes.
    fn judge(&mut self, name: &str, ledger: &Ledger, crashes: usize, fault: Option<String>) {
        let listed = ledger.crashes.len();
        let wrong_gaps = (listed != crashes).then(|| format!("{listed} gaps instead of {crashes}"));
        self.findings.case(name, fault.or(wrong_gaps));
        let got = self.packets_at_sinks();
        let metered = ledger.packets();
        let flows = ledger.flows();
        let all = json!({ "at_sinks": got, "metered": metered, "flows": flows, "gaps": listed });
        self.findings.detail(name, all);
    }

    fn row(&mut self, name: &str, ledger: &Ledger, target: &str, note: Option<String>) {
        let [metered, got] = [ledger.packets(), self.packets_at_sinks()].map(grouped);
        self.findings.figure(name, format!("{metered} of {got}"), target, note);
    }

    fn without_events(&mut self, repeated: u64) -> Result<(), LabError> {
        const NAME: &str = "usage before the kill";
        self.bed.begin(self.usual_streams());
        self.bed.send_for(self.time);
        self.bed.finish()?;
        let ledger = Ledger::read(&self.bed)?;
        let none = ByTenant::new();
        // A commit with an unknown outcome drops its packet, and counts no flow.
        let flows: u64 = self.bed.sinks.iter().map(|sink| sink.flows_sent()).sum();
        let lacks_flows = (ledger.flows() + repeated < flows)
            .then(|| format!("only {} of {flows} flows are metered", ledger.flows()));
        self.judge(NAME, &ledger, 0, ledger.fault(&self.bed.sinks, &none, &none).or(lacks_flows));
        self.row(NAME, &ledger, "exact", None);
        Ok(())
    }

    /// Kills the owner of the system shard, which has the usage. Returns what is missing then.
    fn with_flood_and_kill(&mut self) -> Result<ByTenant, LabError> {
        const NAME: &str = "usage after the kill";
        let map = self.bed.ask(async |client| client.map().await)?;
        let owner = map.shards.first().and_then(|system| system.owner).map(|(node, _)| node);
        let at = self.bed.members.iter().position(|it| Some(it.node.ready.node) == owner);
        let at = at.ok_or_else(|| failed("the system shard has no owner"))?;
        self.bed.members[at].deliveries = Some(Vec::new());

        let new_flows = self.tenants.len() as f64 * f64::from(SMALL_NEW_FLOWS);
        let new_per_s = (new_flows / 2.0 / self.time.as_secs_f64()).ceil() as u32;
        let mut streams = self.usual_streams();
        streams
            .push(Stream::new_flows(&self.bed.sinks, &self.tenants, SMALL_NEW_FLOWS).at(new_per_s));
        streams.extend(Stream::flood(&self.bed.sinks, self.flooder, LIMITS));
        self.bed.begin(streams);
        self.bed.send_for(self.time);
        let killed_ms = wall_ms();
        let killed = self.bed.end_node(at, Signal::KILL)?;
        self.bed.send_for(self.time);
        let tallies = self.bed.finish()?;
        self.judge_flood(&tallies);
        // Each flow must go on, with the mapping that it had.
        self.bed.exchange(&self.tenants)?;

        let ledger = Ledger::read(&self.bed)?;
        let gap = ledger.crashes.iter().find(|gap| gap.node == killed.node.name);
        let ends = gap.and_then(|gap| time_ms(&gap.from).zip(time_ms(&gap.until)));
        let in_gap = sent_since(&killed, ends.map_or(u64::MAX, |(from_ms, _)| from_ms));
        let ends_early = ends.is_none_or(|(_, until_ms)| until_ms < killed_ms);
        let uncovered = ends_early.then(|| format!("no gap covers the kill: {:?}", ledger.crashes));
        let fault = uncovered.or(ledger.fault(&self.bed.sinks, &ByTenant::new(), &in_gap));
        self.judge(NAME, &ledger, 1, fault);
        let missing = ledger.missing(&self.bed.sinks);
        let [lacking, sent] =
            [&missing, &in_gap].map(|all| all.values().map(|it| it[0] + it[2]).sum::<u64>());
        let length_ms = gap.map_or(0, |gap| gap.length_ms);
        let note = format!(
            "{} packets are missing; the node has sent {} in its listed gap of {}",
            grouped(lacking),
            grouped(sent),
            span(length_ms)
        );
        self.row(NAME, &ledger, "within the gap", Some(note));
        let figures = json!({ "length_ms": length_ms, "sent": sent, "missing": lacking });
        self.findings.detail("gap", figures);
        Ok(missing)
    }

    /// The last two streams are the flood.
    fn judge_flood(&mut self, tallies: &[Tally]) {
        let (others, flood) = tallies.split_at(tallies.len() - 2);
        let [of_others, of_flood] =
            [others, flood].map(|all| all.iter().map(Tally::over_quota).sum::<u64>());
        let is_limited = (of_flood == 0).then(|| "no packet of the flood met a quota".to_owned());
        let spreads = (of_others > 0).then(|| format!("{of_others} packets of others met a quota"));
        self.findings.case("flood", is_limited.or(spreads));
        let sent: u64 = flood.iter().map(|tally| tally.sent).sum();
        let result = format!("{} of {}", grouped(of_flood), grouped(sent));
        let note = format!("packets of other tenants that a quota has dropped: {of_others}");
        self.findings.figure("flood, dropped by its quotas", result, "", Some(note));
        let names = ["known", "strays", "new_flows", "flood_known", "flood_new_flows"];
        let named: std::collections::BTreeMap<_, _> = names.into_iter().zip(tallies).collect();
        self.findings.detail("streams around the kill", json!(named));
    }

    /// Replaces the killed node, and ends another one under traffic. Nothing more may be missing.
    fn with_orderly_end(&mut self, missing: &ByTenant) -> Result<(), LabError> {
        const NAME: &str = "usage after an orderly end";
        self.bed.add_nodes(1)?;
        self.bed.begin(self.usual_streams());
        self.bed.send_for(self.time);
        self.bed.end_node(0, Signal::TERM)?;
        self.bed.send_for(self.time);
        self.bed.finish()?;
        self.bed.exchange(&self.tenants)?;
        let ledger = Ledger::read(&self.bed)?;
        self.judge(NAME, &ledger, 1, ledger.fault(&self.bed.sinks, missing, missing));
        self.row(NAME, &ledger, "no more missing", None);
        Ok(())
    }
}

/// Adds up what the sinks have got from a node since a time.
fn sent_since(member: &Member, from_ms: u64) -> ByTenant {
    let mut sums = ByTenant::new();
    for (_, delivery) in member.deliveries.iter().flatten().filter(|(ms, _)| *ms >= from_ms) {
        delivery.add_to(sums.entry(delivery.tenant).or_default());
    }
    sums
}
