//! What nodes have measured, and services have reported, in one round of one tenant.
//!
//! All figures are sums, so those of several nodes add up, whichever node has seen which packet.

use crate::functions::balancer::verdicts::BackendId;
use crate::packet::prefix::Prefix;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use nearstate_store::Address;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Times count as if they were so much longer. So 1 ms is about as good as 0.2 ms.
const TOLERANCE_US: f64 = 10_000.0;
/// Levels for a factor of e.
const LEVELS: f64 = 256.0;

/// Some times, on a logarithmic scale. A few very long ones move the mean only a little.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    pub(super) count: u64,
    pub(super) sum: u64,
    pub(super) squares: u64,
}

impl Times {
    /// Returns one time.
    #[inline]
    pub(super) fn one(time_us: u64) -> Self {
        let level = ((time_us as f64 / TOLERANCE_US).ln_1p() * LEVELS).round() as u64;
        Self { count: 1, sum: level, squares: level * level }
    }

    /// Returns `count` times with this mean. Their spread is unknown, so it assumes a wide one.
    pub(super) fn around(mean_us: u64, count: u64) -> Self {
        let Self { sum, squares, .. } = Self::one(mean_us);
        Self { count, sum: sum * count, squares: (squares + (LEVELS * LEVELS) as u64) * count }
    }

    pub(super) const fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.sum = self.sum.saturating_add(other.sum);
        self.squares = self.squares.saturating_add(other.squares);
    }

    /// Returns the mean of the logarithms.
    pub(super) fn mean(self) -> f64 {
        self.sum as f64 / self.count.max(1) as f64 / LEVELS
    }

    /// Returns the standard error of [`Times::mean`].
    pub(super) fn error(self) -> f64 {
        let count = self.count.max(1) as f64;
        let variance = self.squares as f64 / count / (LEVELS * LEVELS) - self.mean().powi(2);
        (variance.max(0.0) / count).sqrt()
    }

    /// Returns the typical time, if there is any.
    pub fn typical_us(self) -> Option<u64> {
        (self.count > 0).then(|| Self::time_us(self.mean()) as u64)
    }

    /// Returns the time that has this logarithm.
    pub(super) fn time_us(logarithm: f64) -> f64 {
        logarithm.exp_m1() * TOLERANCE_US
    }
}

/// Defines a struct of counts and [`Times`] that add up.
macro_rules! sums {
    ($(#[$doc:meta])* $name:ident {
        $($(#[$about:meta])* $count:ident,)* ; $($(#[$of:meta])* $times:ident,)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$about])* pub $count: u64,)*
            $($(#[$of])* pub $times: Times,)*
        }

        impl $name {
            pub(super) const fn add(&mut self, other: &Self) {
                $(self.$count = self.$count.saturating_add(other.$count);)*
                $(self.$times.add(other.$times);)*
            }
        }
    };
}

sums! {
    /// The signals about one backend of one service.
    BackendSignals {
        /// SYNs and new UDP flows that it was sent.
        opened,
        /// Its answers to those.
        accepted,
        resets,
        /// The events that services have reported.
        good,
        bad,
        ;
        /// From a SYN to its answer.
        handshakes,
        /// From the first data of a client to the first data of the backend.
        answers,
        reported,
    }
}

sums! {
    /// The signals about one client of the services.
    ClientSignals {
        /// Its SYNs and new UDP flows, also the refused ones. Any host can forge them.
        opened,
        /// The handshakes that a backend has answered, and that the client has then ended.
        accepted,
        established,
        /// The connections that a backend has closed in good order. A forger cannot cause that.
        proven,
        /// The events that services have reported.
        good,
        bad,
        ;
    }
}

/// An IPv4 address, or the first 64 bits of an IPv6 address: a host may use all of its network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ClientKey(pub(super) u64);

impl ClientKey {
    /// The upper half for IPv4. In IPv6 it is a multicast address, and so no source.
    const IPV4: u64 = 0xffff_ffff << 32;

    #[inline]
    pub(super) const fn of(address: Address) -> Self {
        match address.ipv4() {
            Some(v4) => Self(Self::IPV4 | v4.to_bits() as u64),
            None => Self((address.bits() >> 64) as u64),
        }
    }

    pub(super) fn prefix(self) -> Prefix {
        let (address, length): (IpAddr, _) = match self.0 & Self::IPV4 == Self::IPV4 {
            true => (Ipv4Addr::from_bits(self.0 as u32).into(), 32),
            false => (Ipv6Addr::from_bits(u128::from(self.0) << 64).into(), 64),
        };
        Prefix::new(address, length).expect("the other bits are zero")
    }
}

/// All signals of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Signals {
    pub backends: BTreeMap<BackendId, BackendSignals>,
    /// The busiest clients, and those in reports.
    pub(super) clients: BTreeMap<ClientKey, ClientSignals>,
    /// The new flows of all clients.
    pub(super) opened: u64,
    /// Events of clients for which a node's table had no place.
    pub untracked: u64,
}

impl Signals {
    /// Returns the number of backends and clients.
    pub fn subjects(&self) -> usize {
        self.backends.len() + self.clients.len()
    }

    pub fn merge(&mut self, other: Self) {
        other.backends.iter().for_each(|(id, it)| self.backends.entry(*id).or_default().add(it));
        other.clients.iter().for_each(|(key, it)| self.clients.entry(*key).or_default().add(it));
        self.opened = self.opened.saturating_add(other.opened);
        self.untracked = self.untracked.saturating_add(other.untracked);
    }
}
