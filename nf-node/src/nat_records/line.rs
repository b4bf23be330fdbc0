//! The lines of a file of records: one JSON object each, with its kind as the only key.

use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::UNIX_EPOCH;

/// The version of the lines.
pub(super) const FORMAT: u32 = 1;
pub(super) const DAY_MS: u64 = 86_400_000;
/// The last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Milliseconds since 1970, written as RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Utc(pub(super) u64);

impl Utc {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let since = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(Self(since.as_millis() as u64))
    }

    pub(super) const fn day(self) -> Day {
        Day(self.0 / DAY_MS)
    }
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(TIME_MS_MAX));
        humantime::format_rfc3339_millis(time).fmt(f)
    }
}

impl Serialize for Utc {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Utc {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(from)?).ok_or_else(|| D::Error::custom("not a time"))
    }
}

/// Days since 1970 in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Day(pub(super) u64);

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Utc(self.0.saturating_mul(DAY_MS)).to_string()[.."2026-12-27".len()])
    }
}

/// How a subscriber has got an external address or its ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum HoldingKind {
    /// A block of a pool, for TCP, UDP and ICMP.
    Block,
    /// A static mapping of ports or of a whole address.
    Static,
    /// A mapping of a protocol without ports, for one remote host.
    Portless,
    /// A mapping of one connection.
    Connection,
}

impl HoldingKind {
    /// The name in files and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Static => "static",
            Self::Portless => "portless",
            Self::Connection => "connection",
        }
    }
}

/// What a subscriber holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Holding {
    /// The external address.
    pub address: Ipv4Addr,
    /// The first and the last external port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<[u16; 2]>,
    /// The IP protocol, if the holding is for one only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<u8>,
    /// The remote host of a connection, or of a protocol without ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<Ipv4Addr>,
    /// The remote port of a connection. An echo, and a listener of FTP, have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_port: Option<u16>,
    /// The inside port of a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_port: Option<u16>,
    /// How the subscriber has got it.
    pub kind: HoldingKind,
    /// The inside address.
    pub host: IpAddr,
    /// The length of the prefix, if a subscriber has several IPv6 addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<u8>,
    /// The name of the subscriber's tenant.
    pub tenant: String,
    /// The number of the tenant at that time.
    pub tenant_id: u16,
    /// Whether the slot is on its way to another shard, which may already have changed this.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_moving: bool,
}

impl Holding {
    /// The inside address, with the length of its prefix if it has one.
    #[must_use]
    pub fn subscriber(&self) -> String {
        self.prefix.map_or_else(|| self.host.to_string(), |bits| format!("{}/{bits}", self.host))
    }

    pub(super) fn has_same_subscriber(&self, other: &Self) -> bool {
        // A name comes back after a removal, and a node may not know it.
        (self.host, self.prefix, self.tenant_id) == (other.host, other.prefix, other.tenant_id)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "what serde calls")]
const fn is_false(value: &bool) -> bool {
    !*value
}

/// A holding that begins, ends or is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// When this node has applied the change, or made the list.
    pub(super) at: Utc,
    pub(super) shard: u16,
    /// The log entry of the change, or the version of the settings. 0 in a list.
    pub(super) index: u64,
    #[serde(flatten)]
    pub(super) holding: Holding,
    /// Whether the holding only passes between slots or shards, and the subscriber keeps it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(super) is_transfer: bool,
    /// Whether `at` may be far from the time of the change: the replica lags, or its clock is off.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(super) is_vague: bool,
}

/// Why the records of a shard begin with a list of all holdings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    /// A new file begins. Nothing is missing.
    Day,
    /// The node has started, or has got a replica.
    Start,
    /// The replica has installed a snapshot or a backup.
    Snapshot,
    /// The changes came faster than the node could write them.
    Overflow,
    /// The file could not be written.
    Disk,
    ClockJump,
    ClocksDiffer,
    /// The node no longer has a replica. No list follows.
    NoReplica,
}

/// Says that the lines above have all changes of some shards up to a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) at: Utc,
    pub(super) complete: Utc,
    pub(super) shards: Vec<u16>,
    /// The number of the cluster's shards, with the system shard.
    pub(super) of: u16,
    /// CRC-32C of the lines since the last [`Line::Begin`].
    pub(super) check: u32,
}

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Line {
    /// A process begins to write a file. `follows` is the CRC-32C at the end of its previous one.
    Begin {
        at: Utc,
        format: u32,
        follows: Option<u32>,
    },
    /// The lines of a shard miss changes before this one.
    Gap {
        at: Utc,
        shard: u16,
        cause: Cause,
    },
    /// All holdings of a shard follow.
    List {
        at: Utc,
        shard: u16,
    },
    Held(Record),
    Given(Record),
    Freed(Record),
    Mark(Mark),
    /// The clock has jumped. It was wrong before, or it is wrong now.
    Jump {
        at: Utc,
        by_ms: i64,
    },
}

impl Line {
    pub(super) fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("plain values can be written as JSON");
        out.push(b'\n');
    }
}

/// Whether a text is a line of a file of records.
#[must_use]
pub fn is_record_line(text: &[u8]) -> bool {
    Line::decode(text).is_some()
}
