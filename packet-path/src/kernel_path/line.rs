//! A line of the flow map: the decision of a pipe for one direction of a flow.
//!
//! `struct line` in `forward.bpf.c` names the fields. The version, the gate and the word of the
//! last packet change by themselves, and belong to `flow_map`.

use super::flow::{End, Flow};
use super::flow_map::LINE_WORDS;
use super::memory::pair;
use arrayvec::ArrayVec;
use nearstate_placement::Side;
use nearstate_store::table::spot::SPOTS_MAX;
use nearstate_store::{Address, Endpoint, ShardId, SlotId, Spot};

const _: () = assert!(SPOTS_MAX == 3, "a line has room for three entries");
/// Position of the bits of the entries that packets keep alive, above the number of entries.
const ALIVE: u8 = 4;
/// The bit above them.
const FROM_OUTSIDE: u8 = 1 << 7;

/// The epoch of an empty line, and of an account without a tenant.
pub(super) const NO_EPOCH: u32 = 0;

/// The entries that a decision depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reads {
    /// The shard of the entries. Any flow shard if there are none.
    pub(crate) shard: ShardId,
    pub(crate) spots: ArrayVec<Spot, SPOTS_MAX>,
    /// Bit `n` says that packets keep entry `n` alive.
    pub(crate) alive: u8,
}

/// The new ends of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Source(Endpoint),
    Destination(Endpoint),
    /// Only for IPv4: a line has no room for two new IPv6 addresses.
    Both {
        source: Endpoint,
        destination: Endpoint,
    },
    /// The packet stays as it is, and goes to the owner of this slot.
    Detour(SlotId),
}

/// The program's numbers for changes.
const NEW_SOURCE: u8 = 1;
const NEW_DESTINATION: u8 = 2;
const NEW_BOTH: u8 = 3;
const DETOUR: u8 = 4;
/// The bit of a young line, beside that number.
const YOUNG: u8 = 1 << 7;

/// A change, as the fields of a line hold it.
#[derive(Default)]
struct ChangeFields {
    kind: u8,
    port: u16,
    /// The new address. With two, the second end fills the first word, which is 0 for IPv4.
    words: [u64; 2],
}

/// The decision for a flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) flow: Flow,
    /// The side that the chain sees the packets come from.
    pub(super) side: Side,
    pub(super) change: Option<Change>,
    pub(super) reads: Reads,
    /// The pipe that has decided, and the epoch that the tenant had there.
    pub(super) pipe: u8,
    pub(super) epoch: u32,
    /// The place of the next hop among those of the pipe. It also names the tenant.
    pub(super) hop: u16,
    /// Whether the program also forwards FINs, and notes each segment (`young_lines`).
    pub(super) is_young: bool,
}

/// The program cannot make a translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unsupported;

impl Change {
    /// Returns the difference of two flows. The program keeps the IP version.
    pub(super) fn between(from: &Flow, to: &Flow) -> Result<Option<Self>, Unsupported> {
        let new = |end| Some(to.get(end)).filter(|new| *new != from.get(end));
        match (new(End::Source), new(End::Destination)) {
            _ if from.is_v6 != to.is_v6 => Err(Unsupported),
            (source, None) => Ok(source.map(Self::Source)),
            (None, destination) => Ok(destination.map(Self::Destination)),
            _ if from.is_v6 => Err(Unsupported),
            (Some(source), Some(destination)) => Ok(Some(Self::Both { source, destination })),
        }
    }

    /// Returns a flow after a change.
    pub(super) fn apply(change: Option<Self>, mut flow: Flow) -> Flow {
        if let Some(Self::Source(source) | Self::Both { source, .. }) = change {
            flow.set(End::Source, source);
        }
        if let Some(Self::Destination(destination) | Self::Both { destination, .. }) = change {
            flow.set(End::Destination, destination);
        }
        flow
    }

