//! The metrics of alerts, of their file, and of the rules that raise them.

use crate::service::alerts::recent::AlertKind;
use crate::service::messages::alerts::action_name;
use crate::service::scrape::{Scrape, families};
use crate::service::state::node_state::NodeState;
use core::sync::atomic::Ordering;

families! {
    /// Alerts that the node has raised. The action is blocked or allowed. Severities above 4 count
    /// as 4.
    Alerts: Counter "nearstate_alerts_total" ["severity", "action"],
    /// Alerts of each of the first 250 rules that have raised any, and of all (others).
    SignatureAlerts: Counter "nearstate_signature_alerts_total" ["sid"],
    /// Whether the node cannot write its file of alerts, and lets packets go on without that.
    AlertFileFailing: Gauge "nearstate_alert_file_failing" [],
    /// Alerts that wait in memory for their file.
    AlertsWaiting: Gauge "nearstate_alerts_waiting" [],
    /// Alerts that never reach their file, because it has failed for too long.
    AlertsLost: Counter "nearstate_alerts_lost_total" [],
    /// Times that a packet thread had no room for another alert.
    AlertQueueFull: Counter "nearstate_alert_queue_full_total" [],
    /// Rules of the function ips that are loaded or skipped.
    Signatures: Gauge "nearstate_signatures" ["state"],
    /// Memory of the loaded rules.
    SignatureMemory: Gauge "nearstate_signature_memory_bytes" [],
}

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let signatures = state.alerts.signatures();
    let counts = state.alerts.recent().counts.clone();
    if let Some(signatures) = &signatures {
        scrape.add(Family::Signatures, &[&"loaded"], signatures.loaded);
        scrape.add(Family::Signatures, &[&"skipped"], signatures.skipped);
        scrape.add(Family::SignatureMemory, &[], signatures.memory_bytes);
    } else if counts.by_kind.is_empty() {
        return;
    }
    // A series that begins above 0 hides its first increase.
    for kind in AlertKind::all() {
        let count = counts.by_kind.get(&kind).copied().unwrap_or(0);
        scrape.add(Family::Alerts, &[&kind.severity, &action_name(kind.is_blocked)], count);
    }
    for (sid, count) in counts.by_rule {
        let sid = sid.map_or("(others)".to_owned(), |sid| sid.to_string());
        scrape.add(Family::SignatureAlerts, &[&sid], count);
    }
    let file = state.alerts.spool.status();
    scrape.add(Family::AlertFileFailing, &[], file.is_failing.into());
    scrape.add(Family::AlertsWaiting, &[], file.waiting);
    scrape.add(Family::AlertsLost, &[], file.lost);
    let overflows = state.pipe_counters().iter().map(|pipe| &pipe.functions.alerts.overflows);
    scrape.add(Family::AlertQueueFull, &[], overflows.map(|it| it.load(Ordering::Relaxed)).sum());
}
