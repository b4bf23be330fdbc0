//! Address prefixes such as `10.0.0.0/8` and `2001:db8::/32`.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use core::str::FromStr;
use nearstate_store::Address;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A range of addresses with the same first bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Prefix {
    address: IpAddr,
    /// Length in bits, at most 32 or 128.
    length: u8,
    /// The prefix in IPv4-mapped form, for a fast comparison with each packet.
    bits: u128,
    mask: u128,
}

impl Prefix {
    /// Returns the prefix that has only this address.
    #[doc(hidden)]
    pub fn alone(address: IpAddr) -> Self {
        let length = if address.is_ipv4() { 32 } else { 128 };
        Self::around(address, length).expect("the length is that of the address")
    }

    /// Creates the prefix of the first `length` bits of `address`.
    ///
    /// # Errors
    /// If the length exceeds that of an address, or `address` has bits set behind it.
    pub fn new(address: IpAddr, length: u8) -> Result<Self, PrefixError> {
        let width = if address.is_ipv4() { 32 } else { 128 };
        if length > width {
            return Err(PrefixError::Length { length, width });
        }
        let mapped = length + (128 - width);
        let mask = if mapped == 0 { 0 } else { u128::MAX << (128 - mapped) };
        let bits = Address::from(address).bits();
        if bits & !mask != 0 {
            return Err(PrefixError::HostBits { address, length });
        }
        Ok(Self { address, length, bits, mask })
    }

    /// Creates the prefix of the first `length` bits of `address`, and ignores its other bits.
    ///
    /// # Errors
    /// If the length exceeds that of an address.
    pub fn around(address: IpAddr, length: u8) -> Result<Self, PrefixError> {
        let (width, bits) = match address {
            IpAddr::V4(v4) => (32, u128::from(v4.to_bits()) << 96),
            IpAddr::V6(v6) => (128, v6.to_bits()),
        };
        let mask = if length == 0 { 0 } else { u128::MAX << (128 - length.min(width)) };
        let first = match address {
            IpAddr::V4(_) => IpAddr::V4((((bits & mask) >> 96) as u32).into()),
            IpAddr::V6(_) => IpAddr::V6((bits & mask).into()),
        };
        Self::new(first, length)
    }

    /// The first address.
    #[must_use]
    pub const fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns whether this is an IPv4 prefix.
    #[must_use]
    pub const fn is_ipv4(&self) -> bool {
        self.address.is_ipv4()
    }

    /// Iterates over the addresses of an IPv4 prefix. Returns `None` for an IPv6 prefix.
    pub fn ipv4_addresses(&self) -> Option<impl Iterator<Item = Ipv4Addr> + use<>> {
        let IpAddr::V4(first) = self.address else { return None };
        let last = first.to_bits() | u32::MAX.checked_shr(self.length.into()).unwrap_or(0);
        Some((first.to_bits()..=last).map(Ipv4Addr::from_bits))
    }

    /// Length in bits, at most 32 or 128.
    #[must_use]
    pub const fn length(&self) -> u8 {
        self.length
    }

    /// Returns the bits of its first and last address, in the form of [`Address::bits`].
    pub(crate) const fn span(&self) -> core::ops::RangeInclusive<u128> {
        self.bits..=self.bits | !self.mask
    }

    /// Whether an address is in both prefixes.
    #[doc(hidden)]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.holds(&other.address.into()) || other.holds(&self.address.into())
    }

    /// Whether no host of this network may have the address: its first one, or its broadcast.
    pub(crate) fn reserves(&self, address: IpAddr) -> bool {
        match (self.address(), address) {
            (IpAddr::V4(first), IpAddr::V4(address)) if self.length() < 31 => {
                address == first || address.to_bits() == first.to_bits() | u32::MAX >> self.length()
            }
            (IpAddr::V6(first), IpAddr::V6(address)) => self.length() < 127 && address == first,
            _ => false,
        }
    }

    /// Returns whether the prefix contains an address. IPv4 addresses are given IPv4-mapped, and no
    /// IPv6 prefix contains them.
    #[must_use]
    #[inline]
    pub fn holds(&self, address: &Address) -> bool {
        address.bits() & self.mask == self.bits && (self.is_ipv4() || address.ipv4().is_none())
    }
}

/// Why a prefix is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PrefixError {
    /// The length exceeds that of an address.
    #[error("a prefix of this family has at most {width} bits, not {length}")]
    Length {
        /// The given length.
        length: u8,
        /// Bits of an address.
        width: u8,
    },
    /// The address has bits set behind the length.
    #[error("{address} has bits set behind the first {length}; write the network's first address")]
    HostBits {
        /// The given address.
        address: IpAddr,
        /// The given length.
        length: u8,
    },
}

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (address, length) = match text.split_once('/') {
            None => (text, None),
            Some((address, length)) => (address, Some(length)),
        };
        let address: IpAddr =
            address.parse().map_err(|_| format!("'{address}' is not an IP address"))?;
        let length = match length {
            None if address.is_ipv4() => 32,
            None => 128,
            Some(text) => text.parse().map_err(|_| format!("'{text}' is not a prefix length"))?,
        };
        Self::new(address, length).map_err(|error| error.to_string())
    }
}

impl TryFrom<String> for Prefix {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Prefix> for String {
    fn from(prefix: Prefix) -> Self {
        prefix.to_string()
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = if self.address.is_ipv4() { 32 } else { 128 };
        if self.length == width {
            write!(f, "{}", self.address)
        } else {
            write!(f, "{}/{}", self.address, self.length)
        }
    }
}
