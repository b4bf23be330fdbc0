//! The tasks that follow the map, the settings and the audit log, and fill the timeline.

use super::{Event, EventKind, map_changes};
use crate::audit::{AuditEntry, Outcome};
use crate::clock::now_ms;
use crate::limits::RETRY_PAUSE;
use crate::state::Api;
use nearstate_control::SettingsReport;
use nearstate_placement::Map;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Effects of a version that its event names.
const EFFECTS_MAX: usize = 3;

/// Adds the changes of members and owners from now on. Never ends.
pub(crate) async fn follow_map(api: Api) {
    let mut known = Map::unformed();
    loop {
        match api.client().newer_map(known.epoch).await {
            Ok(Some(map)) => {
                if known.is_formed() {
                    for (kind, text) in map_changes::between(&known, &map) {
                        api.timeline().add(Event::new(kind, text));
                    }
                }
                known = map;
            }
            Ok(None) => {}
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Adds the kept versions of the settings, and each new one. Never ends.
pub(crate) async fn follow_settings(api: Api) {
    let mut watch = api.client().watch_settings();
    loop {
        match watch.next_versions().await {
            Ok(versions) => versions.iter().for_each(|it| api.timeline().add(settings_event(it))),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

fn settings_event(report: &SettingsReport) -> Event {
    let mut text = format!("version {} of the settings", report.applied_as);
    text.extend(report.restored.map(|version| format!(" restores version {version}")));
    if !report.note.is_empty() {
        text += &format!(" ({})", report.note);
    }
    let (named, others) = report.effects.split_at(report.effects.len().min(EFFECTS_MAX));
    if !named.is_empty() {
        text += &format!(": {}", named.join("; "));
    }
    if !others.is_empty() {
        text += &format!("; and {} more", others.len());
    }
    // The cluster keeps only the second. Within it, a version follows its request.
    let time_ms = report.applied_s.saturating_mul(1000).saturating_add(999).min(now_ms());
    Event { time_ms, ..Event::new(EventKind::Settings, text) }
}

/// Adds the kept entries of the audit log, and each new one once it has its outcome or has waited
/// too long for it. The node's log gets the new ones too. Never ends.
pub(crate) async fn follow_audit_log(api: Api) {
    let mut followed = api.follow_records();
    let mut known: Option<BTreeMap<String, Outcome>> = None;
    loop {
        let records = followed.borrow_and_update().records.clone();
        let mut reported = BTreeMap::new();
        let mut waits_ms = Vec::new();
        for (key, entry) in AuditEntry::all_in(&records) {
            if let wait_ms @ 1.. = entry.report_in_ms(now_ms()) {
                waits_ms.push(wait_ms);
                continue;
            }
            reported.insert(key.to_owned(), entry.outcome);
            match &known {
                Some(known) if known.get(key) == Some(&entry.outcome) => continue,
                Some(_) => entry.log(),
                None => {}
            }
            api.timeline().add(audit_event(entry));
        }
        known = (records.revision() > 0).then_some(reported);
        match waits_ms.into_iter().min() {
            Some(ms) => drop(timeout(Duration::from_millis(ms), followed.changed()).await),
            None => drop(followed.changed().await),
        }
    }
}

fn audit_event(entry: AuditEntry) -> Event {
    let mut text = entry.words();
    let AuditEntry { time_ms, actor, error, .. } = entry;
    text.extend(error.map(|error| format!(" (failed: {error})")));
    Event { time_ms, actor, ..Event::new(EventKind::Audit, text) }
}
