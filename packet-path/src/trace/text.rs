//! Text for the records of a trace: one line or more each.

use super::passes::NO_KEY;
use super::{Departure, TraceRecord, router_steps};
use crate::nf::state_key::words as key_words;
use crate::packet::fragment::{Datagram, Piece, UNIT_BYTES};
use crate::packet::parsed::Transport;
use crate::state_access::Access;
use crate::verdict::Verdict;
use core::fmt;
use nearstate_placement::Side;
use nearstate_store::{Address, Condition, SlotId, Write};

const fn side_name(side: Side) -> &'static str {
    match side {
        Side::Inside => "inside",
        Side::Outside => "outside",
    }
}

/// Describes how a key was read. An earlier line of the trace names the node of a local read.
const fn access_name(access: Option<Access>) -> &'static str {
    match access {
        None => "without flow state",
        Some(Access::Local) => "in the node's memory",
        Some(Access::RemoteShm) => "in the owner's memory, mapped",
        Some(Access::RemoteTcp) => "at the owner, over TCP",
        Some(Access::RemoteRdma) => "in the owner's memory, by RDMA",
    }
}

fn transport_words(transport: Transport) -> String {
    match transport {
        Transport::Tcp { flags } => {
            let names = ["FIN", "SYN", "RST", "PSH", "ACK", "URG", "ECE", "CWR"];
            let set = names.iter().enumerate().filter(|(bit, _)| flags >> bit & 1 == 1);
            let set: Vec<_> = set.map(|(_, name)| *name).collect();
            format!("TCP {}", set.join("+"))
        }
        Transport::Udp => "UDP".to_owned(),
        Transport::Echo { request: true } => "echo request".to_owned(),
        Transport::Echo { request: false } => "echo reply".to_owned(),
        Transport::Other => "a protocol without ports".to_owned(),
        Transport::IcmpError { .. } => "ICMP error about an earlier packet".to_owned(),
        Transport::LaterFragment => "a later fragment".to_owned(),
    }
}

fn verdict_words(verdict: Verdict, changes: bool) -> String {
    match (verdict, changes) {
        (Verdict::Forward, false) => "pass".to_owned(),
        (Verdict::Forward, true) => "pass, after a change of state".to_owned(),
        (Verdict::Commit, _) => "wait for a change of state".to_owned(),
        (Verdict::Choose, _) => "find a free external address".to_owned(),
        (Verdict::Drop(reason), _) => format!("drop, {reason}: {}", reason.meaning()),
    }
}

fn condition_words(condition: &Condition) -> String {
    match condition {
        Condition::Absent(key) => format!("{} does not exist", key_words(key)),
        Condition::Present(key) => format!("{} exists", key_words(key)),
        Condition::Version(key, version) => {
            format!("{} still has version {}", key_words(key), version.0)
        }
        Condition::Expired(key, version) => {
            format!("{} still has version {} and has not been used", key_words(key), version.0)
        }
    }
}

fn write_words(write: &Write) -> String {
    match write {
        Write::Put { key, fill, .. } if fill.key_at.is_some() || fill.value_at.is_some() => {
            format!("put {}, with the allocated port", key_words(key))
        }
        Write::Put { key, .. } => format!("put {}", key_words(key)),
        Write::Delete(key) => format!("delete {}", key_words(key)),
        Write::Touch(key) => format!("touch {}", key_words(key)),
        Write::Add { key, amount, .. } => format!("add {amount} to {}", key_words(key)),
        Write::Take(take) => {
            let holder = Address::from_octets(take.holder).ip();
            format!("take a port of {} for {holder}", take.nat())
        }
        Write::Return { pool, endpoint: [a, b, c, d, high, low], .. } => {
            let port = u16::from_be_bytes([*high, *low]);
            format!("return {a}.{b}.{c}.{d}:{port} to {pool}")
        }
    }
}

