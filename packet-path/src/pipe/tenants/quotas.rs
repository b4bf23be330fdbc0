//! Keeps one tenant from taking the parking places and the commits of the others.

use crate::frame::{Frame, Mark};
use crate::nf::Changes;
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::pipe::fragments::Work;
use crate::pipe::parking::FlowCount;
use crate::pipe::{Pipe, Stages};
use crate::state_access::StateAccess;
use nearstate_store::{Condition, Time};

/// A tenant parks no further packet if it has this part of the free places already. One flood thus
/// gets a fifth of all places, and any number of floods leaves some.
const FREE_PLACES_SHARE: usize = 4;

fn needs_absence(changes: &Changes) -> bool {
    changes.conditions.iter().any(|it| matches!(it, Condition::Absent(_)))
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Counts a packet that is about to be parked. Returns `false` if its tenant has too many.
    #[inline(always)]
    pub(in crate::pipe) fn takes_place(&mut self, frame: &Frame) -> bool {
        if !self.tenants.are_marked {
            return true;
        }
        let own_share = usize::from(self.tenants.has_further());
        let share =
            if frame.mark().tenant == Mark::CLUSTER { own_share } else { FREE_PLACES_SHARE };
        let parked = &mut self.tenants.of_mut(frame).parked;
        let has_room = *parked * share < self.parking.places() - self.parking.len();
        *parked += usize::from(has_room);
        has_room
    }

    /// Counts a packet that is no longer parked.
    #[inline(always)]
    pub(in crate::pipe) fn leaves_place(&mut self, frame: &Frame) {
        if self.tenants.are_marked {
            self.tenants.of_mut(frame).parked -= 1;
        }
    }

    /// Returns the other places that a parked packet's tenant has; 0 if it is the only tenant.
    pub(in crate::pipe) fn places_beside_others(&self, place: u32) -> usize {
        if self.tenants.has_further() { self.tenant_at(place).parked - 1 } else { 0 }
    }

    /// Whether the tenant may have the changes that one function requests for a parked packet. A
    /// new entry costs the quota of a new flow, but is none in the usage.
    #[inline(never)]
    pub(in crate::pipe) fn admits_own_changes(&mut self, now: Time, place: u32) -> bool {
        let parked = self.parking.get_mut(place);
        if parked.flow == FlowCount::Unasked && needs_absence(&self.changes) {
            if !self.tenants.of(&parked.arrived.frame).counts.new_flows.admits(now) {
                return false;
            }
            parked.flow = FlowCount::Admitted;
        }
        true
    }

    /// Whether the tenant may have the changes that the chain requests for a parked packet. They
    /// are a new flow if they need an entry to be absent, or if a SYN opens old entries again.
    #[inline(never)]
    pub(in crate::pipe) fn admits_changes(&mut self, now: Time, place: u32) -> bool {
        let parked = self.parking.get_mut(place);
        let transport = parked.arrived.parsed.transport;
        let is_syn =
            matches!(transport, Transport::Tcp { flags } if Segment::of(flags) == Segment::Syn);
        let is_new =
            parked.arrived.work != Work::JoinRecord && (is_syn || needs_absence(&self.changes));
        let counts = &self.tenants.of(&parked.arrived.frame).counts;
        parked.flow = match parked.flow {
            FlowCount::Counted => return true,
            FlowCount::Unasked if !is_new => return true,
            FlowCount::Unasked if !counts.new_flows.admits(now) => return false,
            _ if is_new && parked.arrived.work != Work::PcpRequest => FlowCount::Requested,
            _ => FlowCount::Admitted,
        };
        true
    }

    /// Counts the new flow of a parked packet, if its transaction has made one.
    #[inline(never)]
    pub(in crate::pipe) fn meter_flow(&mut self, place: u32, is_committed: bool) {
        let parked = self.parking.get_mut(place);
        if parked.flow == FlowCount::Submitted {
            parked.flow = if is_committed { FlowCount::Counted } else { FlowCount::Admitted };
            if is_committed {
                self.tenants.of(&parked.arrived.frame).counts.add_flow();
            }
        }
    }
}
