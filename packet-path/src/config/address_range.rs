//! External addresses of a NAT in a configuration: single addresses, prefixes and ranges.

use crate::config::chain::ChainConfigError;
use crate::packet::prefix::Prefix;
use core::fmt;
use core::net::Ipv4Addr;
use core::str::FromStr;
use nearstate_store::pools::spec::ADDRESSES_MAX;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeSet;

/// An IPv4 address or prefix of a NAT's pool, such as `198.19.0.7` or `198.19.0.0/24`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(Prefix);

impl AddressRange {
    /// Returns the addresses as a prefix.
    #[doc(hidden)]
    pub const fn prefix(self) -> Prefix {
        self.0
    }

    /// Returns the number of addresses.
    #[must_use]
    pub const fn count(self) -> u64 {
        1 << (32 - self.0.length())
    }

    /// Returns the addresses in order.
    pub fn addresses(self) -> impl Iterator<Item = Ipv4Addr> {
        self.0.ipv4_addresses().into_iter().flatten()
    }
}

impl FromStr for AddressRange {
    type Err = ChainConfigError;

    fn from_str(text: &str) -> Result<Self, ChainConfigError> {
        let wrong = |why: String| ChainConfigError::Address { text: text.to_owned(), why };
        let prefix: Prefix = text.parse().map_err(wrong)?;
        let shortest = 32 - ADDRESSES_MAX.ilog2() as u8;
        if !prefix.is_ipv4() {
            Err(wrong("it is not an IPv4 address".to_owned()))
        } else if prefix.length() < shortest {
            Err(wrong(format!("prefixes of a pool have {shortest} to 32 bits")))
        } else {
            Ok(Self(prefix))
        }
    }
}

impl TryFrom<String> for AddressRange {
    type Error = ChainConfigError;

    fn try_from(text: String) -> Result<Self, ChainConfigError> {
        text.parse()
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

/// Reads a list of addresses, prefixes, and ranges such as `203.0.113.1-203.0.113.8`.
///
/// The result contains the prefixes that cover a range. So two files with the same range have the
/// same settings.
pub(crate) fn list<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<AddressRange>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let mut all = Vec::with_capacity(texts.len());
    for text in texts {
        match text.split_once('-') {
            Some((first, last)) => {
                let ends = (first.trim().parse(), last.trim().parse());
                let (Ok(first), Ok(last)) = ends else {
                    return Err(D::Error::custom(format!(
                        "NAT addresses '{text}': a range is written 203.0.113.1-203.0.113.8"
                    )));
                };
                all.extend(between(first, last).ok_or_else(|| {
                    D::Error::custom(format!(
                        "NAT addresses '{text}': a range goes from the lower address to the \
                         higher, and has at most {ADDRESSES_MAX}"
                    ))
                })?);
            }
            None => all.push(text.parse().map_err(D::Error::custom)?),
        }
    }
    Ok(all)
}

/// Returns the smallest list of prefixes that contains these addresses and no others.
pub(crate) fn covering(addresses: &BTreeSet<Ipv4Addr>) -> Vec<AddressRange> {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for address in addresses.iter().map(|address| address.to_bits()) {
        match runs.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(address) => *last = address,
            _ => runs.push((address, address)),
        }
    }
    let ends = runs.into_iter().map(|(first, last)| (first.into(), last.into()));
    ends.flat_map(|(first, last)| prefixes(first, last)).collect()
}

/// Returns the smallest list of prefixes that cover a range. Returns `None` if the range is empty
/// or too large.
fn between(first: Ipv4Addr, last: Ipv4Addr) -> Option<Vec<AddressRange>> {
    let count = last.to_bits().checked_sub(first.to_bits())?;
    ((count as usize) < ADDRESSES_MAX).then(|| prefixes(first, last))
}

/// Returns the smallest list of prefixes of at most [`ADDRESSES_MAX`] addresses.
fn prefixes(first: Ipv4Addr, last: Ipv4Addr) -> Vec<AddressRange> {
    let mut next = u64::from(first.to_bits());
    let last = u64::from(last.to_bits());
    let mut prefixes = Vec::new();
    while next <= last {
        let aligned = next.trailing_zeros().min(32);
        let fits = (last - next + 1).min(ADDRESSES_MAX as u64).ilog2();
        let bits = aligned.min(fits);
        let first = Ipv4Addr::from_bits(next as u32);
        let prefix = Prefix::new(first.into(), 32 - bits as u8);
        prefixes.push(AddressRange(prefix.expect("the address is aligned")));
        next += 1 << bits;
    }
    prefixes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    struct Pool {
        #[serde(deserialize_with = "list")]
        addresses: Vec<AddressRange>,
    }

    fn read(list: &str) -> Result<Vec<String>, String> {
        let pool: Pool =
            toml::from_str(&format!("addresses = [{list}]")).map_err(|e| e.message().to_owned())?;
        Ok(pool.addresses.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_range_becomes_the_prefixes_that_cover_it() {
        let prefixes = read("'203.0.113.1-203.0.113.8', '198.51.100.0/28'").unwrap();
        assert_eq!(
            prefixes,
            ["203.0.113.1", "203.0.113.2/31", "203.0.113.4/30", "203.0.113.8", "198.51.100.0/28"]
        );
        assert_eq!(read("'203.0.113.7 - 203.0.113.7'").unwrap(), ["203.0.113.7"]);
        assert_eq!(read("'255.255.255.254-255.255.255.255'").unwrap(), ["255.255.255.254/31"]);
    }

    #[test]
    fn an_invalid_range_is_refused_with_a_correction() {
        for (list, said) in [
            ("'203.0.113.8-203.0.113.1'", "from the lower address to the higher"),
            ("'203.0.0.0-203.255.0.0'", "at most 4096"),
            ("'203.0.113.1-8'", "a range is written 203.0.113.1-203.0.113.8"),
        ] {
            let error = read(list).unwrap_err();
            assert!(error.contains(said), "{error}");
        }
    }
}
