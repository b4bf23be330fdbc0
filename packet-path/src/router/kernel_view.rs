//! The router's decisions for packets that leave without it, in the kernel path.

use super::layout::Layout;
use super::neighbours::{ChangedNeighbours, Lookup, Station};
use super::{MacAddress, Router};
use crate::frame::{FramePool, Wire};
use crate::packet::ends::Ends;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};
use std::sync::Arc;

/// How the packets of a flow pass the chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passage {
    /// Where they arrive.
    pub(crate) wire: Wire,
    /// The side that the chain has seen them come from.
    pub(crate) side: Side,
    pub(crate) arrives: Ends<Address>,
    pub(crate) leaves: Ends<Address>,
}

/// A neighbour, and the way to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) station: Station,
    pub(crate) mac: MacAddress,
    pub(crate) wire: Wire,
    pub(crate) mtu: usize,
}

impl Router {
    /// Returns the neighbour that gets the packets of a flow, unless they are dropped or wait.
    pub(crate) fn hop_towards(&self, passage: Passage) -> Option<Hop> {
        let Passage { wire, side, arrives, leaves } = passage;
        // The wire comes from a note, and a packet that another node has handed over has none.
        let interface = self.interface(self.layout.attachment_at(wire.link(), wire.vlan())?);
        if self.side_for_pipe(interface, arrives) != Some(side)
            || self.is_external(&leaves.destination)
        {
            return None;
        }
        self.hop_at(self.choose(side.opposite(), || leaves.source, &leaves.destination)?.hop)
    }

    /// Returns the way that packets to a neighbour take now.
    pub(crate) fn hop_at(&self, station: Station) -> Option<Hop> {
        let interface = Some(self.interface(station.attachment)).filter(|it| !it.is_down)?;
        let wire = Wire::new(interface.link, interface.vlan);
        Some(Hop { station, mac: self.neighbours.last_mac(station)?, wire, mtu: interface.mtu })
    }

    /// Returns the layout, unless the side of a frame names its attachment.
    #[inline]
    pub(crate) fn layout_unless_plain(&self) -> Option<&Arc<Layout>> {
        (!self.is_plain).then_some(&self.layout)
    }

    /// Returns a number that rises when [`Router::hop_towards`] may give other results.
    pub(crate) const fn route_changes(&self) -> u64 {
        self.route_changes
    }

    /// Returns the neighbours for which [`Router::hop_at`] has changed since the last call.
    #[inline]
    pub(crate) fn take_changed_neighbours(&mut self) -> Option<ChangedNeighbours> {
        self.neighbours.take_changed()
    }

    /// Notes that packets went to a neighbour. The router requests its address again if that is
    /// old.
    pub(crate) fn note_use(&mut self, now: Time, station: Station, pool: &mut FramePool) {
        if let Lookup::Stale(_) = self.neighbours.look_up(now, station) {
            self.refresh(now, station, pool);
        }
    }
}
