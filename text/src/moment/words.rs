//! Splits a written time into its fields. The words may come in any order, and each field once.

use super::Flaw;
use core::str::FromStr;

const MONTHS: &str = "january february march april may june july august september october \
                      november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";

/// A time of day.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    pub(super) hour: i8,
    pub(super) minute: i8,
    pub(super) second: i8,
    pub(super) ms: u64,
    /// The length of the last written unit.
    pub(super) length_ms: u64,
}

/// What a text says.
#[derive(Debug, Default)]
pub(super) struct Fields {
    pub(super) year: Option<i16>,
    pub(super) month: Option<i8>,
    pub(super) day: Option<i8>,
    pub(super) days_ago: Option<u8>,
    /// 0 is Monday.
    pub(super) weekday: Option<i8>,
    pub(super) clock: Option<Clock>,
    is_afternoon: Option<bool>,
    pub(super) offset_s: Option<i32>,
    /// The name or abbreviation of a zone.
    pub(super) zone: Option<String>,
}

pub(super) fn fields(text: &str) -> Result<Fields, Flaw> {
    let (text, comment) =
        text.strip_suffix(')').and_then(|t| t.split_once('(')).unwrap_or((text, ""));
    let mut fields = Fields::default();
    let words = text.split(|c: char| c.is_whitespace() || matches!(c, '[' | ']'));
    for word in words.map(|word| word.trim_end_matches([',', '.'])).filter(|w| !w.is_empty()) {
        fields.add(word)?;
    }
    // Behind an offset, mail headers and browsers repeat the zone in a form of their own.
    if fields.offset_s.is_none() && !comment.is_empty() {
        fields.add(comment)?;
    }
    if let Some(is_afternoon) = fields.is_afternoon {
        let clock = fields.clock.as_mut().filter(|clock| (1..=12).contains(&clock.hour));
        let clock = clock.ok_or(Flaw::Unreadable)?;
        clock.hour = clock.hour % 12 + if is_afternoon { 12 } else { 0 };
    }
    Ok(fields)
}

/// Returns the milliseconds of the digits behind a decimal point, and those of the last digit.
pub(super) fn fraction_ms(digits: &str) -> (u64, u64) {
    digits.bytes().take(3).fold((0, 1_000), |(ms, unit_ms), digit| {
        (ms + u64::from(digit - b'0') * (unit_ms / 10), unit_ms / 10)
    })
}

