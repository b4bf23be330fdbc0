//! The table and the cases of the experiment `nonstop`.

use super::ROUTERS;
use super::load::UPDATES_PER_S;
use crate::network::experiments::edge::routers::Resets;
use crate::network::experiments::sheet::Sheet;
use crate::network::report::LabReport;
use crate::network::stream::Count;
use serde::Serialize;
use serde_json::json;

/// How the routes differ from those of the feeders. Lists have the order of [`ROUTERS`].
#[derive(Debug, Serialize)]
pub(super) struct Agreement {
    pub(super) routes: Vec<u64>,
    pub(super) wrong: Vec<u64>,
    pub(super) routes_at_edge: u64,
    pub(super) wrong_at_edge: u64,
    pub(super) unequal_tables: u64,
}

/// What each node but the speaker gets on the control network.
#[derive(Debug, Serialize)]
pub(super) struct Replication {
    pub(super) idle_bytes_per_s: Vec<f64>,
    pub(super) busy_bytes_per_s: Vec<f64>,
    /// By the speaker's counters. A router may join updates.
    pub(super) updates_per_s: f64,
}

/// What each router has seen of the loss of a majority.
#[derive(Debug, Serialize)]
pub(super) struct Fallback {
    pub(super) resets: Vec<u64>,
    pub(super) routes_lost: Vec<u64>,
    pub(super) agreement: Agreement,
}

pub(super) struct Findings {
    pub(super) kills: u32,
    /// How many of them happened during a table load.
    pub(super) loads: u32,
    pub(super) prefixes: u32,
    pub(super) resets: Vec<Resets>,
    pub(super) agreement: Agreement,
    pub(super) replication: Replication,
    pub(super) moves: u32,
    /// The customers' packets before the moves, and during them.
    pub(super) calm: Count,
    pub(super) moving: Count,
    pub(super) fallback: Option<Fallback>,
}

fn lost(count: Count) -> u64 {
    count.sent.saturating_sub(count.received)
}

impl Agreement {
    fn add_to(&self, sheet: &mut Sheet, when: &str) {
        let figure = format!("wrong routes or labels{when}");
        for (at, router) in ROUTERS.iter().enumerate() {
            sheet.none(&figure, &router.name(), self.wrong[at], Some(self.routes[at]));
        }
        sheet.none(&figure, "the edge", self.wrong_at_edge, Some(self.routes_at_edge));
        sheet.none(&format!("tables that differ{when}"), "all nodes", self.unequal_tables, None);
    }
}

impl Findings {
    pub(super) fn report(&self) -> LabReport {
        let Self { kills, loads, moves, calm, moving, replication, .. } = self;
        let mut sheet = Sheet::new();
        let routers = || ROUTERS.iter().map(|it| it.name()).zip(&self.resets);
        sheet.figure("kills and pauses", "the speaker", kills, "");
        sheet.figure("of them during a table load", "the speaker", loads, "");
        routers().for_each(|(name, it)| sheet.none("session resets", &name, it.of_cluster, None));
        for (name, resets) in routers().take(2) {
            sheet.figure("resets of ordinary sessions", &name, resets.of_nodes, "");
        }
        self.agreement.add_to(&mut sheet, "");
        let rates = replication.busy_bytes_per_s.iter().zip(&replication.idle_bytes_per_s);
        let rates = Vec::from_iter(rates.map(|(busy, idle)| busy - idle));
        let figure = format!("KB/s of replication at {UPDATES_PER_S} updates/s");
        for (number, rate) in (1..).zip(&rates) {
            sheet.figure(
                &figure,
                &format!("replica {number}"),
                format!("{:.1}", rate / 1e3),
                "100",
            );
        }
        sheet.figure(
            "updates/s that arrived",
            "the speaker",
            replication.updates_per_s.round(),
            "",
        );
        let without = format!("{} of {}", lost(*calm), calm.sent);
        sheet.figure("packets lost without a move", "the customers", without, "");
        let figure = format!("packets lost in {moves} moves");
        sheet.none(&figure, "the customers", lost(*moving), Some(moving.sent));
        if let Some(Fallback { resets, routes_lost, agreement }) = &self.fallback {
            for (router, resets) in ROUTERS.iter().zip(resets) {
                sheet.figure("resets without a majority", &router.name(), resets, "");
            }
            for (router, lost) in ROUTERS.iter().zip(routes_lost) {
                sheet.none("routes lost without a majority", &router.name(), *lost, None);
            }
            agreement.add_to(&mut sheet, " after that");
        }
        let routers = routers().map(|(name, it)| {
            json!({ "name": name, "resets": it.of_cluster, "ordinary_resets": it.of_nodes })
        });
        let json = json!({
            "machine": crate::machine(), "kills": kills, "during_a_load": loads,
            "prefixes": self.prefixes, "routers": Vec::from_iter(routers),
            "agreement": self.agreement, "replication": replication,
            "replication_bytes_per_s": rates, "moves": moves, "packets": moving.sent,
            "packets_lost": lost(*moving), "packets_lost_without_a_move": lost(*calm),
            "fallback": self.fallback,
        });
        sheet.into_report("nonstop", json)
    }
}
