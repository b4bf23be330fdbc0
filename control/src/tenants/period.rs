//! Reads a billing period as people write it. Pure.

use nearstate_text::moment::{self, MomentError, utc};
use thiserror::Error;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 86_400_000;

/// A month, or the time between two moments. The default is the present month in UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsagePeriod {
    /// A month such as `2026-12`.
    pub month: Option<String>,
    /// The time zone of the month.
    pub zone: Option<String>,
    /// The beginning, instead of a month.
    pub from: Option<String>,
    /// The beginning of the next period. Without it the period ends now.
    pub until: Option<String>,
}

/// Why a period is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PeriodError {
    /// A text is no month.
    #[error("{0:?} is not a month; write one like 2026-12")]
    Month(String),
    /// A time or a zone cannot be read.
    #[error(transparent)]
    Time(#[from] MomentError),
    /// The period does not begin before its end.
    #[error("the period is empty: `from` must be before its end")]
    Empty,
    /// The parts do not belong together.
    #[error("give `month` and perhaps `zone`, or `from` and perhaps `until` and `zone`")]
    Mixed,
}

impl UsagePeriod {
    /// Returns its beginning and that of the next period, in milliseconds since 1970.
    ///
    /// # Errors
    /// If a text cannot be read, or the period is empty.
    pub fn bounds_ms(&self, now_ms: u64) -> Result<[u64; 2], PeriodError> {
        let zone = self.zone.as_deref().unwrap_or("UTC");
        match self {
            Self { from: Some(from), until, month: None, .. } => {
                // A time may have its own zone, or need none.
                let read = |text: &str| match self
                    .zone
                    .as_ref()
                    .map(|zone| moment::parse(&format!("{text} {zone}"), now_ms))
                {
                    Some(Ok(ms)) => Ok(ms),
                    _ => moment::parse(&format!("2026-01-01 {zone}"), now_ms)
                        .and(moment::parse(text, now_ms)),
                };
                // No period follows one that ends now, so it may have all of its first hour.
                let (from, until) = match until {
                    Some(until) => (read(from)?, read(until)?),
                    None => (read(from)? / HOUR_MS * HOUR_MS, now_ms),
                };
                if from < until { Ok([from, until]) } else { Err(PeriodError::Empty) }
            }
            Self { month: Some(month), from: None, until: None, .. } => {
                month_ms(month, zone, now_ms)
            }
            Self { month: None, from: None, until: None, .. } => {
                // In another zone the month begins up to a day earlier or later.
                let around = [now_ms.saturating_sub(DAY_MS), now_ms + DAY_MS];
                let [before, after] = around.map(|ms| month_ms(&utc(ms)[..7], zone, now_ms));
                Ok(Some(before?).filter(|[_, end]| now_ms < *end).unwrap_or(after?))
            }
            _ => Err(PeriodError::Mixed),
        }
    }
}

/// Returns the beginning of a month, and that of the next one.
fn month_ms(month: &str, zone: &str, now_ms: u64) -> Result<[u64; 2], PeriodError> {
    let numbers = month.split_once('-').and_then(|(y, m)| Some((y.parse().ok()?, m.parse().ok()?)));
    let Some((year @ 1970..9998_u32, number @ 1..=12_u32)) = numbers else {
        return Err(PeriodError::Month(month.to_owned()));
    };
    let first = |months: u32| {
        moment::parse(&format!("{}-{:02}-01 00:00 {zone}", months / 12, months % 12 + 1), now_ms)
    };
    Ok([first(year * 12 + number - 1)?, first(year * 12 + number)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_begins_at_midnight_in_its_zone() {
        let month = |month, zone| month_ms(month, zone, 0).map(|both| both.map(utc));
        let autumn = ["2026-09-30T22:00:00Z", "2026-10-31T23:00:00Z"];
        assert_eq!(month("2026-10", "Europe/Berlin").unwrap(), autumn);
        assert_eq!(month("2026-12", "-05:00").unwrap()[1], "2027-01-01T05:00:00Z");
        assert!(month("2026-13", "UTC").is_err() && month("2026-12", "Mars").is_err());
    }
}
