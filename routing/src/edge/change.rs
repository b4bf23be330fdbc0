//! The format of the routing log: changes, and the entries that carry them.
//!
//! A *record* is a list of changes that take effect together, in the encoding of `postcard`. It
//! takes one or more entries:
//!
//! ```text
//! entry  version 1, flags 1 (first and last of its record), reign 4, bytes of the record
//! ```
//!
//! Only the speaker reads BGP. So neither a malformed message nor another codec changes a replica.

use super::plan::{CorePlan, PeerOptions, TablePlan};
use crate::bfd;
use crate::bgp::{Attributes, Exceptions};
use crate::names::{Distinguisher, Label, TableId};
use crate::neighbour::{LinkId, Neighbour};
use crate::speaker::Agreement;
use crate::tcp::{Streams, Terms};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

const VERSION: u8 = 1;
const IS_FIRST: u8 = 1;
const IS_LAST: u8 = 2;
const HEAD_BYTES: usize = 6;
/// The level of the cluster from which records have [`Change::Exceptions`] and later variants.
pub(super) const EXCEPTIONS_LEVEL: u32 = 3;
/// The most bytes of an entry. Other entries of its shard wait behind it.
pub const ENTRY_BYTES_MAX: usize = 128 << 10;

/// A peer in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PeerId {
    pub(super) table: TableId,
    pub(super) address: IpAddr,
}

impl From<PeerId> for Neighbour {
    fn from(PeerId { table, address }: PeerId) -> Self {
        Self { link: LinkId(table.0), address }
    }
}

impl From<Neighbour> for PeerId {
    fn from(Neighbour { link, address }: Neighbour) -> Self {
        Self { table: TableId(link.0), address }
    }
}

/// Names the routes of one session. They can outlast it, in a graceful restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct SourceId(pub(super) u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) peer: PeerId,
    pub(super) is_internal: bool,
    /// How long its routes may outlast it.
    pub(super) restart_time_s: u16,
}

/// Which tables a route is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum RouteScope {
    /// That of its peer, and those that import from it.
    Unicast,
    /// The ways to other edges.
    Transport,
    /// Those that import one of its targets.
    Vpn(Distinguisher),
}

/// Routes with equal attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) source: SourceId,
    pub(super) scope: RouteScope,
    pub(super) via: IpAddr,
    pub(super) attributes: Attributes,
    pub(super) routes: Vec<(IpNet, Option<Label>)>,
}

/// A place in a walk over tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) table: TableId,
    /// The last prefix of that table that is done.
    pub(super) after: Option<IpNet>,
}

/// How far a peer has got all routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Walk {
    /// Before the routes that no table has.
    Begins,
    Unicast(Option<IpNet>),
    Vpn(Cursor),
    Done,
}

/// What an established session owes its peer, beside the changes in the journals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Debts {
    pub(super) walk: Walk,
    /// Whether another walk must follow this one.
    pub(super) repeats: bool,
    /// Whether the peer may have routes that the settings no longer allow.
    pub(super) repairs: bool,
    pub(super) owes_ends: bool,
    /// A bit for each agreed family in which the peer has sent all its routes.
    pub(super) ends_heard: u8,
    /// Hashes of the settings for which it has asked for routes, and sent routes.
    pub(super) import_hash: u64,
    pub(super) export_hash: u64,
}

/// What stays the same in a session until its stage or its speaker changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    pub(super) terms: Terms,
    pub(super) is_outbound: bool,
    pub(super) agreement: Agreement,
    /// A hash of the settings that cannot change in a session.
    pub(super) identity: u64,
    pub(super) established: Option<Established>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Established {
    pub(super) source: SourceId,
    /// In seconds since 1970.
    pub(super) began_s: u64,
    pub(super) takeovers: u32,
}

/// A session that its peer may count as established. Earlier stages end with their speaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedSession {
    pub(super) standing: Standing,
    pub(super) streams: Streams,
    pub(super) debts: Option<Debts>,
}

/// New variants go to the end. A change that repeats the state has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    Core(Option<CorePlan>),
    Table(TableId, Option<Box<TablePlan>>),
    /// `None` also removes the routes.
    Source(SourceId, Option<Source>),
    Announce(Box<Announcement>),
    Withdraw(SourceId, RouteScope, Vec<IpNet>),
    Session(PeerId, Option<Box<SavedSession>>),
    Streams(PeerId, Streams),
    Debts(PeerId, Debts),
    Bfd(PeerId, Option<bfd::Standing>),
    /// All sessions have queued the updates for the entries before this one.
    Exported(u64),
    /// The entries from this one on have restated the whole state. `bytes` precede this record.
    Checkpoint {
        first: u64,
        bytes: u64,
    },
    /// What the peer of a source has said about single families, from [`EXCEPTIONS_LEVEL`] on.
    Exceptions(SourceId, Exceptions),
    /// A table with the options of each of its peers, and with its dead next hops.
    TableWithOptions(TableId, Box<TablePlan>, Vec<PeerOptions>, Vec<IpAddr>),
}

impl Change {
    /// Returns the change that sets a table. It has the released form if that loses nothing.
    pub(super) fn of_table(id: TableId, plan: &TablePlan) -> Self {
        let options: Vec<_> = plan.peers.iter().map(|peer| peer.options.clone()).collect();
        match plan.dead_hops.is_empty() && options.iter().all(|it| *it == PeerOptions::default()) {
            true => Self::Table(id, Some(plan.clone().into())),
            false => {
                Self::TableWithOptions(id, plan.clone().into(), options, plan.dead_hops.clone())
            }
        }
    }
}

/// Why a node cannot follow the routing log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry of the routing log is damaged, or of a later release: upgrade this node")]
#[non_exhaustive]
pub struct Unreadable;

/// An entry that has been read.
pub(super) struct Entry<'a> {
    /// The random number with which its speaker has claimed the log.
    pub(super) reign: u32,
    pub(super) is_first: bool,
    pub(super) is_last: bool,
    pub(super) piece: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Unreadable> {
        let Some((&[VERSION, flags, a, b, c, d], piece)) = bytes.split_first_chunk() else {
            return Err(Unreadable);
        };
        let reign = u32::from_le_bytes([a, b, c, d]);
        Ok(Self { reign, is_first: flags & IS_FIRST != 0, is_last: flags & IS_LAST != 0, piece })
    }
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("all lengths are known")
}

/// Returns a hash that all releases agree on.
pub(super) fn hash_of<T: Serialize>(value: &T) -> u64 {
    siphasher::sip::SipHasher13::new().hash(&encode(value))
}

/// Returns the entries of a record.
pub(super) fn entries_of(reign: u32, changes: &[Change]) -> Vec<Vec<u8>> {
    let record = encode(changes);
    let pieces = record.chunks(ENTRY_BYTES_MAX - HEAD_BYTES);
    let last = pieces.len() - 1;
    let entry = |(at, piece): (usize, &[u8])| {
        let flags = u8::from(at == 0) * IS_FIRST + u8::from(at == last) * IS_LAST;
        [&[VERSION, flags][..], &reign.to_le_bytes(), piece].concat()
    };
    pieces.enumerate().map(entry).collect()
}

pub(super) fn decode(record: &[u8]) -> Result<Vec<Change>, Unreadable> {
    postcard::from_bytes(record).map_err(|_| Unreadable)
}
