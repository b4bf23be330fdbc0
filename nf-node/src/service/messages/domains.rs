//! Asks a node for the domains that its firewall has reported.
#![doc(hidden)]

use super::detours::encode;
use super::typed::{Declined, TABLE_TIMEOUT, Terms, TypedQuestion};
use core::net::IpAddr;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most hosts, and most ports of each protocol, that a domain names.
pub const NAMED_MAX: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DomainQuestion {
    SeenDomains { after: String },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenDomain {
    pub allowed: u64,
    /// With those that only `learn_domains` has let pass.
    pub denied: u64,
    pub hosts: BTreeSet<IpAddr>,
    pub tcp_ports: BTreeSet<u16>,
    pub udp_ports: BTreeSet<u16>,
}

impl SeenDomain {
    pub fn add(&mut self, other: Self) {
        fn join<T: Ord>(all: &mut BTreeSet<T>, further: BTreeSet<T>) {
            all.extend(further);
            while all.len() > NAMED_MAX {
                all.pop_last();
            }
        }
        self.allowed += other.allowed;
        self.denied += other.denied;
        join(&mut self.hosts, other.hosts);
        join(&mut self.tcp_ports, other.tcp_ports);
        join(&mut self.udp_ports, other.udp_ports);
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DomainPage {
    /// The last page has none.
    pub domains: BTreeMap<String, SeenDomain>,
    /// The number of domains that have had to make room.
    pub forgotten: u64,
}

impl TypedQuestion for DomainQuestion {
    type Answer = DomainPage;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<DomainPage, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        Terms::reads(TABLE_TIMEOUT)
    }
}
