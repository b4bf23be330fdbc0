//! What services report about backends and clients. A node keeps it until the next round.

use super::orders::Party;
use super::signals::{BackendSignals, ClientKey, ClientSignals, Signals, Times};
use super::{Feedback, lock};
use serde::{Deserialize, Serialize};

/// Most reports in one request.
pub const REPORTS_MAX: usize = 256;
/// Most good or bad events of one report.
const EVENTS_MAX: u64 = 10_000_000;
const LATENCY_US_MAX: u64 = 600_000_000;
/// Most clients for which a node keeps reports in one round.
const CLIENTS_MAX: usize = 256;

/// What a service has seen of a backend or a client since its last report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// A backend, or one client.
    pub subject: Party,
    /// The number of good events, such as requests that succeeded.
    pub good: u64,
    /// The number of bad ones.
    pub bad: u64,
    /// The mean time that a backend took for them.
    pub latency_us: Option<u64>,
}

impl Report {
    /// Creates a report without a latency.
    #[must_use]
    pub const fn new(subject: Party, good: u64, bad: u64) -> Self {
        Self { subject, good, bad, latency_us: None }
    }
}

impl Feedback {
    /// Keeps all reports, or none if one is wrong. Returns how many clients had no room.
    pub fn note_reports(&self, reports: &[Report]) -> Result<usize, String> {
        if reports.len() > REPORTS_MAX {
            return Err(format!("send at most {REPORTS_MAX} reports at a time"));
        }
        let mut new = Signals::default();
        for (number, report) in (1..).zip(reports) {
            self.add_report(report, &mut new).map_err(|why| format!("report {number}: {why}"))?;
        }
        let mut inbox = lock(&self.inbox);
        let mut room = CLIENTS_MAX.saturating_sub(inbox.clients.len());
        let named = new.clients.len();
        new.clients.retain(|client, _| {
            inbox.clients.contains_key(client) || room.checked_sub(1).map(|it| room = it).is_some()
        });
        let ignored = named - new.clients.len();
        inbox.merge(new);
        Ok(ignored)
    }

    fn add_report(&self, report: &Report, to: &mut Signals) -> Result<(), String> {
        let Report { subject, good, bad, latency_us } = *report;
        if good.max(bad) > EVENTS_MAX {
            return Err(format!("give at most {EVENTS_MAX} events, those since the last report"));
        }
        match (subject, latency_us) {
            (_, Some(latency_us)) if latency_us > LATENCY_US_MAX => {
                return Err("the latency is above 10 minutes; give it in milliseconds".to_owned());
            }
            (Party::Backend(endpoint), _) => {
                let times = latency_us.map(|mean_us| Times::around(mean_us, (good + bad).max(1)));
                let reported = times.unwrap_or_default();
                let signals = BackendSignals { good, bad, reported, ..BackendSignals::default() };
                for id in self.backends_at(endpoint)? {
                    to.backends.entry(id).or_default().add(&signals);
                }
            }
            (_, Some(_)) => return Err("only a backend has a latency: name its port".to_owned()),
            (Party::Client(clients), None) => {
                let client = ClientKey::of(clients.address().into());
                if clients.length() < client.prefix().length() {
                    return Err(format!("{clients} is a network: name one client"));
                }
                let signals = ClientSignals { good, bad, ..ClientSignals::default() };
                to.clients.entry(client).or_default().add(&signals);
            }
        }
        Ok(())
    }
}
