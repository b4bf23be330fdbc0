//! Compares a backend with the median of its service, by one measure.

use crate::functions::feedback::decision::Measure;
use crate::functions::feedback::signals::{BackendSignals, Times};

/// The samples from which a backend is judged, and those from which it counts for the median.
const SAMPLES_MIN: u64 = 20;
const PEER_SAMPLES_MIN: u64 = 5;
/// A backend gets the benefit of so many standard errors, so that chance lowers no weight.
const DOUBT_ERRORS: f64 = 4.0;
/// If the median backend succeeds less often, there is no standard, as with one-way UDP.
const STANDARD_MIN: f64 = 0.05;

/// What the samples of one backend say.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    samples: u64,
    /// The share of successes, or the inverse of a time. More is better.
    quality: f64,
    /// The standard error of the share, or of the time's logarithm.
    error: f64,
}

impl Estimate {
    fn of_share(good: u64, samples: u64) -> Self {
        let count = samples.max(1) as f64;
        let quality = good.min(samples) as f64 / count;
        // The variance has a floor, since a few samples may all fail by chance.
        let error = ((quality * (1.0 - quality)).max(1.0 / count) / count).sqrt();
        Self { samples, quality, error }
    }

    fn of_times(times: Times) -> Self {
        Self { samples: times.count, quality: (-times.mean()).exp(), error: times.error() }
    }
}

/// How a backend compares.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opinion {
    pub(super) measure: Measure,
    own: Estimate,
    median: Estimate,
}

impl Measure {
    pub(super) const ALL: [Self; 6] = [
        Self::Unanswered,
        Self::Resets,
        Self::ReportedFailures,
        Self::HandshakeTime,
        Self::AnswerTime,
        Self::ReportedTime,
    ];

    /// Whether it counts failures, and no times.
    pub(super) const fn is_of_failures(self) -> bool {
        matches!(self, Self::Unanswered | Self::Resets | Self::ReportedFailures)
    }

    fn estimate(self, of: &BackendSignals) -> Estimate {
        match self {
            Self::Unanswered => Estimate::of_share(of.accepted, of.opened),
            Self::Resets => Estimate::of_share(of.opened.saturating_sub(of.resets), of.opened),
            Self::ReportedFailures => Estimate::of_share(of.good, of.good.saturating_add(of.bad)),
            Self::HandshakeTime => Estimate::of_times(of.handshakes),
            Self::AnswerTime => Estimate::of_times(of.answers),
            Self::ReportedTime => Estimate::of_times(of.reported),
        }
    }

    /// Returns an opinion on each backend that has enough samples. All cover the same time.
    pub(super) fn compare(self, backends: &[BackendSignals]) -> Vec<Option<Opinion>> {
        let estimates: Vec<_> = backends.iter().map(|it| self.estimate(it)).collect();
        let mut peers = estimates.clone();
        peers.retain(|it| it.samples >= PEER_SAMPLES_MIN);
        peers.sort_by(|one, other| one.quality.total_cmp(&other.quality));
        // Of two in the middle it is the better one, so that one of two backends can be bad.
        let median = peers.get(peers.len() / 2).copied().filter(|median| {
            peers.len() > 1 && (median.quality >= STANDARD_MIN || !self.is_of_failures())
        });
        let opinion = |own: Estimate| {
            (own.samples >= SAMPLES_MIN).then_some(Opinion { measure: self, own, median: median? })
        };
        estimates.into_iter().map(opinion).collect()
    }
}

impl Opinion {
    /// Returns the backend's quality, where the median has 1.
    pub(super) fn score(self) -> f64 {
        self.own.quality / self.median.quality
    }

    /// Returns the highest score that the samples leave likely.
    pub(super) fn score_at_best(self) -> f64 {
        let doubt = DOUBT_ERRORS * self.own.error.hypot(self.median.error);
        match self.measure.is_of_failures() {
            true => self.score() + doubt / self.median.quality,
            false => self.score() * doubt.exp(),
        }
    }

    pub(super) fn reason(self) -> String {
        let figure = |quality: f64| match self.measure.is_of_failures() {
            true => format!("{:.0} %", 100.0 * (1.0 - quality)),
            false => format!("{:.0} ms", Times::time_us(quality.recip().ln()) / 1000.0),
        };
        let own = figure(self.own.quality);
        let median = figure(self.median.quality);
        let finding = match self.measure {
            Measure::Unanswered => format!("{own} of new flows get no answer"),
            Measure::Resets => format!("it resets {own} of its connections"),
            Measure::ReportedFailures => format!("{own} of the reported events are bad"),
            Measure::HandshakeTime => format!("handshakes take {own}"),
            Measure::AnswerTime => format!("answers take {own}"),
            Measure::ReportedTime => format!("the reported latency is {own}"),
        };
        format!("{finding}; the median is {median}")
    }
}