    fn encode(self) -> ChangeFields {
        let one =
            |kind, to: Endpoint| ChangeFields { kind, port: to.port, words: to.address.words() };
        match self {
            Self::Source(to) => one(NEW_SOURCE, to),
            Self::Destination(to) => one(NEW_DESTINATION, to),
            Self::Detour(slot) => ChangeFields { kind: DETOUR, port: slot.0, words: [0; 2] },
            Self::Both { source, destination } => {
                let [.., a, b, c, d, high, low] = destination.to_bytes();
                let mut fields = one(NEW_BOTH, source);
                fields.words[0] = u64::from_le_bytes([a, b, c, d, high, low, 0, 0]);
                fields
            }
        }
    }

    fn decode(ChangeFields { kind, port, words: [first, second] }: ChangeFields) -> Option<Self> {
        let end = |first: u64| {
            let octets = (u128::from(first) | u128::from(second) << 64).to_le_bytes();
            Endpoint { address: Address::from_octets(octets), port }
        };
        match kind {
            NEW_SOURCE => Some(Self::Source(end(first))),
            NEW_DESTINATION => Some(Self::Destination(end(first))),
            DETOUR => Some(Self::Detour(SlotId(port))),
            NEW_BOTH => {
                let [a, b, c, d, high, low, ..] = first.to_le_bytes();
                let destination = Endpoint::v4([a, b, c, d], u16::from_be_bytes([high, low]));
                Some(Self::Both { source: end(0), destination })
            }
            _ => None,
        }
    }
}

impl Line {
    /// Returns the words of the line, with zeroes for version, gate and last packet.
    pub(super) fn encode(&self) -> [u64; LINE_WORDS] {
        let Reads { shard, ref spots, alive } = self.reads;
        let [a, b, c] = core::array::from_fn(|at| spots.get(at).copied().unwrap_or_default());
        let [first_address, second, third, fourth] = self.flow.address_words();
        let ChangeFields { kind, port, words: [new_low, new_high] } =
            self.change.map(Change::encode).unwrap_or_default();
        let kind = kind | if self.is_young { YOUNG } else { 0 };
        let [high, low] = port.to_be_bytes();
        let side = if self.side == Side::Outside { FROM_OUTSIDE } else { 0 };
        let entries = spots.len() as u8 | alive << ALIVE | side;
        let [hop_low, hop_high] = self.hop.to_le_bytes();
        let places = [hop_low, hop_high, (shard.0 - 1) as u8, self.pipe];
        [
            pair(0, self.epoch),
            0,
            0,
            self.flow.rest_of_key(),
            first_address,
            a.stamp,
            pair(a.cell, u32::from_le_bytes(places)),
            // An IPv4 address is the end of its IPv6 form.
            pair((new_high >> 32) as u32, u32::from_le_bytes([high, low, kind, entries])),
            b.stamp,
            c.stamp,
            pair(b.cell, c.cell),
            second,
            third,
            fourth,
            new_low,
            new_high,
        ]
    }

    /// Reads the result of [`Line::encode`] back.
    pub(super) fn decode(words: &[u64; LINE_WORDS]) -> Self {
        let [head, _, _, rest_of_key, first_address, stamp, place, form, ..] = *words;
        let [.., b, c, cells, second, third, fourth, new_low, new_high] = *words;
        let [.., hop_low, hop_high, table, pipe] = place.to_le_bytes();
        let [.., high, low, kind, entries] = form.to_le_bytes();
        let port = u16::from_be_bytes([high, low]);
        let spot = |cell: u64, stamp| Spot { cell: cell as u32, stamp };
        let mut spots = ArrayVec::from([spot(place, stamp), spot(cells, b), spot(cells >> 32, c)]);
        spots.truncate(usize::from(entries) % (1 << ALIVE));
        let alive = (entries & !FROM_OUTSIDE) >> ALIVE;
        Self {
            flow: Flow::from_words([first_address, second, third, fourth], rest_of_key),
            side: if entries & FROM_OUTSIDE == 0 { Side::Inside } else { Side::Outside },
            change: Change::decode(ChangeFields {
                kind: kind & !YOUNG,
                port,
                words: [new_low, new_high],
            }),
            is_young: kind & YOUNG != 0,
            reads: Reads { shard: ShardId(u16::from(table) + 1), spots, alive },
            pipe,
            epoch: (head >> 32) as u32,
            hop: u16::from_le_bytes([hop_low, hop_high]),
        }
    }
}
