//! The table, the JSON and the checks of `lab run domains`.

use super::gateways::Gateway;
use crate::median::median;
use crate::network::check::{Case, failures};
use crate::network::report::LabReport;
use nearstate_text::{Align, TextTable};
use serde_json::{Map, json};

/// What one gateway has done in one round.
pub(super) struct Turn {
    pub(super) gateway: Gateway,
    pub(super) connections_per_s: f64,
    pub(super) hellos_per_s: f64,
    pub(super) bulk_mbit_s: f64,
    /// That of the first host, before any traffic.
    pub(super) memory_mb: f64,
    pub(super) denies: bool,
}

struct Row {
    key: &'static str,
    title: &'static str,
    figure: fn(&Turn) -> f64,
}

const ROWS: [Row; 4] = [
    Row { key: "connections_per_s", title: "TLS 1.3, conn/s", figure: |it| it.connections_per_s },
    Row { key: "hellos_per_s", title: "only the hellos, conn/s", figure: |it| it.hellos_per_s },
    Row { key: "bulk_mbit_s", title: "bulk TCP, Mbit/s", figure: |it| it.bulk_mbit_s },
    Row { key: "memory_mb", title: "memory of a host, MB", figure: |it| it.memory_mb },
];

pub(super) fn of(turns: &[Turn], mut cases: Vec<Case>) -> LabReport {
    let mut columns = vec![("", Align::Left)];
    columns.extend(Gateway::ALL.map(|it| (it.name(), Align::Right)));
    let mut table = TextTable::new(&columns);
    let mut rows = Map::new();
    for Row { key, title, figure } in ROWS {
        let mut cells = vec![title.to_owned()];
        let mut row = Map::new();
        for gateway in Gateway::ALL {
            let rounds =
                Vec::from_iter(turns.iter().filter(|it| it.gateway == gateway).map(figure));
            cells.push(median(&rounds).map(|it| format!("{it:.0}")).unwrap_or_default());
            row.insert(gateway.name().into(), json!(rounds));
        }
        table.row(cells, None);
        rows.insert(key.into(), row.into());
    }
    let legend = format!(
        "Medians of the rounds. Suricata runs inline with 100,000 names. {} of {} checks with \
         Chromium, curl and ngtcp2 have failed.",
        failures(&cases).len(),
        cases.len()
    );
    table.row(Vec::new(), Some(legend));
    cases.extend(turns.iter().map(|Turn { gateway, denies, .. }| {
        let is_wrong = *denies == (*gateway == Gateway::NoList);
        let fault = is_wrong.then(|| "an unlisted name gets the wrong verdict".to_owned());
        Case::new(gateway.system(), gateway.name(), fault)
    }));
    LabReport { name: "domains", table, json: rows.into(), plot: None, cases: Some(cases) }
}
