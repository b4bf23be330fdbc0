//! Carries out the steps of a schedule, and watches the nodes between them.

use super::changes::{self, Change};
use super::faults::SlowDisk;
use super::features::{self, FEATURES, KERNEL_PATH};
use super::history::Recorder;
use super::judge;
use super::nodes::Node;
use super::operator::Operator;
use super::probes::Probes;
use super::schedule::{Schedule, Step, Target};
use super::servers::Servers;
use super::settings::{self, Variant};
use super::sites::Network;
use super::take_over::Inherited;
use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::Metrics;
use crate::network::namespaces::Lab;
use std::time::{Duration, Instant};

/// The time between two looks at the processes, and between two samples of them.
const WATCH_PAUSE: Duration = Duration::from_millis(250);
const SAMPLE_MS: u64 = 2000;
/// The time in which the cluster must be healthy after the last step.
const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// All that faults and changes act on.
pub(super) struct Runner<'a> {
    pub(super) lab: &'a Lab,
    pub(super) recorder: &'a Recorder,
    pub(super) network: &'a Network<'a>,
    pub(super) probes: &'a Probes<'a>,
    pub(super) operator: Operator<'a>,
    /// Whether `--program` has named the program of the nodes.
    pub(super) has_other_program: bool,
    /// The backend and the disk that the present fault has harmed.
    pub(super) dead_backend: Option<&'static str>,
    pub(super) slow_disk: Option<SlowDisk>,
    /// The connection of the last take-over.
    pub(super) inherited: Option<Inherited>,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) servers: Servers<'a>,
    pub(super) variant: Variant,
    pub(super) step_began_ms: u64,
    pub(super) sampled_ms: u64,
}

