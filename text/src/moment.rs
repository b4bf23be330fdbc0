//! Reads times as people write them, and writes them in UTC.
//!
//! A time of day needs a zone: the zone of the reader's host is rarely that of the writer. Text
//! with two readings is an error that says how to write it. Named zones come from the host's zone
//! database, or from a built-in copy if the host has none.

mod words;
mod zones;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use std::fmt;
use words::Fields;

/// Longest accepted text.
const TEXT_BYTES_MAX: usize = 200;
const DAY_MS: u64 = 86_400_000;
/// The end of the year 9998. The library's range ends a little later.
const TIME_MS_MAX: u64 = 253_370_764_800_000;

/// Why a text is no time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MomentError {
    text: String,
    flaw: Flaw,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Flaw {
    Unreadable,
    NoZone,
    /// What is wrong, and what to write.
    Other(String),
}

impl fmt::Display for MomentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        match &self.flaw {
            Flaw::Unreadable => write!(
                f,
                "{text:?} is not a time; write one like \"2026-12-27 14:03:05 +01:00\", \
                 \"2026-12-27 14:03 Europe/Berlin\", \"10 minutes ago\" or seconds since 1970"
            ),
            Flaw::NoZone => write!(
                f,
                "{text:?} has no time zone; add one, such as UTC, +01:00 or Europe/Berlin"
            ),
            Flaw::Other(why) => write!(f, "{text:?}: {why}"),
        }
    }
}

impl std::error::Error for MomentError {}

/// A time with the precision in which it was written: `14:03` stands for a whole minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// Its first millisecond, since 1970.
    pub first_ms: u64,
    /// Its last millisecond.
    pub last_ms: u64,
}

impl Period {
    fn of(first_ms: u64, length_ms: u64) -> Result<Self, Flaw> {
        if first_ms > TIME_MS_MAX {
            return Err(out_of_range());
        }
        Ok(Self { first_ms, last_ms: first_ms + length_ms.max(1) - 1 })
    }
}

/// Returns the milliseconds since 1970 at which a written time begins. A date without a time of
/// day and without a zone begins at midnight UTC.
///
/// # Errors
/// If the text is no time, has several readings, or has a time of day without a zone.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, MomentError> {
    read(text, now_ms, Some(TimeZone::UTC)).map(|period| period.first_ms)
}

/// Returns the whole period that a written time stands for. A date needs a zone too.
///
/// # Errors
/// If the text is no time, has several readings, or has no zone.
pub fn period(text: &str, now_ms: u64) -> Result<Period, MomentError> {
    read(text, now_ms, None)
}

/// Writes a time as RFC 3339 in UTC, with milliseconds unless they are 0.
#[must_use]
pub fn utc(ms: u64) -> String {
    let time = timestamp(ms);
    if time.subsec_millisecond() == 0 { format!("{time:.0}") } else { format!("{time:.3}") }
}

fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_millisecond(ms.min(TIME_MS_MAX) as i64).unwrap_or(Timestamp::MAX)
}

fn out_of_range() -> Flaw {
    Flaw::Other("the time must be between the years 1970 and 9998".to_owned())
}

fn read(text: &str, now_ms: u64, zone_of_dates: Option<TimeZone>) -> Result<Period, MomentError> {
    let plain = text.trim().trim_matches(['"', '\'']).replace('\u{2212}', "-");
    let lower = plain.to_ascii_lowercase();
    let period = if text.len() > TEXT_BYTES_MAX {
        Err(Flaw::Unreadable)
    } else if lower == "now" {
        Period::of(now_ms, 1)
    } else if let Some(age) = lower.strip_suffix(" ago") {
        earlier(age, now_ms)
    } else if let Some(period) = unix_time(&lower) {
        period
    } else {
        words::fields(&plain).and_then(|fields| resolve(&fields, now_ms, zone_of_dates))
    };
    period.map_err(|flaw| MomentError { text: text.chars().take(TEXT_BYTES_MAX).collect(), flaw })
}

fn earlier(age: &str, now_ms: u64) -> Result<Period, Flaw> {
    let one = age.strip_prefix("an ").or_else(|| age.strip_prefix("a "));
    let age = one.map_or_else(|| age.to_owned(), |unit| format!("1 {unit}"));
    let age = humantime::parse_duration(&age).map_err(|_| Flaw::Unreadable)?;
    let ms = u64::try_from(age.as_millis()).ok().and_then(|age_ms| now_ms.checked_sub(age_ms));
    Period::of(ms.ok_or_else(out_of_range)?, 1)
}

