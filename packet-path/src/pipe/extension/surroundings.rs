//! Shows a function the tail of its packet, and the packets that wait in the pipe.

use super::{WRITERS, Writer};
use crate::counters::Counters;
use crate::extension::locals::{Surroundings, Waiting};
use crate::frame::Frame;
use crate::outbox::Outbox;
use crate::pipe::Output;
use crate::pipe::burst::Lane;
use crate::pipe::flow_order::FlowOrder;
use crate::pipe::fragments::Work;
use crate::pipe::parking::{Arrived, Parking, Phase};
use nearstate_placement::FlowTuple;
use nearstate_store::Key;

/// The part of an [`Output`] that has the tails.
pub(in crate::pipe) trait TailSource {
    fn payload_behind(&self, head: &Frame) -> &[u8];
}

impl<O: Output> TailSource for O {
    fn payload_behind(&self, head: &Frame) -> &[u8] {
        self.tail_payload(head)
    }
}

/// The pipe during the pass of one packet.
#[derive(Clone, Copy)]
pub(super) struct Around<'a> {
    pub(super) frame: &'a Frame,
    /// The packet's place, if it is parked.
    pub(super) place: Option<u32>,
    /// The rest of its burst. Packets with a cache entry are not parsed, and have old tuples.
    pub(super) later: &'a [Lane],
    pub(super) parking: &'a Parking,
    pub(super) flow_order: &'a FlowOrder,
    pub(super) tails: &'a dyn TailSource,
    pub(super) counters: &'a Counters,
    pub(super) writers: &'a Writers,
}

/// The packets with a transaction of a function, by the first key of that transaction.
#[derive(Debug, Default)]
pub(super) struct Writers(Box<[Option<Writer>]>);

impl Writers {
    pub(super) fn new() -> Self {
        Self(vec![None; WRITERS].into())
    }

    /// Returns the place of the packet that waits for a transaction on a key.
    pub(super) fn of(&self, key: &Key, order: &FlowOrder, parking: &Parking) -> Option<u32> {
        let writer = self.0[usize::from(order.group(key)) % WRITERS].filter(|it| it.key == *key)?;
        let is_committing =
            |place: &u32| matches!(parking.get(*place).phase, Phase::Committing { .. });
        parking.find(writer.token).filter(is_committing)
    }

    pub(super) fn note(&mut self, writer: Writer, order: &FlowOrder) {
        self.0[usize::from(order.group(&writer.key)) % WRITERS] = Some(writer);
    }
}

impl Surroundings for Around<'_> {
    fn tail_payload(&self) -> &[u8] {
        self.tails.payload_behind(self.frame)
    }

    fn waiting(&self, behind: Option<u32>) -> Option<Waiting<'_>> {
        let place = match behind {
            Some(before) => self.flow_order.waiter_behind(before),
            None => self.flow_order.waiters(&self.parking.get(self.place?).first_key?).next(),
        }?;
        let Arrived { frame, parsed, work, .. } = &self.parking.get(place).arrived;
        (*work == Work::Packet).then(|| Waiting {
            frame: frame.as_slice(),
            parsed,
            side: frame.side,
            tail_payload: self.tails.payload_behind(frame),
            place,
        })
    }

    fn is_followed(&self, tuple: &FlowTuple) -> bool {
        self.later.iter().any(|lane| lane.parsed.tuple == *tuple)
    }

    fn is_being_changed(&self, key: &Key) -> bool {
        let writer = self.writers.of(key, self.flow_order, self.parking);
        writer.is_some() && writer != self.place
    }

    fn alerts(&self) -> Option<&Outbox> {
        Some(&self.counters.functions.alerts)
    }
}
