//! The entries of the meter.
//!
//! ```text
//! key    host or unspecified, slot as its port;  name of the class, side as its port
//! value  words 0, 1: packets and bytes of ended hosts;  words 6, 7: the store's own tally
//! ```

use super::COUNT;
use crate::functions::classifier::{Name, direction_of};
use crate::functions::entry_rules::counted;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Address, Endpoint, Entry, Key, SlotId, TenantId, Value, Write};

/// What one entry counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subject {
    pub(super) tenant: TenantId,
    pub(super) class: Name,
    pub(super) side: Side,
    /// Unspecified for the entry of the class.
    pub(super) host: Address,
    pub(super) slot: SlotId,
}

impl Subject {
    fn of(key: &Key) -> Self {
        let (host, class) = key.ends();
        let side = if class.port == 0 { Side::Inside } else { Side::Outside };
        let tenant = key.tenant();
        let slot = SlotId(host.port);
        Self { tenant, class: Name(class.address), side, host: host.address, slot }
    }

    pub(super) fn key(self) -> Key {
        let class = Endpoint { address: self.class.0, port: (self.side == Side::Outside).into() };
        COUNT.key(self.tenant, 0, Endpoint { address: self.host, port: self.slot.0 }, class)
    }

    /// Returns the key of the entry that takes over a host's counts. `None` for a class.
    pub(super) fn heir(self) -> Option<Key> {
        self.ip().map(|_| Self { host: Address::default(), ..self }.key())
    }

    fn ip(self) -> Option<IpAddr> {
        (self.host != Address::default()).then(|| self.host.ip())
    }
}

/// The counts in one entry of the meter. The sum of a class's entries is its total.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MeterReading {
    /// The name of the class.
    pub class: String,
    /// The side that the packets came from.
    pub side: Side,
    /// The host, if the entry counts only one.
    pub host: Option<IpAddr>,
    /// Number of packets.
    pub packets: u64,
    /// Their bytes, with the Ethernet headers.
    pub bytes: u64,
}

impl MeterReading {
    /// Reads an entry. Returns `None` if it is not one of the meter.
    #[must_use]
    pub fn of(key: &Key, value: &Value) -> Option<Self> {
        let subject = (key.kind() == COUNT.kind).then(|| Subject::of(key))?;
        let (packets, bytes) = counted(key, value)?;
        Some(Self {
            class: subject.class.to_string(),
            side: subject.side,
            host: subject.ip(),
            packets: packets.wrapping_add(value.0[0]),
            bytes: bytes.wrapping_add(value.0[1]),
        })
    }
}

/// Ends an entry. The counts of a host stay in the total of its class.
pub(super) fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    ending.writes.push(Write::Delete(*key));
    if let Some((key, (packets, bytes))) = Subject::of(key).heir().zip(counted(key, &entry.value)) {
        let add = |at, count: u64| Write::Add { key, at, amount: count as i64 };
        ending.writes.extend([add(0, packets), add(8, bytes)]);
    }
}

pub(super) fn subject(key: &Key) -> String {
    let subject = Subject::of(key);
    let whose = subject.ip().map_or(format!("in {}", subject.slot), |host| format!("of {host}"));
    format!("the count {} {} {whose}", subject.class, direction_of(subject.side))
}

pub(super) fn describe(key: &Key, value: Option<&Value>) -> String {
    match value.and_then(|value| MeterReading::of(key, value)) {
        Some(read) => format!("{}: {} packets, {} bytes", subject(key), read.packets, read.bytes),
        None => format!("{} has not begun", subject(key)),
    }
}
