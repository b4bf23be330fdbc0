//! One element of a list or a set: an address, a prefix, a port, or a range.

use super::ranges::{IPV4, Span};
use crate::packet::prefix::Prefix;
use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;
use nearstate_store::Address;

/// What the elements of a list or a set are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Addresses,
    Ports,
    Domains,
}

impl Kind {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Addresses => "addresses",
            Self::Ports => "ports",
            Self::Domains => "domains",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Prefix(Prefix),
    Addresses { first: IpAddr, last: IpAddr },
    Ports { first: u16, last: u16 },
}

impl Element {
    pub(super) fn parse_as(kind: Kind, word: &str) -> Result<Self, String> {
        let range = word.split_once('-');
        if kind == Kind::Ports {
            let (first, last) = range.unwrap_or((word, word));
            return match (first.parse(), last.parse()) {
                (Ok(first), Ok(last)) if 0 < first && first <= last => {
                    Ok(Self::Ports { first, last })
                }
                _ => Err("ports are 1 to 65535, a range is written 80-443".to_owned()),
            };
        }
        let Some((first, last)) = range else { return word.parse().map(Self::Prefix) };
        match (first.parse::<IpAddr>(), last.parse::<IpAddr>()) {
            (Ok(first), Ok(last)) if first.is_ipv4() == last.is_ipv4() && first <= last => {
                Ok(Self::Addresses { first, last })
            }
            _ => Err(format!("'{word}' is not a range of addresses such as 10.0.0.5-10.0.0.9")),
        }
    }

    /// Returns the element for a range of ports, or of addresses of one IP version.
    pub(crate) fn of_span(kind: Kind, span: Span) -> Self {
        if kind == Kind::Ports {
            return Self::Ports { first: span.first as u16, last: span.last as u16 };
        }
        let [first, last] =
            [span.first, span.last].map(|bits| Address::from_octets(bits.to_be_bytes()).ip());
        let length = width(first).saturating_sub((span.last - span.first).count_ones());
        let prefix = Prefix::new(first, length as u8).ok().map(Self::Prefix);
        prefix.filter(|it| it.span() == span).unwrap_or(Self::Addresses { first, last })
    }

    pub(crate) const fn kind(self) -> Kind {
        if matches!(self, Self::Ports { .. }) { Kind::Ports } else { Kind::Addresses }
    }

    /// Returns the range from the first number to the last one.
    pub(crate) fn span(self) -> Span {
        let bits = |address: IpAddr| Address::from(address).bits();
        match self {
            Self::Ports { first, last } => Span { first: first.into(), last: last.into() },
            Self::Addresses { first, last } => Span { first: bits(first), last: bits(last) },
            Self::Prefix(prefix) => {
                let fixed = 128 - width(prefix.address()) + u32::from(prefix.length());
                let first = bits(prefix.address());
                Span { first, last: first | u128::MAX.checked_shr(fixed).unwrap_or(0) }
            }
        }
    }

    /// Returns the element's numbers. No IPv6 element has those of IPv4 addresses.
    pub(crate) fn spans(self) -> impl Iterator<Item = Span> {
        let is_ipv4 = match self {
            Self::Prefix(prefix) => prefix.is_ipv4(),
            Self::Addresses { first, .. } => first.is_ipv4(),
            Self::Ports { .. } => false,
        };
        const OTHERS: [Span; 2] =
            [Span::up_to(IPV4.first - 1), Span { first: IPV4.last + 1, last: u128::MAX }];
        let regions: &[Span] = if is_ipv4 { &[IPV4] } else { &OTHERS };
        let span = self.span();
        regions.iter().filter_map(move |region| region.within(span))
    }
}

const fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl FromStr for Element {
    type Err = String;

    /// Parses an element of a set. Its kind shows in its text.
    fn from_str(word: &str) -> Result<Self, String> {
        let is_port = word.starts_with(|first: char| first.is_ascii_digit())
            && word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
        let element = Self::parse_as(if is_port { Kind::Ports } else { Kind::Addresses }, word)?;
        match element.spans().next() {
            Some(_) => Ok(element),
            None => Err(format!("'{word}' is IPv4-mapped: write the IPv4 address itself")),
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prefix(prefix) => prefix.fmt(f),
            Self::Addresses { first, last } => write!(f, "{first}-{last}"),
            Self::Ports { first, last } if first == last => first.fmt(f),
            Self::Ports { first, last } => write!(f, "{first}-{last}"),
        }
    }
}