/// Reads seconds since 1970, or a smaller unit, which the number of digits shows. Returns `None`
/// for text that is no number.
fn unix_time(text: &str) -> Option<Result<Period, Flaw>> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let value: u64 = whole.parse().ok()?;
    if text.starts_with('@') || matches!(whole.len(), 9 | 10) {
        let (ms, length_ms) = words::fraction_ms(fraction);
        return Some(Period::of(value.saturating_mul(1_000).saturating_add(ms), length_ms));
    }
    Some(match whole.len() {
        13 | 16 | 19 => Period::of(value / 10_u64.pow(whole.len() as u32 - 13), 1),
        _ => Err(Flaw::Other(
            "a Unix time has 10 digits, or 13 in milliseconds; write a date as 2026-12-27".into(),
        )),
    })
}

fn resolve(fields: &Fields, now_ms: u64, zone_of_dates: Option<TimeZone>) -> Result<Period, Flaw> {
    let zone = zones::zone_of(fields)?;
    let zone = zone.or(zone_of_dates.filter(|_| fields.clock.is_none())).ok_or(Flaw::NoZone)?;
    let date = date_of(fields, &timestamp(now_ms).to_zoned_datetime(zone.clone()))?;
    let ms_of = |time: &ZonedDateTime| u64::try_from(time.timestamp().as_millisecond()).ok();
    let Some(clock) = fields.clock else {
        zones::check_names(
            fields,
            &date.at(12, 0, 0, 0).to_zoned_datetime(zone.clone()).map_err(invalid)?,
        )?;
        let first = date.to_zoned_datetime(zone).map_err(invalid)?;
        let first_ms = ms_of(&first).ok_or_else(out_of_range)?;
        let next = first.tomorrow().and_then(|next| next.start_of_day()).ok();
        let length_ms = next.as_ref().and_then(ms_of).map_or(DAY_MS, |next| next - first_ms);
        return Period::of(first_ms, length_ms);
    };
    // Unix time has no leap second, and repeats the second before it.
    let second = if clock.second == 60 { 59 } else { clock.second };
    let time = Time::new(clock.hour, clock.minute, second, 0).map_err(invalid)?;
    let local = zone.to_ambiguous_zoned_datetime(DateTime::from_parts(date, time));
    let time = local.unambiguous().map_err(|_| {
        let why = "the zone changes its clocks then, so this time occurs twice or never; write \
                   the offset, such as +01:00";
        Flaw::Other(why.to_owned())
    })?;
    zones::check_names(fields, &time)?;
    Period::of(ms_of(&time).ok_or_else(out_of_range)? + clock.ms, clock.length_ms)
}

fn date_of(fields: &Fields, now: &ZonedDateTime) -> Result<Date, Flaw> {
    let date = match (fields.days_ago, fields.year, fields.month, fields.day) {
        (Some(0), None, None, None) => now.date(),
        (Some(_), None, None, None) => now.date().yesterday().map_err(invalid)?,
        (None, Some(year), Some(month), Some(day)) => {
            Date::new(year, month, day).map_err(invalid)?
        }
        (None, None, Some(_), Some(_)) => return Err(Flaw::Other("add the year".to_owned())),
        (None, None, None, None) if fields.clock.is_some() => {
            return Err(Flaw::Other("add the date, such as 2026-12-27 or today".to_owned()));
        }
        _ => return Err(Flaw::Unreadable),
    };
    match fields.weekday {
        Some(weekday) if weekday != date.weekday().to_monday_zero_offset() => {
            Err(Flaw::Other(format!("{date} is a {:?}; check the date", date.weekday())))
        }
        _ => Ok(date),
    }
}

