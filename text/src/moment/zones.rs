//! Finds the zone of a written time, and refuses names with more than one meaning.

use super::words::Fields;
use super::{Flaw, invalid};
use jiff::ZonedDateTime;
use jiff::tz::{Offset, TimeZone};

/// An abbreviation with one meaning.
struct Abbreviation {
    name: &'static str,
    offset_min: i32,
    /// A zone that has this offset in a part of the year only. People often write its winter name
    /// in summer too, and then mean another offset.
    seasonal: Option<&'static str>,
}

const fn fixed(name: &'static str, offset_min: i32) -> Abbreviation {
    Abbreviation { name, offset_min, seasonal: None }
}

const fn seasonal(name: &'static str, offset_min: i32, zone: &'static str) -> Abbreviation {
    Abbreviation { name, offset_min, seasonal: Some(zone) }
}

const ABBREVIATIONS: &[Abbreviation] = &[
    fixed("Z", 0),
    fixed("UT", 0),
    fixed("UTC", 0),
    fixed("GMT", 0),
    seasonal("WET", 0, "Europe/Lisbon"),
    seasonal("WEST", 60, "Europe/Lisbon"),
    seasonal("BST", 60, "Europe/London"),
    seasonal("CET", 60, "Europe/Berlin"),
    seasonal("CEST", 120, "Europe/Berlin"),
    seasonal("MEZ", 60, "Europe/Berlin"),
    seasonal("MESZ", 120, "Europe/Berlin"),
    seasonal("EET", 120, "Europe/Athens"),
    seasonal("EEST", 180, "Europe/Athens"),
    fixed("WAT", 60),
    fixed("SAST", 120),
    fixed("EAT", 180),
    fixed("MSK", 180),
    fixed("HKT", 480),
    fixed("SGT", 480),
    fixed("AWST", 480),
    fixed("JST", 540),
    fixed("KST", 540),
    seasonal("AEST", 600, "Australia/Sydney"),
    seasonal("AEDT", 660, "Australia/Sydney"),
    seasonal("NZST", 720, "Pacific/Auckland"),
    seasonal("NZDT", 780, "Pacific/Auckland"),
    fixed("BRT", -180),
    seasonal("EST", -300, "America/New_York"),
    seasonal("EDT", -240, "America/New_York"),
    seasonal("CDT", -300, "America/Chicago"),
    seasonal("MST", -420, "America/Denver"),
    seasonal("MDT", -360, "America/Denver"),
    seasonal("PST", -480, "America/Los_Angeles"),
    seasonal("PDT", -420, "America/Los_Angeles"),
    fixed("HST", -600),
];
/// Abbreviations that several zones use.
const SHARED: &[&str] = &["CST", "IST", "AST", "GST", "SST"];
const ADVICE: &str = "write an offset such as +01:00, or a name such as Europe/Berlin";

fn abbreviation(name: &str) -> Option<&'static Abbreviation> {
    ABBREVIATIONS.iter().find(|known| known.name.eq_ignore_ascii_case(name))
}

fn is_shared(name: &str) -> bool {
    SHARED.iter().any(|shared| shared.eq_ignore_ascii_case(name))
}

fn of_offset(seconds: i32) -> Result<TimeZone, Flaw> {
    Offset::from_seconds(seconds).map(TimeZone::fixed).map_err(invalid)
}

fn named(name: &str) -> Result<TimeZone, Flaw> {
    if let Some(known) = abbreviation(name) {
        return of_offset(known.offset_min * 60);
    }
    if is_shared(name) {
        return Err(Flaw::Other(format!("several zones are called {name}; {ADVICE}")));
    }
    let zone = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| Flaw::Other(format!("{name:?} is no known zone; {ADVICE}")))
}

/// Returns the written zone. An offset counts before a name.
pub(super) fn zone_of(fields: &Fields) -> Result<Option<TimeZone>, Flaw> {
    if fields.clock.is_none() && fields.day.is_none() && fields.days_ago.is_none() {
        return Err(Flaw::Unreadable);
    }
    fields.offset_s.map(of_offset).or_else(|| fields.zone.as_deref().map(named)).transpose()
}

/// Checks that the name of the zone fits the written offset and the season.
pub(super) fn check_names(fields: &Fields, time: &ZonedDateTime) -> Result<(), Flaw> {
    let Some(name) = fields.zone.as_deref().filter(|name| !is_shared(name)) else { return Ok(()) };
    let at = time.timestamp();
    if fields.offset_s.is_some() {
        // In "UTC +01:00" the name is the base of the offset.
        let is_base = ["UTC", "GMT"].iter().any(|base| base.eq_ignore_ascii_case(name));
        if is_base || named(name)?.to_offset(at) == time.offset() {
            return Ok(());
        }
        return Err(Flaw::Other(format!("the offset and {name} disagree; write one of them")));
    }
    let Some(zone_name) = abbreviation(name).and_then(|known| known.seasonal) else {
        return Ok(());
    };
    let zone = named(zone_name)?;
    if zone.to_offset(at) == time.offset() {
        return Ok(());
    }
    let other = zone.to_offset_info(at).abbreviation().to_owned();
    Err(Flaw::Other(format!("on that day {zone_name} has {other}, not {name}; {ADVICE}")))
}
