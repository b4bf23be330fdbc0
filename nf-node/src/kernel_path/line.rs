//! A line of the flow map: the decision of a pipe for one direction of a flow.
//!
//! `struct line` in `forward.bpf.c` names the fields. The version, the gate and the word of the
//! last packet change by themselves, and belong to `flow_map`.

use super::flow::{End, Flow};
use super::flow_map::LINE_WORDS;
use super::memory::pair;
use arrayvec::ArrayVec;
use nearstate_store::table::spot::SPOTS_MAX;
use nearstate_store::{Address, Endpoint, ShardId, Spot};

const _: () = assert!(SPOTS_MAX == 3, "a line has room for three entries");
/// Position of the bits of the entries that packets keep alive, above the number of entries.
const ALIVE: u8 = 4;

/// The entries that a decision depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reads {
    /// The shard of the entries. Any flow shard if there are none.
    pub(crate) shard: ShardId,
    pub(crate) spots: ArrayVec<Spot, SPOTS_MAX>,
    /// Bit `n` says that packets keep entry `n` alive.
    pub(crate) alive: u8,
}

/// The end of a flow that the chain replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) end: End,
    pub(super) to: Endpoint,
}

/// The decision for a flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) flow: Flow,
    pub(super) change: Option<Change>,
    pub(super) reads: Reads,
    /// The pipe that has decided, and its epoch at that time.
    pub(super) pipe: u8,
    pub(super) epoch: u32,
    /// The place of the next hop among those of the pipe.
    pub(super) hop: u16,
}

/// The program cannot make a translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unsupported;

impl Change {
    /// Returns the difference of two flows. The program replaces at most one end, in one IP
    /// version.
    pub(super) fn between(from: &Flow, to: &Flow) -> Result<Option<Self>, Unsupported> {
        let change = |end| (from.get(end) != to.get(end)).then(|| Self { end, to: to.get(end) });
        match (change(End::Source), change(End::Destination)) {
            (one, None) | (None, one) if from.is_v6 == to.is_v6 => Ok(one),
            _ => Err(Unsupported),
        }
    }

    /// Returns a flow after a change.
    pub(super) fn apply(change: Option<Self>, mut flow: Flow) -> Flow {
        change.into_iter().for_each(|Self { end, to }| flow.set(end, to));
        flow
    }
}

impl Line {
    /// Returns the words of the line, with zeroes for version, gate and last packet.
    pub(super) fn encode(&self) -> [u64; LINE_WORDS] {
        let Reads { shard, ref spots, alive } = self.reads;
        let [a, b, c] = core::array::from_fn(|at| spots.get(at).copied().unwrap_or_default());
        let [first_address, second, third, fourth] = self.flow.address_words();
        let octets = self.change.map_or([0; 16], |change| change.to.address.octets());
        let new_address = u128::from_le_bytes(octets);
        let [high, low] = self.change.map_or(0, |change| change.to.port).to_be_bytes();
        let change = self.change.map_or(0, |change| change.end as u8 + 1);
        let entries = spots.len() as u8 | alive << ALIVE;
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
            pair((new_address >> 96) as u32, u32::from_le_bytes([high, low, change, entries])),
            b.stamp,
            c.stamp,
            pair(b.cell, c.cell),
            second,
            third,
            fourth,
            new_address as u64,
            (new_address >> 64) as u64,
        ]
    }

    /// Reads the result of [`Line::encode`] back.
    pub(super) fn decode(words: &[u64; LINE_WORDS]) -> Self {
        let [head, _, _, rest_of_key, first_address, stamp, place, form, ..] = *words;
        let [.., b, c, cells, second, third, fourth, new_low, new_high] = *words;
        let [.., hop_low, hop_high, table, pipe] = place.to_le_bytes();
        let [.., high, low, change, entries] = form.to_le_bytes();
        let octets = (u128::from(new_low) | u128::from(new_high) << 64).to_le_bytes();
        let address = Address::from_octets(octets);
        let to = Endpoint { address, port: u16::from_be_bytes([high, low]) };
        let end = [End::Source, End::Destination].into_iter().find(|end| *end as u8 + 1 == change);
        let spot = |cell: u64, stamp| Spot { cell: cell as u32, stamp };
        let mut spots = ArrayVec::from([spot(place, stamp), spot(cells, b), spot(cells >> 32, c)]);
        spots.truncate(usize::from(entries) % (1 << ALIVE));
        Self {
            flow: Flow::from_words([first_address, second, third, fourth], rest_of_key),
            change: end.map(|end| Change { end, to }),
            reads: Reads { shard: ShardId(u16::from(table) + 1), spots, alive: entries >> ALIVE },
            pipe,
            epoch: (head >> 32) as u32,
            hop: u16::from_le_bytes([hop_low, hop_high]),
        }
    }
}