impl<'a> Runner<'a> {
    pub(super) fn node(&mut self, number: u16) -> &mut Node<'a> {
        &mut self.nodes[usize::from(number) - 1]
    }

    pub(super) fn start_nodes(&mut self) -> Result<(), LabError> {
        self.nodes.iter_mut().try_for_each(Node::start)?;
        self.nodes.iter().try_for_each(Node::until_ready)
    }

    /// Gives the new cluster its tenant and a token, and shows that each probe can arrive. Then it
    /// applies the settings that deny the probes.
    pub(super) fn set_up(&mut self) -> Result<(), LabError> {
        self.lab.write("ca.pem", &self.operator.run("login --ca")?)?;
        let token = self.operator.run("token create soak")?;
        self.lab.write("token", &format!("Authorization: Bearer {token}"))?;
        self.operator.apply("tenant", &features::tenant(&self.variant))?;
        self.operator.apply("tenant", &features::shop())?;
        self.probes.check_allowed(&self.variant)?;
        self.variant = Variant::denying();
        self.operator.apply("config", &settings::chain(&self.variant))?;
        self.operator.apply("tenant", &features::tenant(&self.variant))?;
        changes::send_block(self)?;
        features::feeds::set_up(self)?;
        // A program that the kernel refuses is a fault of the product, and not of the machine.
        let metrics = Metrics::read(1)?;
        let refused = metrics.sum("nearstate_kernel_path_off{reason=\"refused\"");
        let has_path = metrics.sum("nearstate_kernel_path_off") == refused;
        let features = FEATURES.iter().filter(|it| has_path || it.name != KERNEL_PATH.name);
        let features = features.filter(|feature| !feature.metric.is_empty());
        self.recorder.with(|history| history.features.extend(features.map(|it| (it.name, false))));
        Ok(())
    }

    /// Runs steps until the time is over. After a failed step the state is unknown, so it stops.
    pub(super) fn run(&mut self, schedule: Schedule, duration: Duration) {
        let began = Instant::now();
        let mut reported = 0;
        for step in schedule.take_while(|step| began.elapsed() + step.rest < duration) {
            if self.step(step).is_err() {
                self.recorder.note("no further steps follow a failed one");
                return;
            }
            self.look_for_features();
            let failed = self.recorder.with(|history| judge::wrong_requests(history));
            if failed > core::mem::replace(&mut reported, failed) {
                self.note_drops();
            }
        }
    }

    /// Records the reasons of each node's drops, because its next process no longer has them.
    fn note_drops(&self) {
        for Node { number, .. } in &self.nodes {
            let drops = Metrics::read(*number).map_or_else(|it| it.to_string(), |it| it.drops());
            self.recorder.note(&format!("drops of n{number} since its start: {drops}"));
        }
    }

    fn step(&mut self, Step { rest, fault, change, target }: Step) -> Result<(), LabError> {
        self.watch_for(rest)?;
        self.step_began_ms = self.recorder.now_ms();
        let Some(fault) = fault else {
            return change.map_or(Ok(()), |change| self.change(change, target));
        };
        let kind = fault.kind;
        self.count(kind.name);
        self.attempt(kind.name, |runner| (kind.begin)(runner, target))?;
        let began = Instant::now();
        let changed = change.map_or(Ok(()), |change| self.change(change, target));
        let watched = self.watch_for(fault.lasts.saturating_sub(began.elapsed()));
        self.attempt(kind.name, |runner| (kind.end)(runner, target)).and(changed).and(watched)
    }

    fn change(&mut self, change: &Change, target: Target) -> Result<(), LabError> {
        self.count(change.name);
        self.variant = self.variant.after(change.name);
        self.probes.before_change(&self.variant);
        self.attempt(change.name, |runner| {
            let done = (change.run)(runner, target)?;
            runner.probes.after_change(&runner.variant);
            runner.probes.check_allowed(&runner.variant).map(|()| done)
        })
    }

    fn count(&self, name: &'static str) {
        self.recorder.with(|history| history.steps.entry(name).or_default().count += 1);
    }

    /// Runs a part of a step, and records its result.
    pub(super) fn attempt(
        &mut self,
        name: &'static str,
        action: impl FnOnce(&mut Self) -> Result<String, LabError>,
    ) -> Result<(), LabError> {
        let done = action(self).inspect_err(|error| {
            let event = self.recorder.note(&format!("{name} FAILED: {error}"));
            self.recorder.with(|it| it.steps.entry(name).or_default().failed.push(event));
        })?;
        self.recorder.note(&format!("{name}: {done}"));
        Ok(())
    }

    /// Lets time pass. It samples the nodes, and starts one again that has crashed.
    pub(super) fn watch_for(&mut self, time: Duration) -> Result<(), LabError> {
        let began = Instant::now();
        while began.elapsed() < time {
            std::thread::sleep(WATCH_PAUSE);
            for node in &mut self.nodes {
                if node.has_crashed() {
                    node.start()?;
                }
            }
            if self.recorder.now_ms() >= self.sampled_ms + SAMPLE_MS {
                self.sampled_ms = self.recorder.now_ms();
                self.nodes.iter().for_each(Node::sample);
            }
        }
        Ok(())
    }

    /// Records the features that the metrics show at work. Those of a node end with its process.
    fn look_for_features(&self) {
        if self.recorder.with(|history| history.features.values().all(|worked| *worked)) {
            return;
        }
        for metrics in self.nodes.iter().filter_map(|node| Metrics::read(node.number).ok()) {
            for feature in FEATURES.iter().filter(|feature| metrics.sum(feature.metric) > 0) {
                self.recorder.with(|history| {
                    history.features.entry(feature.name).and_modify(|worked| *worked = true);
                });
            }
        }
    }

    /// Waits for the end of all outages and for a healthy cluster, and records what is left.
    pub(super) fn check_health(&mut self) -> Result<(), LabError> {
        let calm_ms = self.recorder.with(|it| it.outages.iter().map(|it| it.span.to_ms).max());
        let left_ms = calm_ms.unwrap_or(0).saturating_sub(self.recorder.now_ms());
        self.watch_for(Duration::from_millis(left_ms))?;
        let began = Instant::now();
        let mut problems = self.operator.problems();
        while !problems.is_empty() && began.elapsed() < HEALTHY_WITHIN {
            self.watch_for(Duration::from_secs(1))?;
            problems = self.operator.problems();
        }
        self.recorder.with(|history| history.problems = Some(problems));
        self.look_for_features();
        Ok(())
    }
}