fn invalid(_: jiff::Error) -> Flaw {
    Flaw::Other("the calendar has no such day or time".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-27T13:03:00Z, a Sunday.
    const AT_MS: u64 = 1_798_376_580_000;
    const NOW_MS: u64 = AT_MS + 600_000;

    #[test]
    fn the_usual_ways_to_write_a_time_agree() {
        for text in [
            "2026-12-27T13:03:00Z",
            "2026-12-27t14:03:00.000+01:00",
            "2026-12-27T14:03+01:00[Europe/Berlin]",
            "20261227T130300Z",
            "2026-12-27 14:03 +01:00",
            "2026-12-27 08:03-05",
            "2026-12-27 08:03 \u{2212}0500",
            " \"2026-12-27  14:03 CET\" ",
            "2026-12-27 14:03 europe/berlin",
            "2026-12-27 14:03 (Europe/Berlin)",
            "2026-12-27 08:03 America/Port-au-Prince",
            "2026-12-27 18:33 UTC+5:30",
            "2026/12/27 13:03:00,000 GMT",
            "[27/Dec/2026:14:03:00 +0100]",
            "27-Dec-2026 13:03:00 UTC",
            "Sun, 27 Dec 2026 14:03:00 +0100 (CET)",
            "Sun, 27 Dec 2026 21:03:00 +0800 (CST)",
            "Sun Dec 27 05:03:00 PST 2026",
            "Sun Dec 27 2026 14:03:00 GMT+0100 (Central European Standard Time)",
            "December 27th, 2026 at 8:03 AM EST",
            "12/27/2026 1:03pm UTC",
            "27/12/2026 13:03 UTC",
            "27.12.2026 14:03 MEZ",
            "today 13:03 UTC",
            "today 23:03 Australia/Brisbane",
            "1798376580",
            "@1798376580.0",
            "1798376580000",
            "1798376580000000",
            "10 minutes ago",
            "9m 60s ago",
        ] {
            assert_eq!(parse(text, NOW_MS), Ok(AT_MS), "{text}");
        }
        assert_eq!(parse("now", NOW_MS), Ok(NOW_MS));
        assert_eq!(parse("an hour ago", NOW_MS), Ok(NOW_MS - 3_600_000));
        for (text, expected) in [
            ("2026-12-27", "2026-12-27T00:00:00Z"),
            ("yesterday", "2026-12-26T00:00:00Z"),
            ("2026-07-01 Europe/Berlin", "2026-06-30T22:00:00Z"),
            ("2026-07-01 12:00:01.25 CEST", "2026-07-01T10:00:01.250Z"),
            ("2026-07-01 12:00 GMT", "2026-07-01T12:00:00Z"),
            ("2026-10-25 02:30 CET", "2026-10-25T01:30:00Z"),
            ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"),
            ("1 Jan 2027 12:05 am UTC", "2027-01-01T00:05:00Z"),
        ] {
            assert_eq!(parse(text, NOW_MS).map(utc).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_period_is_as_long_as_its_last_written_unit() {
        for (text, length_ms) in [
            ("2026-12-27 14:03 CET", 60_000),
            ("2026-12-27 14:03:00 CET", 1_000),
            ("2026-12-27 14:03:00.1 CET", 100),
            ("2026-12-27 14:03:00.123456 CET", 1),
            ("1798376580", 1_000),
            ("2026-12-27 UTC", DAY_MS),
            ("2026-10-25 Europe/Berlin", DAY_MS + 3_600_000),
        ] {
            let found = period(text, NOW_MS).unwrap();
            assert_eq!(found.last_ms + 1 - found.first_ms, length_ms, "{text}");
        }
        assert!(period("2026-12-27", NOW_MS).unwrap_err().to_string().contains("no time zone"));
    }

    #[test]
    fn doubtful_times_are_refused_with_advice() {
        for (text, advice) in [
            ("2026-12-27 14:03", "has no time zone"),
            ("2026-12-27 14:03 CST", "several zones"),
            ("2026-07-01 14:03 CET", "Europe/Berlin has CEST"),
            ("2026-12-27 14:03 PDT", "America/Los_Angeles has PST"),
            ("2026-10-25 02:30 Europe/Berlin", "twice or never"),
            ("2026-03-29 02:30 Europe/Berlin", "twice or never"),
            ("2026-12-27T14:03+02:00[Europe/Berlin]", "disagree"),
            ("2026-12-27 14:03 +02:00 CET", "disagree"),
            ("2026-12-27 14:03 Europe/Atlantis", "no known zone"),
            ("03/04/2026 14:03 UTC", "day and month"),
            ("Mon, 27 Dec 2026 14:03:00 +0100", "is a Sunday"),
            ("Dec 27 14:03:00 UTC", "add the year"),
            ("14:03 UTC", "add the date"),
            ("2026-02-30", "no such day"),
            ("2026-12-27 25:00 UTC", "no such day or time"),
            ("1969-12-31", "1970"),
            ("99 years ago", "1970"),
            ("@99999999999999999", "1970"),
            ("20261227", "10 digits"),
            ("2026-12-27 14:03 15:04 UTC", "is not a time"),
            ("2026-12-27 14:03 +01:99", "is not a time"),
            ("2026-12-27 14:03 pm UTC", "is not a time"),
            ("", "is not a time"),
            ("soon \u{1b}[2J", "\\u{1b}"),
        ] {
            let error = parse(text, NOW_MS).expect_err(text).to_string();
            assert!(error.contains(advice), "{error}");
        }
    }
}
