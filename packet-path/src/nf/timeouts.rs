//! Lifetimes of unused state, by protocol and phase.
//!
//! All functions of a chain share one set of lifetimes, so a mapping and the flow that uses it end
//! together. A value below the minimum of an RFC causes a warning.

use crate::duration;
use crate::packet::headers::udp;
use nearstate_store::flow::upkeep::{SOFT_STATE_MS, SoftTerms};
use nearstate_store::table::lifetimes::TTL_MAX_S;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The minimum for UDP (RFC 4787 REQ-5).
pub const UDP_S_MIN: u32 = 120;
/// The minimum for established TCP connections (RFC 5382 REQ-5).
pub const TCP_ESTABLISHED_S_MIN: u32 = 7440;
/// The minimum for TCP connections that open or close (RFC 5382 REQ-5, RFC 7857 section 2).
pub const TCP_TRANSITORY_S_MIN: u32 = 240;
/// The minimum for ICMP queries (RFC 5508 REQ-2).
pub const ICMP_S_MIN: u32 = 60;
/// The minimum for DNS queries, because no answered query takes longer. RFC 4787 REQ-5a allows any
/// value for such a port.
pub const DNS_S_MIN: u32 = 10;
/// The shortest lifetime. A packet may wait 2 s for the store, and must then find its entries.
pub(crate) const LIFETIME_S_MIN: u32 = 3;
/// The UDP port of DNS servers.
pub const DNS_PORT: u16 = 53;
/// The maximum of `seen_within_ms`.
pub const SEEN_WITHIN_MS_MAX: u32 = 60_000;

/// A configured lifetime of state is shorter or longer than allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("[timeouts] {key} is {found}; it must be {least} to {most}")]
pub struct LifetimeError {
    /// The setting, with its table if that is not `timeouts`.
    pub key: &'static str,
    /// The configured value.
    pub found: u32,
    /// The smallest allowed value.
    pub least: u32,
    /// The largest allowed value.
    pub most: u32,
}

/// The section `[timeouts]` of a chain's configuration. Lifetimes are counted from the last packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    /// Lifetime of UDP flows and mappings, and of those of protocols without ports. By default 300
    /// (RFC 4787 REQ-5c, RFC 6092 REC-12).
    #[serde(deserialize_with = "duration::seconds")]
    pub udp_s: u32,
    /// Lifetime of UDP flows to port 53. A resolver takes a new port for each query and hardly uses
    /// it again. By default 30.
    #[serde(deserialize_with = "duration::seconds")]
    pub dns_s: u32,
    /// Lifetime of TCP connections after their handshake, and of a balancer's TCP flows. By default
    /// 7440.
    #[serde(deserialize_with = "duration::seconds")]
    pub tcp_established_s: u32,
    /// Lifetime of TCP connections before the end of the handshake, and after a FIN or a reset. By
    /// default 240.
    #[serde(deserialize_with = "duration::seconds")]
    pub tcp_transitory_s: u32,
    /// Lifetime of ICMP queries. By default 60.
    #[serde(deserialize_with = "duration::seconds")]
    pub icmp_s: u32,
    /// Milliseconds until all replicas know when an entry was last used. Counts of packets and
    /// bytes take up to eight times as long. At least 1000.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub seen_within_ms: u32,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            udp_s: 300,
            dns_s: 30,
            tcp_established_s: TCP_ESTABLISHED_S_MIN,
            tcp_transitory_s: TCP_TRANSITORY_S_MIN,
            icmp_s: ICMP_S_MIN,
            seen_within_ms: SOFT_STATE_MS as u32,
        }
    }
}

impl Timeouts {
    /// Checks that all values are within their limits.
    ///
    /// # Errors
    /// Returns the first value that is not.
    pub fn check(&self) -> Result<(), LifetimeError> {
        let seen = LifetimeError {
            key: "seen_within_ms",
            found: self.seen_within_ms,
            least: SOFT_STATE_MS as u32,
            most: SEEN_WITHIN_MS_MAX,
        };
        let lifetimes = self.by_rfcs().map(|it| LifetimeError { least: LIFETIME_S_MIN, ..it });
        let mut all = lifetimes.into_iter().chain([seen]);
        all.find(|it| !(it.least..=it.most).contains(&it.found)).map_or(Ok(()), Err)
    }

    /// Returns each lifetime with the range that the RFCs allow.
    fn by_rfcs(&self) -> [LifetimeError; 5] {
        let range = |key, found, least| LifetimeError { key, found, least, most: TTL_MAX_S };
        [
            range("udp_s", self.udp_s, UDP_S_MIN),
            range("dns_s", self.dns_s, DNS_S_MIN),
            range("tcp_established_s", self.tcp_established_s, TCP_ESTABLISHED_S_MIN),
            range("tcp_transitory_s", self.tcp_transitory_s, TCP_TRANSITORY_S_MIN),
            range("icmp_s", self.icmp_s, ICMP_S_MIN),
        ]
    }

    /// Returns the lifetimes that are shorter than the RFCs allow.
    #[doc(hidden)]
    pub fn below_rfcs(&self) -> impl Iterator<Item = LifetimeError> {
        self.by_rfcs().into_iter().filter(|it| it.found < it.least)
    }

    /// Returns the lifetime for a protocol without phases, or for state that does not track them.
    #[must_use]
    pub const fn of_protocol(&self, protocol: u8) -> u32 {
        match protocol {
            6 => self.tcp_established_s,
            1 | 58 => self.icmp_s,
            _ => self.udp_s,
        }
    }

    /// Returns the lifetime for a flow without phases to this destination port.
    #[must_use]
    pub const fn of_flow(&self, protocol: u8, port: u16) -> u32 {
        match (protocol, port) {
            (udp::PROTOCOL, DNS_PORT) => self.dns_s,
            _ => self.of_protocol(protocol),
        }
    }

    /// Returns how much soft state the store may lose.
    #[must_use]
    pub const fn soft(&self) -> SoftTerms {
        SoftTerms { within_ms: self.seen_within_ms as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_below_an_rfc_minimum_cause_a_warning() {
        let good = Timeouts::default();
        assert_eq!(Timeouts { udp_s: 120, ..good }.below_rfcs().count(), 0);
        let rows = [
            (Timeouts { udp_s: 119, ..good }, "udp_s is 119; it must be 120 to 1048575"),
            (Timeouts { dns_s: 9, ..good }, "dns_s is 9; it must be 10 to 1048575"),
            (Timeouts { tcp_established_s: 7439, ..good }, "tcp_established_s is 7439"),
            (Timeouts { tcp_transitory_s: 239, ..good }, "tcp_transitory_s is 239"),
            (Timeouts { icmp_s: 59, ..good }, "icmp_s is 59"),
        ];
        for (timeouts, message) in rows {
            assert!(timeouts.check().is_ok());
            let warnings: Vec<_> = timeouts.below_rfcs().map(|it| it.to_string()).collect();
            assert!(matches!(&warnings[..], [one] if one.contains(message)), "{warnings:?}");
        }
    }

    #[test]
    fn values_beyond_the_limits_are_refused() {
        let good = Timeouts::default();
        let rows = [
            (Timeouts { udp_s: 2, ..good }, "udp_s is 2; it must be 3 to 1048575"),
            (Timeouts { udp_s: 1 << 20, ..good }, "udp_s is 1048576"),
            (Timeouts { seen_within_ms: 999, ..good }, "seen_within_ms is 999"),
        ];
        for (timeouts, message) in rows {
            let error = timeouts.check().unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
