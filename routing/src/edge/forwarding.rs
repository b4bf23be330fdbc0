//! What packet threads read of an edge: a forwarding table for each routing table, and the labels.
//!
//! The tables change in place. A node gives its packet threads a new [`Forwarding`] only when the
//! settings change.

use super::plan::Plan;
use crate::fib::{Fib, HOP_WORDS, Hop, address_from, address_words};
use crate::names::{Label, TableId};
use crate::neighbour::LinkId;
use hashbrown::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// Where a table sends a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Way {
    /// The table's router has the route in its settings.
    Own,
    /// To a neighbour on an attachment of the table.
    Neighbour(IpAddr),
    /// To another table of this edge, as if the packet had come with that table's label.
    Table(TableId),
    /// To another edge, which [`Forwarding::transports`] reaches.
    Remote {
        /// The address of that edge.
        edge: Ipv4Addr,
        /// Its label for the route.
        label: Label,
    },
    /// To a router of the core. Only [`Forwarding::transports`] has such ways.
    Core {
        /// The router, which is a neighbour of the cluster's own table.
        via: IpAddr,
        /// The label on top, if any.
        label: Option<Label>,
    },
}

const KIND_SHIFT: u32 = 24;
const IS_IPV6: u32 = 1 << 23;

impl Hop for Way {
    fn to_words(self) -> [u32; HOP_WORDS] {
        let none = Ipv4Addr::UNSPECIFIED.into();
        let (kind, number, address): (u32, u32, IpAddr) = match self {
            Self::Remote { edge, label } => (0, label.get(), edge.into()),
            Self::Own => (1, 0, none),
            Self::Neighbour(via) => (2, 0, via),
            Self::Table(table) => (3, table.0.into(), none),
            Self::Core { via, label } => (4, label.unwrap_or(Label::IMPLICIT_NULL).get(), via),
        };
        let family = if address.is_ipv6() { IS_IPV6 } else { 0 };
        address_words(kind << KIND_SHIFT | family | number, address)
    }

    #[inline(always)]
    fn from_words(word: impl Fn(usize) -> u32) -> Self {
        let head = word(0);
        let (label, address) =
            (Label::from_bits(head), || address_from(head & IS_IPV6 != 0, &word));
        match head >> KIND_SHIFT {
            0 => Self::Remote { edge: Ipv4Addr::from_bits(word(1)), label },
            2 => Self::Neighbour(address()),
            3 => Self::Table(TableId(head as u16)),
            4 => Self::Core {
                via: address(),
                label: (label != Label::IMPLICIT_NULL).then_some(label),
            },
            _ => Self::Own,
        }
    }

    fn is_neighbour(self) -> bool {
        matches!(self, Self::Neighbour(_) | Self::Core { .. })
    }

    fn link(self) -> Option<LinkId> {
        None
    }
}

/// The edge chooses its labels itself, so a multiplication spreads them well enough.
#[derive(Clone, Copy, Debug, Default)]
struct LabelHasher(u64);

impl Hasher for LabelHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u32((*byte).into()));
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.0 = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// What a label of this edge leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The table in which the packet is looked up.
    pub table: TableId,
    /// Whether the packet must be one of IPv6, and not of IPv4.
    pub is_ipv6: bool,
}

/// Both addresses of a session in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SessionEnds {
    table: TableId,
    peer: IpAddr,
    local: IpAddr,
}

/// The tables and labels of an edge. No method locks, allocates or panics.
#[derive(Debug)]
pub struct Forwarding {
    address: Option<Ipv4Addr>,
    /// By the number of the table.
    tables: Vec<Option<Arc<Fib<Way>>>>,
    transports: Arc<Fib<Way>>,
    holders: HashMap<u32, Holder, BuildHasherDefault<LabelHasher>>,
    /// Sorted.
    sessions: Vec<SessionEnds>,
}

impl Forwarding {
    /// Joins the forwarding tables of a plan. `fib` returns that of one table.
    pub fn new(
        plan: &Plan,
        transports: Arc<Fib<Way>>,
        fib: impl Fn(TableId) -> Option<Arc<Fib<Way>>>,
    ) -> Self {
        let end = plan.tables.last_key_value().map_or(0, |(last, _)| u32::from(last.0) + 1);
        let mut holders = HashMap::default();
        let mut sessions = Vec::new();
        for (&table, plan) in &plan.tables {
            for (at, label) in plan.vpn.iter().flat_map(|vpn| vpn.labels).enumerate() {
                holders.insert(label.get(), Holder { table, is_ipv6: at == 1 });
            }
            let ends =
                |it: &super::PeerPlan| SessionEnds { table, peer: it.address, local: it.local };
            sessions.extend(plan.peers.iter().map(ends));
        }
        sessions.sort_unstable();
        Self {
            address: plan.core.as_ref().map(|core| core.address),
            tables: (0..end).map(|number| fib(TableId(number as u16))).collect(),
            transports,
            holders,
            sessions,
        }
    }

    /// Returns the address of the edge in the core, or `None` if the cluster has no edge.
    #[inline]
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.address
    }

    /// Returns the forwarding table of a routing table.
    #[inline]
    pub fn table(&self, table: TableId) -> Option<&Fib<Way>> {
        self.tables.get(usize::from(table.0))?.as_deref()
    }

    /// Returns the ways to other edges.
    #[inline]
    pub fn transports(&self) -> &Fib<Way> {
        &self.transports
    }

    /// Returns the table that a label of this edge leads to.
    #[inline]
    pub fn holder(&self, label: Label) -> Option<Holder> {
        self.holders.get(&label.get()).copied()
    }

    /// Tells whether a table has a session between these addresses.
    #[inline]
    pub fn has_session(&self, table: TableId, peer: IpAddr, local: IpAddr) -> bool {
        self.sessions.binary_search(&SessionEnds { table, peer, local }).is_ok()
    }
}
