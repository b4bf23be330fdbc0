//! The recent values of a figure, and what they predict. Pure.

use std::collections::VecDeque;

/// Time for which values are kept.
const KEPT_MS: u64 = 300_000;
/// Shortest time over which growth is measured.
const GROWTH_OVER_MS_MIN: u64 = 5_000;

/// A value, and when it was measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub(super) at_ms: u64,
    pub(super) value: f64,
}

/// What the growth of a figure says about its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Forecast {
    /// There are too few values yet.
    Unknown,
    /// The figure does not grow.
    Steady,
    /// The figure reaches the limit after this time.
    FullInMs(u64),
    /// The figure has reached the limit.
    Full,
}

/// The values of the last minutes, the oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Trend(VecDeque<Point>);

impl Trend {
    /// Adds a value. Forgets the old ones, and those after a clock that has gone back.
    pub(super) fn push(&mut self, at_ms: u64, value: f64) {
        self.0.retain(|point| (at_ms.saturating_sub(KEPT_MS)..at_ms).contains(&point.at_ms));
        self.0.push_back(Point { at_ms, value });
    }

    /// Adds a value. Without one the trend ends, because its last value is outdated.
    pub(super) fn push_known(&mut self, at_ms: u64, value: Option<f64>) {
        match value {
            Some(value) => self.push(at_ms, value),
            None => self.0.clear(),
        }
    }

    pub(super) const fn points(&self) -> &VecDeque<Point> {
        &self.0
    }

    pub(super) fn last(&self) -> Option<f64> {
        self.0.back().map(|point| point.value)
    }

    /// Continues the line from the oldest to the newest value up to a limit.
    pub(super) fn forecast(&self, limit: u64) -> Forecast {
        let Some((first, last)) = self.0.front().zip(self.0.back()) else {
            return Forecast::Unknown;
        };
        let room = limit as f64 - last.value;
        let growth = last.value - first.value;
        match last.at_ms - first.at_ms {
            _ if room <= 0.0 => Forecast::Full,
            ..GROWTH_OVER_MS_MIN => Forecast::Unknown,
            _ if growth <= 0.0 => Forecast::Steady,
            over_ms => Forecast::FullInMs((room / growth * over_ms as f64) as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_predicts_the_time_until_the_limit() {
        let rows: [(&[(u64, f64)], Forecast); 7] = [
            (&[], Forecast::Unknown),
            (&[(0, 10.0), (4_000, 20.0)], Forecast::Unknown),
            (&[(0, 10.0), (4_000, 90.0), (10_000, 20.0)], Forecast::FullInMs(80_000)),
            (&[(0, 30.0), (10_000, 20.0)], Forecast::Steady),
            (&[(0, 100.0)], Forecast::Full),
            (&[(0, 10.0), (KEPT_MS + 1, 20.0)], Forecast::Unknown),
            (&[(90_000, 10.0), (10_000, 20.0)], Forecast::Unknown),
        ];
        for (points, expected) in rows {
            let mut trend = Trend::default();
            points.iter().for_each(|(at_ms, value)| trend.push(*at_ms, *value));
            assert_eq!(trend.forecast(100), expected, "{points:?}");
        }
    }
}
