//! Times in a configuration: a number in the unit that the key's name ends with, or a text with its
//! own unit, such as `"5m"`.

use core::fmt;
use core::marker::PhantomData;
use core::time::Duration;
use serde::Deserializer;
use serde::de::{Error, Unexpected, Visitor};

/// Reads whole seconds.
pub(crate) fn seconds<'de, D, N>(from: D) -> Result<N, D::Error>
where
    D: Deserializer<'de>,
    N: TryFrom<u64>,
{
    from.deserialize_any(Time { unit: Unit::Seconds, kind: PhantomData })
}

/// Reads whole milliseconds.
pub(crate) fn milliseconds<'de, D, N>(from: D) -> Result<N, D::Error>
where
    D: Deserializer<'de>,
    N: TryFrom<u64>,
{
    from.deserialize_any(Time { unit: Unit::Milliseconds, kind: PhantomData })
}

/// Does [`seconds`] for a key without a default.
pub(crate) fn optional_seconds<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<u32>, D::Error> {
    seconds(from).map(Some)
}

/// Does the same for [`milliseconds`].
pub(crate) fn optional_milliseconds<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<u64>, D::Error> {
    milliseconds(from).map(Some)
}

#[derive(Clone, Copy)]
enum Unit {
    Seconds,
    Milliseconds,
}

impl Unit {
    /// Returns `time` in this unit, or `None` if it is not a whole number of units.
    fn count(self, time: Duration) -> Option<u128> {
        let length = match self {
            Self::Seconds => Duration::from_secs(1),
            Self::Milliseconds => Duration::from_millis(1),
        };
        time.as_nanos()
            .is_multiple_of(length.as_nanos())
            .then(|| time.as_nanos() / length.as_nanos())
    }
}

struct Time<N> {
    unit: Unit,
    kind: PhantomData<N>,
}

impl<N: TryFrom<u64>> Visitor<'_> for Time<N> {
    type Value = N;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.unit {
            Unit::Seconds => "a number of seconds, as 300, or a time with its unit, as \"5m\"",
            Unit::Milliseconds => {
                "a number of milliseconds, as 40, or a time with its unit, as \"40ms\""
            }
        })
    }

    fn visit_u64<E: Error>(self, count: u64) -> Result<N, E> {
        N::try_from(count).map_err(|_| E::invalid_value(Unexpected::Unsigned(count), &self))
    }

    fn visit_i64<E: Error>(self, count: i64) -> Result<N, E> {
        let found = Unexpected::Signed(count);
        u64::try_from(count)
            .ok()
            .and_then(|count| N::try_from(count).ok())
            .ok_or_else(|| E::invalid_value(found, &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<N, E> {
        // A number without a unit is in the unit of the key, also in quotes.
        if let Ok(count) = text.trim().parse::<u64>() {
            return self.visit_u64(count);
        }
        let time = humantime::parse_duration(text).ok();
        let count = time.and_then(|time| self.unit.count(time)).and_then(|n| u64::try_from(n).ok());
        count
            .and_then(|count| N::try_from(count).ok())
            .ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Times {
        #[serde(deserialize_with = "seconds")]
        wait_s: u32,
        #[serde(deserialize_with = "milliseconds")]
        beat_ms: u64,
    }

    fn read(wait: &str, beat: &str) -> Result<Times, String> {
        toml::from_str(&format!("wait_s = {wait}\nbeat_ms = {beat}"))
            .map_err(|error| error.message().to_owned())
    }

    #[test]
    fn a_time_is_a_number_or_has_its_unit() {
        let expected = Times { wait_s: 300, beat_ms: 1500 };
        for (wait, beat) in [
            ("300", "1500"),
            ("\"5m\"", "\"1500ms\""),
            ("\"300\"", "\"1s 500ms\""),
            ("\"5 min\"", "1500"),
        ] {
            assert_eq!(read(wait, beat).as_ref(), Ok(&expected), "{wait}, {beat}");
        }
        for (wait, beat, said) in [
            ("\"1500ms\"", "1", "string \"1500ms\", expected a number of seconds"),
            ("\"soon\"", "1", "as \"5m\""),
            ("-1", "1", "integer `-1`, expected a number of seconds"),
            ("\"9000y\"", "1", "a number of seconds"),
            ("1", "true", "a number of milliseconds"),
        ] {
            let error = read(wait, beat).unwrap_err();
            assert!(error.contains(said), "{error}");
        }
    }
}
