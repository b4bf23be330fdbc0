//! Checks the source of a packet against the side that it comes from (RFC 2827, RFC 3704).
//!
//! No packet from outside may have an external address of the chain as its source. Packets between
//! inside hosts by external addresses get their second pass inside the node and never arrive from
//! outside. If the configuration lists the inside prefixes, packets from inside must have a source
//! in them, and packets from outside must not. So no host creates state under another host's
//! address.
//!
//! For an ICMP error, the endpoint in the quoted packet counts. The router that sent the error may
//! have any address except one of the chain's own (RFC 4787 REQ-12). Providers number their routers
//! like inside hosts, and without these errors large packets would be lost.
//!
//! The check runs once, when a packet arrives, and not before a second pass. It never reads state.
//! If no prefix is configured, the NAT checks packets from inside for its own addresses, because it
//! has to look for them anyway.

use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::packet::prefix::Prefix;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Address, Endpoint};

/// The largest number of configured prefixes for inside hosts.
pub const INSIDE_PREFIXES_MAX: usize = 64;

/// Checks sources for one chain. See the module's text.
#[derive(Clone, Debug)]
pub struct SourceCheck {
    /// The lowest of the chain's own addresses, and the distance to the highest. Only the last 64
    /// bits count. Most sources are outside of this range and need no further check.
    own_from: u64,
    own_span: u64,
    /// The prefixes of inside hosts. If there are none, only the chain's own addresses are refused.
    inside: Vec<Prefix>,
}

const fn last_bits(address: &Address) -> u64 {
    address.bits() as u64
}

impl SourceCheck {
    /// Creates a check for these inside prefixes and these addresses of the chain.
    #[must_use]
    pub fn new(inside: Vec<Prefix>, own: &[Address]) -> Self {
        let lowest = own.iter().map(last_bits).min();
        let highest = own.iter().map(last_bits).max();
        // Without own addresses, the range contains a value that no IPv4 address has.
        let (own_from, highest) = lowest.zip(highest).unwrap_or((u64::MAX, u64::MAX));
        Self { own_from, own_span: highest - own_from, inside }
    }

    /// Whether the packet needs no further check. This is true for nearly all packets.
    #[inline]
    #[must_use]
    pub fn is_clear(&self, side: Side, parsed: &Parsed) -> bool {
        let is_error = matches!(parsed.transport, Transport::IcmpError { .. });
        let source = last_bits(&parsed.tuple.source.address);
        let may_be_own = is_error || source.wrapping_sub(self.own_from) <= self.own_span;
        self.inside.is_empty() && (side == Side::Inside || !may_be_own)
    }

    /// Returns why the packet's source is refused, or `None` if it is valid. `is_own` returns
    /// whether an endpoint of a protocol belongs to the chain.
    #[cold]
    pub fn judge(
        &self,
        side: Side,
        (frame, parsed): (&[u8], &Parsed),
        is_own: impl Fn(u8, &Endpoint) -> bool,
    ) -> Option<DropReason> {
        let tuple = &parsed.tuple;
        let router = match parsed.transport {
            Transport::IcmpError { .. } => outer_source(frame, parsed),
            _ => None,
        };
        let mut sources = [Some(tuple.source), router].into_iter().flatten();
        if sources.any(|source| is_own(tuple.protocol, &source)) {
            return Some(DropReason::NatSource);
        }
        let is_spoofed = self.is_on_the_wrong_side(side, &tuple.source.address);
        is_spoofed.then_some(DropReason::SpoofedSource)
    }

    /// Whether an address belongs to the other side. Without a prefix for its IP version, this
    /// returns false.
    fn is_on_the_wrong_side(&self, side: Side, address: &Address) -> bool {
        let is_v4 = address.ipv4().is_some();
        let mut family = self.inside.iter().filter(|prefix| prefix.is_ipv4() == is_v4).peekable();
        if family.peek().is_none() {
            return false;
        }
        let is_inside = family.any(|prefix| prefix.holds(address));
        is_inside != (side == Side::Inside)
    }
}

/// Returns the source in the packet's own IP header, with port 0. For an ICMP error this is the
/// router.
fn outer_source(frame: &[u8], parsed: &Parsed) -> Option<Endpoint> {
    let header = frame.get(usize::from(parsed.ip)..)?;
    let address = match parsed.version {
        IpVersion::V4 => Address::v4(*header.get(12..)?.first_chunk()?),
        IpVersion::V6 => Address::from_octets(*header.get(8..)?.first_chunk()?),
    };
    Some(Endpoint { address, port: 0 })
}
