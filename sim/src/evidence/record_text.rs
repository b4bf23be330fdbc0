//! Records and their parts in words, for traces and violations.

use super::record::{Action, KIND_AT, KeyNumber, Kind, OpId, ReadRecord, Record, Seen, Way};
use crate::words::{self, seconds};
use core::fmt::{self, Display, Formatter};

impl Display for KeyNumber {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // The key of a packet's caller has its protocol above the kind, and no kind.
        if self.0 >> KIND_AT > Kind::Port as u64 {
            return write!(f, "key-{:x}", self.0);
        }
        let kind = match self.kind() {
            Kind::Lasting => "key",
            Kind::Mortal => "expiring-key",
            Kind::Port => "port-key",
        };
        write!(f, "{kind}-{}", self.0 & ((1 << KIND_AT) - 1))
    }
}

impl Display for OpId {
    /// Writes the number of the client in hexadecimal, and the serial.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "op-{:x}.{}", self.0 >> 32, self.0 as u32)
    }
}

impl Display for Action {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put => f.write_str("put"),
            Self::Create => f.write_str("create"),
            Self::Swap(op, version) => write!(f, "swap {version} of {op}"),
            Self::Delete => f.write_str("delete"),
            Self::Free(op, version) => write!(f, "free {version} of {op}"),
            Self::Expire(version) => write!(f, "expire {version}"),
            Self::End(version) => write!(f, "end {version}"),
        }
    }
}

impl Display for Way {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "in place",
            Self::Mapped => "in mapped memory",
            Self::Tcp => "over TCP",
            Self::Asked => "over a link",
        })
    }
}

impl Display for Seen {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("no entry"),
            Self::Entry(op, version) => write!(f, "{version} of {op}"),
            Self::Nonsense => f.write_str("a value that no operation writes"),
        }
    }
}

impl Display for ReadRecord {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { from, to, key, shard, way, seen, term } = *self;
        write!(f, "read {key} of {shard} {way}, {} to {}", seconds(from), seconds(to))?;
        if term == Self::AT_FOLLOWER {
            f.write_str(", as a follower")?;
        } else if term.0 > 0 {
            write!(f, ", in {term}")?;
        }
        write!(f, ": {seen}")
    }
}

impl Display for Record {
    /// The first word names the kind of record.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Invoked { op, key, action, .. } => write!(f, "invoked {op} on {key}: {action}"),
            Self::Answered { op, outcome: None, .. } => write!(f, "answered {op}: unknown"),
            Self::Answered { op, outcome: Some(outcome), .. } => {
                write!(f, "answered {op}: {}", words::outcome(outcome))
            }
            Self::Read(read) => read.fmt(f),
            Self::Received { payload, .. } => write!(f, "received payload {payload:016x}"),
            Self::Applied { shard, index, term, payload, .. } => {
                write!(f, "applied {index} of {shard} in {term}: payload {payload:016x}")
            }
            Self::Decided { op, outcome } => write!(f, "decided {op}: {}", words::outcome(outcome)),
            Self::Expired { op, key, version } => write!(f, "expired {version} of {key} by {op}"),
            Self::Ended { op, key, version } => write!(f, "ended {version} of {key} by {op}"),
            Self::Moved { mutations } => write!(f, "moved a slot by one step, at {mutations}"),
            Self::Given { key, port } => write!(f, "gave port {port:x} to {key}"),
            Self::Entered { shard, index, .. } => write!(f, "entered {index} of {shard}"),
            Self::Hashed { shard, index, hash } => {
                write!(f, "hashed {shard} at {index}: {hash:016x}")
            }
            Self::Owner { shard, term, .. } => write!(f, "owns {shard} in {term}"),
            Self::Leader { shard, term, leader, .. } => {
                write!(f, "sees {leader} lead {shard} in {term}")
            }
            Self::Promoted { node, .. } => write!(f, "promoted {node}"),
            Self::Final { key, op, version } => write!(f, "holds {key}: {version} of {op}"),
            Self::FinalEnd { shard, applied, entries } => {
                write!(f, "holds {entries} entries of {shard} at {applied}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::{LogIndex, Outcome, Time, Version};

    #[test]
    fn records_name_their_operations_and_keys() {
        let op = OpId::new(0x1_0002, 7);
        let key = KeyNumber::new(Kind::Mortal, 9);
        let action = Action::Swap(OpId::new(3, 1), Version(4));
        let invoked = Record::Invoked { at: Time(0), op, key, action };
        assert_eq!(invoked.to_string(), "invoked op-10002.7 on expiring-key-9: swap v4 of op-3.1");
        let decided = Record::Decided { op, outcome: Outcome::Committed(LogIndex(12)) };
        assert_eq!(decided.to_string(), "decided op-10002.7: committed at index-12");
        assert_eq!(KeyNumber(17 << 48 | 0x0a00_0001_0050).to_string(), "key-110a0000010050");
    }
}
