//! What nodes ask each other for their marks, and what operators ask about a port.

use super::line::{Holding, HoldingKind};
use core::net::Ipv4Addr;
use nearstate_placement::steering::ip_protocol::has_ports;
use serde::{Deserialize, Serialize};

/// Most tenures in the answer of a node.
pub(super) const TENURES_MAX: usize = 100;
/// Most partial accounts in the answer of a node. A period that needs more stays a gap.
pub(super) const PARTS_MAX: usize = 1024;

/// A question about NAT records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NatQuestion {
    /// A member asks how far the logs of this node's shards have come.
    LogProgress {},
    /// An operator asks for the holders of a port. The answer is a [`Testimony`].
    PortHolders(PortQuery),
}

impl NatQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads the bytes of [`NatQuestion::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

/// An external address or port, and a period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PortQuery {
    /// The external address.
    pub address: Ipv4Addr,
    /// The external port, or the identifier of an ICMP echo.
    pub port: Option<u16>,
    /// The IP protocol.
    pub protocol: Option<u8>,
    /// The remote host of a connection, or of a protocol without ports.
    pub remote: Option<Ipv4Addr>,
    /// The remote port of a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_port: Option<u16>,
    /// The first millisecond of the period, since 1970.
    pub first_ms: u64,
    /// The last one.
    pub last_ms: u64,
}

impl PortQuery {
    /// Asks for all ports and protocols of an address.
    #[must_use]
    pub const fn new(address: Ipv4Addr, first_ms: u64, last_ms: u64) -> Self {
        Self {
            address,
            port: None,
            protocol: None,
            remote: None,
            remote_port: None,
            first_ms,
            last_ms,
        }
    }

    pub(super) fn matches(&self, holding: &Holding) -> bool {
        fn fits<T: PartialEq>(asked: Option<T>, held: Option<T>) -> bool {
            asked.zip(held).is_none_or(|(asked, held)| asked == held)
        }
        let is_of_ports = self.port.map(|_| true).or(self.protocol.map(has_ports));
        let has_port = match holding.ports {
            Some([first, last]) => {
                fits(is_of_ports, Some(true))
                    && self.port.is_none_or(|it| first <= it && it <= last)
            }
            None => holding.kind == HoldingKind::Static || fits(is_of_ports, Some(false)),
        };
        holding.address == self.address
            && has_port
            && fits(self.protocol, holding.protocol)
            && fits(self.remote, holding.remote)
            && fits(self.remote_port, holding.remote_port)
    }

    /// Whether no other holding can match while this one does.
    pub(super) const fn is_settled_by(&self, holding: &Holding) -> bool {
        match holding.kind {
            HoldingKind::Block => self.port.is_some(),
            HoldingKind::Static => {
                holding.ports.is_none() || self.port.is_some() && self.protocol.is_some()
            }
            HoldingKind::Portless => self.protocol.is_some() && self.remote.is_some(),
            HoldingKind::Connection => {
                self.port.is_some()
                    && self.protocol.is_some()
                    && self.remote_port.is_some()
                    && holding.remote_port.is_some()
            }
        }
    }
}

/// A holding that may have lasted into the period of a question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tenure {
    /// What was held, and by which subscriber.
    pub holding: Holding,
    /// When it was given. `None` if that was before the lines that the node has read.
    pub given_ms: Option<u64>,
    /// When it was free again. `None` if that was after those lines.
    pub freed_ms: Option<u64>,
    /// Whether it has certainly lasted for the whole period.
    pub is_throughout: bool,
}

/// What the records of one replica say about a period in which they have no gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) shard: u16,
    /// The time by which the period was widened for the error of the clock.
    pub(super) margin_ms: u64,
    pub(super) tenures: Vec<Tenure>,
    /// Whether there were more than [`TENURES_MAX`].
    pub(super) is_cut: bool,
}

/// An account for only a part of the period, such as that before a restart of its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartialAccount {
    /// The true times that it certainly covers.
    pub(super) covered_ms: core::ops::Range<u64>,
    pub(super) account: Account,
}

/// What the files of a node say about a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Testimony {
    pub(super) accounts: Vec<Account>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) parts: Vec<PartialAccount>,
    /// The number of the cluster's shards in the period, with the system shard.
    pub(super) shard_count: u16,
    /// Why records may be missing on this node.
    pub notes: Vec<String>,
    /// Whether no chain of the node has the address now.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[doc(hidden)]
    pub is_foreign: bool,
}

impl Testimony {
    /// The answer of a node without records.
    pub(crate) fn empty(note: &str) -> Self {
        Self { notes: vec![note.to_owned()], ..Self::default() }
    }

    /// Returns an account with as many of these tenures as the answer has room for.
    pub(super) fn fitting(&self, shard: u16, margin_ms: u64, mut tenures: Vec<Tenure>) -> Account {
        let all = self.accounts.iter().chain(self.parts.iter().map(|it| &it.account));
        let room = TENURES_MAX - all.map(|it| it.tenures.len()).sum::<usize>();
        let is_cut = tenures.len() > room;
        tenures.truncate(room);
        Account { shard, margin_ms, tenures, is_cut }
    }

    /// Reads a node's answer.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