fn set<T>(field: &mut Option<T>, value: T) -> Result<(), Flaw> {
    field.replace(value).map_or(Ok(()), |_| Err(Flaw::Unreadable))
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn number<T: FromStr>(text: &str) -> Result<T, Flaw> {
    text.parse().ok().filter(|_| is_number(text)).ok_or(Flaw::Unreadable)
}

/// The position of the name that begins with a word of at least three letters.
fn position(names: &str, word: &str) -> Option<i8> {
    let word = word.to_ascii_lowercase();
    names.split(' ').position(|name| word.len() >= 3 && name.starts_with(&word)).map(|at| at as i8)
}

fn month(word: &str) -> Result<i8, Flaw> {
    position(MONTHS, word).map_or_else(|| number(word), |at| Ok(at + 1))
}

impl Fields {
    fn add(&mut self, word: &str) -> Result<(), Flaw> {
        if !word.is_ascii() {
            return Err(Flaw::Unreadable);
        }
        let lower = word.to_ascii_lowercase();
        let behind_utc = lower.strip_prefix("utc").or_else(|| lower.strip_prefix("gmt"));
        let offset = behind_utc.unwrap_or(&lower);
        match lower.as_str() {
            "" | "at" | "on" => Ok(()),
            "today" => set(&mut self.days_ago, 0),
            "yesterday" => set(&mut self.days_ago, 1),
            "am" | "a.m" => set(&mut self.is_afternoon, false),
            "pm" | "p.m" => set(&mut self.is_afternoon, true),
            _ if offset.starts_with(['+', '-']) => self.add_offset(offset),
            _ if word.starts_with(|c: char| c.is_ascii_digit()) => self.add_digits(&lower),
            _ => match (position(MONTHS, word), position(WEEKDAYS, word)) {
                (Some(at), _) => set(&mut self.month, at + 1),
                (_, Some(at)) => set(&mut self.weekday, at),
                _ if self.zone.is_none() => set(&mut self.zone, word.to_owned()),
                _ => Err(Flaw::Unreadable),
            },
        }
    }

    fn add_offset(&mut self, word: &str) -> Result<(), Flaw> {
        let (sign, digits) = word.split_at(1);
        let (hours, minutes) = match digits.split_once(':') {
            Some(parts) => parts,
            None if digits.len() == 4 => digits.split_at(2),
            None => (digits, "0"),
        };
        let (hours, minutes): (u8, u8) = (number(hours)?, number(minutes)?);
        if hours > 14 || minutes > 59 {
            return Err(Flaw::Unreadable);
        }
        let seconds = i32::from(hours) * 3_600 + i32::from(minutes) * 60;
        set(&mut self.offset_s, if sign == "-" { -seconds } else { seconds })
    }

    /// Adds a word that begins with a digit: a date, a time of day, both, a year or a day.
    fn add_digits(&mut self, word: &str) -> Result<(), Flaw> {
        let (digits, rest) = word.split_at(word.bytes().take_while(u8::is_ascii_digit).count());
        match rest {
            "" if digits.len() == 4 => set(&mut self.year, number(digits)?),
            "" | "st" | "nd" | "rd" | "th" => set(&mut self.day, number(digits)?),
            "am" | "pm" => self.add_clock(word),
            _ if rest.starts_with(':') => self.add_clock(word),
            _ => {
                let begins_clock = |at: &usize| {
                    matches!(word.as_bytes()[*at], b't' | b':' | b'_')
                        && word.as_bytes()[at - 1].is_ascii_digit()
                };
                let Some(at) = (1..word.len()).find(begins_clock) else {
                    return self.add_date(word);
                };
                self.add_date(&word[..at])?;
                self.add_clock(&word[at + 1..])
            }
        }
    }

    fn add_date(&mut self, word: &str) -> Result<(), Flaw> {
        let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
        let (year, month, day) = match parts[..] {
            [all] if all.len() == 8 => (&all[..4], month(&all[4..6])?, number(&all[6..])?),
            [year, second, day] if year.len() == 4 => (year, month(second)?, number(day)?),
            [first, second, year] if year.len() == 4 => {
                let (first, other): (i8, i8) = (number(first)?, month(second)?);
                if !is_number(second) || word.contains('.') || first > 12 || first == other {
                    (year, other, first)
                } else if other > 12 {
                    (year, first, other)
                } else {
                    let why = "day and month could be either way round; write year-month-day";
                    return Err(Flaw::Other(why.to_owned()));
                }
            }
            _ => return Err(Flaw::Unreadable),
        };
        set(&mut self.year, number(year)?)?;
        set(&mut self.month, month)?;
        set(&mut self.day, day)
    }

    /// Adds a time of day, and the zone or the half of the day that follows without a space.
    fn add_clock(&mut self, word: &str) -> Result<(), Flaw> {
        let is_of_clock = |byte: &u8| byte.is_ascii_digit() || b":.,".contains(byte);
        let (clock, rest) = word.split_at(word.bytes().take_while(is_of_clock).count());
        let (whole, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, ""));
        let parts: Vec<&str> = match whole.len() {
            4 | 6 if is_number(whole) => {
                (0..whole.len() / 2).map(|at| &whole[2 * at..][..2]).collect()
            }
            _ => whole.split(':').collect(),
        };
        let (ms, length_ms) = match parts.len() {
            1 if fraction.is_empty() => (0, 3_600_000),
            2 if fraction.is_empty() => (0, 60_000),
            3 if is_number(fraction) => fraction_ms(fraction),
            _ => return Err(Flaw::Unreadable),
        };
        let part = |at: usize| parts.get(at).map_or(Ok(0), |part| number(part));
        let clock = Clock { hour: part(0)?, minute: part(1)?, second: part(2)?, ms, length_ms };
        set(&mut self.clock, clock)?;
        self.add(rest)
    }
}