impl fmt::Display for Departure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { side, bytes, packet, before, after_commit } = self;
        let when = if after_commit.is_some() { "then " } else { "" };
        write!(f, "leaves    {when}{bytes} bytes to {}: ", side_name(*side))?;
        let Some((transport, tuple)) = packet else {
            return f.write_str("a packet that cannot be parsed; this is a software error");
        };
        write!(f, "{}, {tuple}", transport_words(*transport))?;
        let changed = [
            ("source", before.source, tuple.source),
            ("destination", before.destination, tuple.destination),
        ];
        let changed = changed.into_iter().filter(|(_, before, after)| before != after);
        let changed: Vec<String> =
            changed.map(|(what, before, after)| format!("{what} {before} -> {after}")).collect();
        match changed.is_empty() {
            true => f.write_str("\n          unchanged")?,
            false => write!(f, "\n          rewritten: {}", changed.join(", "))?,
        }
        match after_commit {
            Some(Some(allocated)) => {
                write!(f, "\n          ({allocated} is an example: the commit allocates the port)")
            }
            _ => Ok(()),
        }
    }
}

fn write_fragment(
    f: &mut fmt::Formatter<'_>,
    datagram: &Datagram,
    piece: &Piece,
    slot: SlotId,
) -> fmt::Result {
    let from = usize::from(piece.from) * UNIT_BYTES;
    let bytes = piece.bytes;
    write!(f, "fragment  of datagram {}: {bytes} bytes from byte {from} on", datagram.ident)?;
    if piece.is_last {
        f.write_str(", the last")?;
    }
    write!(f, "\n          its record is in {slot}")
}

impl fmt::Display for TraceRecord {
    /// Writes one line or more.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Parsed { side, bytes, transport, tuple } => {
                let what = transport_words(*transport);
                let side = side_name(*side);
                write!(f, "packet    {bytes} bytes from {side}: {what}, {tuple}")
            }
            Self::Unreadable { side, bytes } => {
                let side = side_name(*side);
                write!(f, "packet    {bytes} bytes from {side} that cannot be followed")
            }
            Self::Readdressed(station) => write!(
                f,
                "station   {station} is not this node: a frame on its link would be dropped as \
                 other-station.\n          The trace continues as if it were addressed to this node"
            ),
            Self::Routed(arrival) => write!(f, "router    {}", router_steps::words(*arrival)),
            Self::Steered { slot } => write!(f, "state     in {slot}"),
            Self::Step { number, of, function } => write!(f, "step {number}/{of}  {function}"),
            Self::Read { key, meaning, .. } if *key == NO_KEY => f.write_str(meaning),
            Self::Read { key, found: None, .. } => {
                write!(f, "  wants   {}\n  finds   no answer from the owner", key_words(key))
            }
            Self::Read { key, found: Some(found), meaning } => {
                let at = access_name(found.access);
                writeln!(f, "  reads   {}, {at}", key_words(key))?;
                match found.entry {
                    Some(entry) => write!(f, "  finds   version {}: {meaning}", entry.version.0),
                    None => write!(f, "  finds   nothing: {meaning}"),
                }
            }
            Self::Spoken { verdict, changes, translated } => {
                write!(f, "  says    {}", verdict_words(*verdict, *changes))?;
                match translated {
                    Some((before, after)) => write!(f, "\n  from    {before}\n  to      {after}"),
                    None => Ok(()),
                }
            }
            Self::Requires(condition) => write!(f, "commit    if {}", condition_words(condition)),
            Self::Writes(write) => write!(f, "commit    {}", write_words(write)),
            Self::Refused(reason) => {
                write!(f, "owner     refuses the commit, {reason}: {}", reason.meaning())
            }
            Self::MayBeRefused => f.write_str(
                "owner     not asked: it may refuse the commit because of ports, a quota or a full \
                 table",
            ),
            Self::Commits => {
                f.write_str("waits     for a majority of replicas, then passes the chain again")
            }
            Self::TurnsRound => f.write_str(
                "hairpin   to an address of the chain: processed again as if from outside",
            ),
            Self::Fragment { datagram, piece, slot } => write_fragment(f, datagram, piece, *slot),
            Self::WaitsForFirst => f.write_str("waits     until its first fragment has passed"),
            Self::Leaves(departure) => departure.fmt(f),
            Self::Waits => f.write_str("waits     for the store"),
            Self::Dropped(reason) => write!(f, "dropped   {reason}"),
        }
    }
}
