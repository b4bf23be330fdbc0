//! `nearstate watch alerts`: prints the alerts that the nodes have raised since the last round.

use super::{Gaps, Place, View, Watch, end_word, protocol_word, time_word};
use nearstate_control::{RecentAlert, RequestError};
use std::collections::{BTreeSet, VecDeque};

const TITLES: [&str; 9] =
    ["time", "node", "action", "sid", "severity", "proto", "source", "destination", "signature"];
/// Most ids that a watch remembers, so that it prints no repeat.
const IDS_MAX: usize = 100_000;

/// The place up to which alerts have been printed.
pub(super) struct NewAlerts {
    place: Place,
    printed: PrintedIds,
}

#[derive(Default)]
struct PrintedIds {
    all: BTreeSet<String>,
    /// The same ids, the oldest first.
    order: VecDeque<String>,
}

impl PrintedIds {
    /// Remembers an id. Returns whether it is new.
    fn add(&mut self, id: &str) -> bool {
        if !self.all.insert(id.to_owned()) {
            return false;
        }
        self.order.push_back(id.to_owned());
        if let Some(oldest) = self.order.pop_front_if(|_| self.all.len() > IDS_MAX) {
            self.all.remove(&oldest);
        }
        true
    }
}

impl NewAlerts {
    pub(super) fn begin() -> Self {
        Self { place: Place::begin(), printed: PrintedIds::default() }
    }
}

impl View for NewAlerts {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        let cursor = self.place.cursor();
        let limit = self.place.limit(watch);
        let mut list = watch.client.recent_alerts(&watch.filter, &cursor, limit).await?;
        if self.place.is_first() && watch.client.signatures().await.is_ok_and(lacks_rules) {
            eprintln!("note: the chain has no rules of `ips`, so no new alerts are raised");
        }
        if list.is_cut && limit > 0 {
            eprintln!("note: older alerts are left out; the files of the nodes have all");
        }
        list.alerts.retain(|alert| !self.place.is_old(&alert.node, alert.at_ms));
        let titles = columns(TITLES.map(str::to_owned));
        for alert in list.alerts.iter().take(watch.newest_wanted()).rev() {
            if self.printed.add(&alert.id) {
                watch.print(alert, &titles, || line(alert));
            }
        }
        Ok(self.place.advance(list.next, list.no_answer, &list.without_data))
    }
}

fn lacks_rules(report: nearstate_control::SignatureReport) -> bool {
    report.signatures.is_none_or(|rules| rules.loaded == 0)
}

fn line(alert: &RecentAlert) -> String {
    columns([
        time_word(alert.at_ms),
        alert.node.clone(),
        alert.action.to_owned(),
        alert.sid.to_string(),
        alert.severity.to_string(),
        protocol_word(alert.protocol),
        end_word(alert.protocol, alert.source),
        end_word(alert.protocol, alert.destination),
        alert.signature.replace(char::is_control, " "),
    ])
}

fn columns([time, node, action, sid, severity, protocol, from, to, text]: [String; 9]) -> String {
    let rule = format!("{action:<7} {sid:<8} {severity:<8}");
    format!("{time:<24} {node:<6} {rule} {protocol:<5} {from:<21} {to:<21} {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_new_once_and_the_oldest_ids_are_forgotten() {
        let mut printed = PrintedIds::default();
        assert!((0..=IDS_MAX).all(|id| printed.add(&id.to_string())));
        assert!(!printed.add("1") && printed.add("0") && printed.all.len() == IDS_MAX);
    }
}
