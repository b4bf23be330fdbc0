//! Says which packets of a class share one limit or one count: all, or those of one host.

use crate::config::chain::ChainConfig;
use crate::extension::{Call, SettingsError};
use nearstate_placement::Side;
use nearstate_store::Address;
use serde::Deserialize;

/// The value of the key `per`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Per {
    #[default]
    Class,
    InsideHost,
    OutsideHost,
}

/// Finds the host that a packet belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub(crate) per: Per,
    /// The bits that name an IPv6 host.
    mask: u128,
}

impl Scope {
    /// Checks the keys `per` and `ipv6_host_bits` of a function. `path` precedes them in errors.
    pub(crate) fn new(
        chain: &ChainConfig,
        function: &str,
        path: &str,
        per: Per,
        bits: Option<u8>,
    ) -> Result<Self, SettingsError> {
        let wrong = |key, message: &str| Err(SettingsError::new(format!("{path}{key}"), message));
        let mut earlier = chain.function_names().into_iter().take_while(|name| *name != function);
        let nat = earlier.find(|name| matches!(*name, "nat" | "nat64"));
        if let (Per::InsideHost, Some(nat)) = (per, nat) {
            let remedy = format!("list {function} before it in `functions`");
            return wrong("per", &format!("{nat} hides the hosts inside: {remedy}"));
        }
        let bits = match (per, bits) {
            (Per::Class, Some(_)) => {
                return wrong("ipv6_host_bits", "it needs `per`: set that too");
            }
            (_, Some(bits @ 16..=128)) => bits,
            (_, Some(_)) => return wrong("ipv6_host_bits", "give a number from 16 to 128"),
            // A stranger can use any address of its network. Under NAT64 one network is all IPv4.
            (Per::OutsideHost, None) if chain.nat64.is_none() => 64,
            (_, None) => 128,
        };
        Ok(Self { per, mask: u128::MAX << (128 - bits) })
    }

    /// Returns the host, or the unspecified address for the whole class.
    pub(crate) fn host_of(&self, call: &Call<'_>) -> Address {
        let tuple = call.packet().tuple();
        let host = match (self.per, call.side()) {
            (Per::Class, _) => return Address::default(),
            (Per::InsideHost, Side::Inside) | (Per::OutsideHost, Side::Outside) => tuple.source,
            _ => tuple.destination,
        };
        let mask = if host.ipv4().is_some() { u128::MAX } else { self.mask };
        Address::from_octets((host.address.bits() & mask).to_be_bytes())
    }
}

/// Returns the word of rules for the packets from a side.
pub const fn direction_of(side: Side) -> &'static str {
    match side {
        Side::Inside => "out",
        Side::Outside => "in",
    }
}
