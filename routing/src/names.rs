//! The numbers of a provider edge, with their text forms: tables, labels, distinguishers, targets.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

/// A routing table. That of a customer has the number of its tenant.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct TableId(pub u16);

impl TableId {
    /// The table of the cluster itself, which also reaches the core.
    pub const OWN: Self = Self(0);
}

/// An MPLS label of 20 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Label(u32);

impl Label {
    /// Tells the receiver to pop the label, and to look at what follows (RFC 3032, 4182).
    pub const EXPLICIT_NULL_V4: Self = Self(0);
    /// The same for IPv6.
    pub const EXPLICIT_NULL_V6: Self = Self(2);
    /// Stands for no label in a route, and never appears in a packet.
    pub const IMPLICIT_NULL: Self = Self(3);
    /// The lowest label without a special meaning.
    pub const FIRST: Self = Self(16);
    /// The highest label.
    pub const LAST: Self = Self((1 << 20) - 1);

    /// Returns the label in the lower 20 bits.
    #[inline]
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits & Self::LAST.0)
    }

    /// Returns the number.
    #[inline]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl TryFrom<u32> for Label {
    type Error = String;

    fn try_from(number: u32) -> Result<Self, String> {
        let fault = || format!("{number} is no label: write a number up to {}", Self::LAST);
        (number <= Self::LAST.0).then_some(Self(number)).ok_or_else(fault)
    }
}

impl From<Label> for u32 {
    fn from(label: Label) -> Self {
        label.0
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Sets the routes of one customer apart from equal ones of another (RFC 4364, 4.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Distinguisher(pub(crate) u64);

/// Tells which tables take a route (RFC 4364, 4.3.1). It has the form of a distinguisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RouteTarget(u64);

const ROUTE_TARGET: u8 = 2;

impl RouteTarget {
    /// Reads an extended community, if it is a route target (RFC 4360, 5668).
    pub(crate) fn from_community([kind, subtype, value @ ..]: [u8; 8]) -> Option<Self> {
        let [a, b, c, d, e, f] = value;
        let bits = u64::from_be_bytes([0, kind, a, b, c, d, e, f]);
        (kind <= 2 && subtype == ROUTE_TARGET).then_some(Self(bits))
    }

    pub(crate) fn to_community(self) -> [u8; 8] {
        let [_, kind, a, b, c, d, e, f] = self.0.to_be_bytes();
        [kind, ROUTE_TARGET, a, b, c, d, e, f]
    }
}

fn parse(text: &str) -> Option<u64> {
    let (holder, number) = text.split_once(':')?;
    let number = number.parse::<u32>().ok()?;
    let (kind, holder) = match (holder.parse::<u32>(), holder.parse::<Ipv4Addr>()) {
        (Ok(asn @ 0..=0xffff), _) => return Some(u64::from(asn) << 32 | u64::from(number)),
        (Ok(asn), _) => (2, asn),
        (_, address) => (1, address.ok()?.to_bits()),
    };
    Some(kind << 48 | u64::from(holder) << 16 | u64::from(u16::try_from(number).ok()?))
}

fn write(bits: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match bits >> 48 {
        0 => write!(f, "{}:{}", bits >> 32, bits as u32),
        1 => write!(f, "{}:{}", Ipv4Addr::from_bits((bits >> 16) as u32), bits as u16),
        2 => write!(f, "{}:{}", (bits >> 16) as u32, bits as u16),
        _ => write!(f, "{bits:#018x}"),
    }
}

/// People get the text. The log gets the bits, since a peer can send forms without a text.
macro_rules! holder_and_number {
    ($($name:ident $words:literal),*) => {$(
        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                parse(text).map(Self).ok_or_else(|| format!(
                    "`{text}` is no {}: write AS:NUMBER (65000:1) or ADDRESS:NUMBER \
                     (192.0.2.1:1); behind an address or an AS above 65535 the number is at most \
                     65535",
                    $words
                ))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write(self.0, f)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match serializer.is_human_readable() {
                    true => serializer.collect_str(self),
                    false => serializer.serialize_u64(self.0),
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if !deserializer.is_human_readable() {
                    return u64::deserialize(deserializer).map(Self);
                }
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    )*};
}

holder_and_number!(Distinguisher "route distinguisher", RouteTarget "route target");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_target_has_the_bytes_of_its_rfc() {
        for (text, bytes) in [
            ("65000:70000", [0, 2, 0xfd, 0xe8, 0, 1, 0x11, 0x70]),
            ("192.0.2.1:7", [1, 2, 192, 0, 2, 1, 0, 7]),
            ("70000:7", [2, 2, 0, 1, 0x11, 0x70, 0, 7]),
        ] {
            let target: RouteTarget = text.parse().unwrap();
            assert_eq!((target.to_community(), target.to_string().as_str()), (bytes, text));
            assert_eq!(RouteTarget::from_community(bytes), Some(target));
        }
        for text in ["", "1", "70000:70000", "192.0.2.1:70000", "a:1", "1:2:3"] {
            assert!(text.parse::<Distinguisher>().is_err(), "{text}");
        }
    }
}
