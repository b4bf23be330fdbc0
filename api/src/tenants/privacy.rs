//! Takes the names of nodes, the core and other customers out of the reports for a tenant. Pure.

use super::TenantStatus;
use crate::access::Caller;
use crate::problem::{Problem, ProblemKind};
use nearstate_control::{
    AlertList, BackendsReport, CounterPage, DropList, EdgeRoutes, EdgeSessions, FlowList,
    FlowReport, HolderReport, RuleList, TopReport, UsageSheet,
};

/// What stands for the name of a node.
const NODE: &str = "a node";
/// The first words of the lines of a trace that a tenant sees. Others name nodes or their routes.
const OWN_STEPS: [&str; 9] =
    ["packet", "list", "policer", "step", "rule", "says", "reason", "dropped", "leaves"];

/// A report with the names of nodes.
pub(crate) trait NamesNodes {
    fn hide_nodes(&mut self);
}

impl Caller {
    /// Returns a report as this caller may see it.
    pub(crate) fn shown<R: NamesNodes>(&self, mut report: R) -> R {
        if self.tenant().is_some() {
            report.hide_nodes();
        }
        report
    }
}

/// Refuses a filter of a tenant that would tell the names of nodes.
pub(crate) fn check_filter(text: &str) -> Result<(), Problem> {
    if ["node=", "node!="].iter().any(|key| text.to_ascii_lowercase().contains(key)) {
        return Err(Problem::new(ProblemKind::Refused, "only operators can filter by `node`"));
    }
    Ok(())
}

fn hide<'a>(names: impl IntoIterator<Item = &'a mut String>) {
    names.into_iter().for_each(|name| NODE.clone_into(name));
}

impl NamesNodes for FlowList {
    fn hide_nodes(&mut self) {
        hide(self.flows.iter_mut().map(|flow| &mut flow.node));
    }
}

impl NamesNodes for TopReport {
    fn hide_nodes(&mut self) {
        hide(self.flows.iter_mut().map(|flow| &mut flow.node));
    }
}

impl NamesNodes for DropList {
    fn hide_nodes(&mut self) {
        hide(self.drops.iter_mut().map(|drop| &mut drop.node));
        hide(self.no_answer.iter_mut().chain(&mut self.without_data));
    }
}

impl NamesNodes for AlertList {
    fn hide_nodes(&mut self) {
        hide(self.alerts.iter_mut().map(|alert| &mut alert.node));
        hide(self.no_answer.iter_mut().chain(&mut self.without_data));
        for eve in self.alerts.iter_mut().filter_map(|alert| alert.eve.as_object_mut()) {
            eve.remove("host");
        }
    }
}

impl NamesNodes for BackendsReport {
    fn hide_nodes(&mut self) {
        for backend in self.services.iter_mut().flat_map(|service| &mut service.backends) {
            let reasons = core::mem::take(&mut backend.failing_probes).into_values();
            backend.failing_probes = reasons.map(|reason| (NODE.to_owned(), reason)).collect();
        }
    }
}

impl NamesNodes for FlowReport {
    fn hide_nodes(&mut self) {
        hide(self.found.entries.iter_mut().map(|entry| &mut entry.node));
        hide(self.dropped.iter_mut().map(|drop| &mut drop.node).chain(&mut self.found.no_answer));
        let is_own =
            |line: &&str| line.split_whitespace().next().is_some_and(|it| OWN_STEPS.contains(&it));
        for packet in &mut self.packets {
            let lines = packet.trace.iter().flat_map(|step| step.lines());
            packet.trace = lines.filter(is_own).map(str::to_owned).collect();
            (packet.kernel, packet.ways) = Default::default();
        }
    }
}

impl NamesNodes for CounterPage {
    fn hide_nodes(&mut self) {
        hide(self.no_answer.iter_mut().chain(&mut self.without_data));
    }
}

impl NamesNodes for RuleList {
    fn hide_nodes(&mut self) {
        hide(&mut self.no_answer);
    }
}

impl NamesNodes for UsageSheet {
    fn hide_nodes(&mut self) {
        hide(self.gaps.iter_mut().map(|gap| &mut gap.node));
    }
}

impl NamesNodes for TenantStatus {
    fn hide_nodes(&mut self) {
        hide(&mut self.no_answer);
        if !self.report.problems.is_empty() {
            let words = "a node does not serve this version fully: tell the operator if that lasts";
            self.report.problems = vec![words.to_owned()];
        }
    }
}

impl NamesNodes for HolderReport {
    fn hide_nodes(&mut self) {
        if !self.notes.is_empty() {
            self.notes = vec!["records of a node may be missing: the operator sees why".to_owned()];
        }
    }
}

impl NamesNodes for EdgeSessions {
    fn hide_nodes(&mut self) {
        hide(self.speaker.iter_mut().chain(&mut self.no_answer));
    }
}

impl NamesNodes for EdgeRoutes {
    fn hide_nodes(&mut self) {
        for path in self.paths.iter_mut().filter(|it| !["own", "peer"].contains(&&*it.kind)) {
            "vpn".clone_into(&mut path.kind);
            (path.via, path.peer, path.from_table, path.distinguisher) = Default::default();
            (path.labels, path.targets) = Default::default();
        }
    }
}
