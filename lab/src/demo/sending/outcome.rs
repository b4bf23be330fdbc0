//! The outcome of every packet of a run. Each packet gets exactly one outcome.

use core::ops::Range;
use nearstate_nf_node::DropReason;
use nearstate_placement::Side;

/// Outcome of a packet, with the position of its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Record {
    Pending,
    Left { side: Side, place: Range<usize> },
    Dropped(DropReason),
}

/// Outcome of a packet, with the forwarded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome<'a> {
    /// There is no outcome yet.
    Pending,
    /// The packet left.
    Left {
        /// The side on which the packet left.
        side: Side,
        /// The forwarded frame.
        frame: &'a [u8],
    },
    /// The packet was dropped.
    Dropped(DropReason),
}

/// The outcomes of a run, by packet number.
#[derive(Debug)]
pub(crate) struct Outcomes {
    records: Vec<Record>,
    bytes: Vec<u8>,
    pending: usize,
}

impl Outcomes {
    /// Creates pending outcomes for this many packets.
    pub(crate) fn new(packets: usize) -> Self {
        Self { records: vec![Record::Pending; packets], bytes: Vec::new(), pending: packets }
    }

    /// Number of packets without an outcome.
    pub(crate) fn pending(&self) -> usize {
        self.pending
    }

    /// Number of packets.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// The outcome of a packet.
    pub(crate) fn get(&self, number: u32) -> Outcome<'_> {
        match &self.records[number as usize] {
            Record::Pending => Outcome::Pending,
            Record::Left { side, place } => {
                Outcome::Left { side: *side, frame: &self.bytes[place.clone()] }
            }
            Record::Dropped(reason) => Outcome::Dropped(*reason),
        }
    }

    /// Records that a packet left with these bytes.
    pub(crate) fn left(&mut self, number: u32, side: Side, frame: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(frame);
        self.settle(number, Record::Left { side, place: start..self.bytes.len() });
    }

    /// Records that a packet was dropped.
    pub(crate) fn dropped(&mut self, number: u32, reason: DropReason) {
        self.settle(number, Record::Dropped(reason));
    }

    fn settle(&mut self, number: u32, record: Record) {
        let place = &mut self.records[number as usize];
        assert!(*place == Record::Pending, "packet {number} has an outcome already");
        *place = record;
        self.pending -= 1;
    }
}
