//! The router's decisions for packets that leave without it, in the kernel path.

use super::neighbours::{ChangedNeighbours, Lookup, Station};
use super::{MacAddress, Router};
use crate::frame::FramePool;
use crate::packet::ends::Ends;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

impl Router {
    /// Returns the neighbour that gets the packets to a destination, unless they are dropped.
    pub(crate) fn hop_towards(&self, side: Side, ends: Ends<Address>) -> Option<Station> {
        let choice = self.choose(side, || ends.source, &ends.destination)?;
        (self.is_plain && !self.is_external(&ends.destination)).then_some(choice.hop)
    }

    /// Returns the Ethernet address that packets to a neighbour get now.
    pub(crate) fn mac_of(&self, station: Station) -> Option<MacAddress> {
        self.neighbours.last_mac(station)
    }

    pub(crate) fn mtu(&self, side: Side) -> usize {
        self.interface(side).mtu
    }

    /// Returns a number that rises when [`Router::hop_towards`] may give other results.
    pub(crate) const fn route_changes(&self) -> u64 {
        self.route_changes
    }

    /// Returns the neighbours that have changed or lost their address since the last call.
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
