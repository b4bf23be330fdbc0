//! Rates as operators write them.

use crate::extension::ticket::Unit;
use core::str::FromStr;

/// The highest rate. Its longest burst still fits into 63 bits.
const RATE_MAX: f64 = 1e13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rate {
    pub(super) per_s: u64,
    pub(super) unit: Unit,
}

impl FromStr for Rate {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "give a number and a unit, such as `2.5 Mbit/s` or `1000 packets/s`";
        let text = text.trim();
        let (number, unit) = text.split_at(text.find(char::is_alphabetic).ok_or(FORM)?);
        if number.contains(',') {
            return Err("a comma is ambiguous: write `1500` or `1.5`");
        }
        if unit.contains("Bps") || unit.contains("B/s") || unit.to_lowercase().contains("byte") {
            return Err("rates count bits, not bytes: for 1 MB/s write `8 Mbit/s`");
        }
        let number: f64 = number.trim().replace('_', "").parse().map_err(|_| FORM)?;
        let unit = unit.to_lowercase().replace(' ', "");
        let prefixes = [("k", 1e3), ("m", 1e6), ("g", 1e9), ("t", 1e12)];
        let scaled = prefixes.iter().find_map(|(it, by)| Some((unit.strip_prefix(it)?, *by)));
        let (unit, factor) = scaled.unwrap_or((&unit, 1.0));
        let (unit, least) = match unit {
            "bit/s" | "bits/s" | "b/s" | "bps" | "bit" => (Unit::Bits, 1e3),
            "packets/s" | "packet/s" | "pps" => (Unit::Packets, 1.0),
            _ => return Err(FORM),
        };
        let per_s = number * factor;
        if !(least..=RATE_MAX).contains(&per_s) || (per_s - per_s.round()).abs() > 0.01 {
            return Err(
                "give whole bits or packets, from `1 kbit/s` or `1 packet/s` to `10 Tbit/s`",
            );
        }
        Ok(Self { per_s: per_s.round() as u64, unit })
    }
}
