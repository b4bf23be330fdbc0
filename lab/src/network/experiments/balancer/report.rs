//! The table, the JSON and the checks of `lab run balancer`.

use super::clients::SESSIONS;
use crate::median::median;
use crate::network::check::Case;
use crate::network::report::LabReport;
use crate::network::system_under_test::System;
use nearstate_text::{Align, TextTable};
use serde_json::{Map, json};

/// The systems in the order of their columns.
pub(super) const SYSTEMS: [System; 2] = [System::Pair, System::Cluster];
const LEGEND: &str = "Medians of the rounds. The pair is haproxy in TCP mode, with keepalived at \
    one advertisement a second.";

/// What one system has done in one round.
pub(super) struct Turn {
    pub(super) system: System,
    pub(super) failed_transactions: u64,
    pub(super) broken_connections: u64,
    pub(super) failover_pause_ms: u64,
    pub(super) standby_at_start: u64,
    pub(super) standby_in_switchover: u64,
    pub(super) failed_requests: u64,
    pub(super) failed_later: u64,
    pub(super) backend_pause_ms: u64,
    pub(super) bulk_mbit_s: f64,
    pub(super) requests_per_s: f64,
}

struct Row {
    key: &'static str,
    title: &'static str,
    figure: fn(&Turn) -> f64,
    /// A round with more fails the check.
    most: Option<usize>,
}

const fn row(key: &'static str, title: &'static str, figure: fn(&Turn) -> f64) -> Row {
    Row { key, title, figure, most: None }
}

impl Row {
    const fn at_most(self, most: usize) -> Self {
        Self { most: Some(most), ..self }
    }
}

const ROWS: [Row; 10] = [
    row("failed_transactions", "lost host: failed transactions", |it| {
        it.failed_transactions as f64
    })
    .at_most(0),
    row("broken_connections", "lost host: broken connections", |it| it.broken_connections as f64)
        .at_most(0),
    row("failover_pause_ms", "lost host: longest pause, ms", |it| it.failover_pause_ms as f64),
    row("standby_at_start", "start: connections at a standby", |it| it.standby_at_start as f64)
        .at_most(0),
    row("standby_in_switchover", "switchover: connections at a standby", |it| {
        it.standby_in_switchover as f64
    }),
    // Each client may have one request at the backend when that dies.
    row("failed_requests", "dead backend: failed requests", |it| it.failed_requests as f64)
        .at_most(SESSIONS),
    row("failed_later", "dead backend: of them, begun after it", |it| it.failed_later as f64)
        .at_most(0),
    row("backend_pause_ms", "dead backend: longest pause, ms", |it| it.backend_pause_ms as f64),
    row("bulk_mbit_s", "bulk TCP, Mbit/s", |it| it.bulk_mbit_s),
    row("requests_per_s", "requests/s on open connections", |it| it.requests_per_s),
];

pub(super) fn of(turns: &[Turn]) -> LabReport {
    let mut columns = vec![("", Align::Left)];
    columns.extend(["pair", "cluster", "ratio"].map(|title| (title, Align::Right)));
    let mut table = TextTable::new(&columns);
    let mut cases = Vec::new();
    let mut rows = Map::new();
    for Row { key, title, figure, most } in ROWS {
        let rounds = SYSTEMS.map(|system| {
            Vec::from_iter(turns.iter().filter(|it| it.system == system).map(figure))
        });
        let [pair, cluster] = rounds.each_ref().map(|it| median(it));
        let ratio =
            pair.zip(cluster).map(|(pair, cluster)| cluster / pair).filter(|it| it.is_finite());
        let cell = |it: Option<f64>, digits: usize| {
            it.map(|it| format!("{it:.digits$}")).unwrap_or_default()
        };
        table.row(vec![title.to_owned(), cell(pair, 0), cell(cluster, 0), cell(ratio, 2)], None);
        rows.insert(key.into(), json!({ "pair": rounds[0], "cluster": rounds[1], "ratio": ratio }));
        cases.extend(turns.iter().filter_map(|turn| {
            let excess = (figure(turn) > most? as f64).then(|| figure(turn).to_string());
            Some(Case::new(turn.system, title, excess))
        }));
    }
    table.row(Vec::new(), Some(LEGEND.to_owned()));
    LabReport { name: "balancer", table, json: rows.into(), plot: None, cases: Some(cases) }
}
