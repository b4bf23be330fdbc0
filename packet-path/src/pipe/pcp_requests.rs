//! Requests for port mappings from hosts to the node (PCP, RFC 6887).
//!
//! The router recognizes these requests by its own address and passes them to the pipe outside of
//! bursts, so other packets have no extra cost.
//!
//! **Invariant:** A request is processed like a packet: either the state matches it, or it requests
//! changes and is processed again after their commit. Only then its frame becomes the reply. Test:
//! `a_reply_leaves_after_the_commit_and_the_mapping_survives_failures`.
//!
//! A request is parked at once. It reads the clock of the host's slot and the requested mapping,
//! and [`crate::functions::nat::pcp`] decides. The reply leaves on the side that the request came
//! from, under the leases of these reads.
//!
//! **Invariant:** Requests take only a limited share of the parking places.

use crate::counters::Event;
use crate::frame::Frame;
use crate::functions::nat::pcp::{Ask, Moment};
use crate::nf::state_key;
use crate::packet::headers::pcp::{self, ErrorCode, Reply, Request};
use crate::packet::headers::udp::UdpDatagram;
use crate::packet::parsed::{Parsed, Transport};
use crate::packet::{self, Verify};
use crate::pipe::fragments::Work;
use crate::pipe::parking::Arrived;
use crate::pipe::walk::{Progress, Stop};
use crate::pipe::{End, Output, Pipe, Stages};
use crate::state_access::StateAccess;
use crate::verdict::DropReason;
use nearstate_store::{Refusal, Time};

/// Requests take at most one sixteenth of the parking places.
pub const PCP_REQUEST_SHARE: usize = 16;

/// A parked request.
#[derive(Clone, Copy, Debug)]
struct ParkedRequest {
    place: u32,
    received: Result<Request, ErrorCode>,
    /// When the request came, in seconds since 1970.
    wall_s: u64,
    /// Whether the changes that it requested are committed.
    is_written: bool,
    /// The reply according to the last reads, and the time that it contains.
    reply: (u32, Reply),
}

/// The parked requests.
#[derive(Debug)]
pub(super) struct PcpRequests {
    requests: Vec<ParkedRequest>,
    count_max: usize,
}

impl PcpRequests {
    pub(super) fn new(places: usize) -> Self {
        let count_max = places.div_ceil(PCP_REQUEST_SHARE);
        Self { requests: Vec::with_capacity(count_max), count_max }
    }

    fn get_mut(&mut self, place: u32) -> &mut ParkedRequest {
        match self.requests.iter_mut().find(|request| request.place == place) {
            Some(request) => request,
            None => unreachable!("every parked request has a record"),
        }
    }

    fn take(&mut self, place: u32) -> Option<ParkedRequest> {
        let at = self.requests.iter().position(|request| request.place == place)?;
        Some(self.requests.swap_remove(at))
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Processes a packet from inside to the node's PCP port. Sends a reply or drops the packet.
    #[cold]
    pub fn on_pcp_request(&mut self, now: Time, frame: Frame, out: &mut impl Output) {
        self.counters.add(Event::PacketsIn, 1);
        self.counters.add(Event::Questions, 1);
        let (parsed, received) = match self.parse_pcp_request(&frame) {
            Ok(read) => read,
            Err(reason) => return self.send_or_drop(frame, Err(reason), out),
        };
        let PcpRequests { requests, count_max } = &self.pcp_requests;
        let tenant = self.tenants.id_of(&frame);
        let is_own = |it: &&ParkedRequest| {
            self.tenants.id_of(&self.parking.get(it.place).arrived.frame) == tenant
        };
        // A tenant leaves the others as many places as it has.
        let own = if self.tenants.are_marked { requests.iter().filter(is_own).count() } else { 0 };
        if requests.len() + own >= *count_max {
            return self.send_or_drop(frame, Err(DropReason::ParkingFull), out);
        }
        let slot = self.tenants.of(&frame).chain.slot(frame.side, &parsed.tuple);
        let arrived = Arrived::new(frame, parsed, slot, Work::PcpRequest);
        let Some(place) = self.park(now, arrived, out) else { return };
        let reply = (0, Reply::Done(0, None));
        let wall_s = out.wall_s();
        self.pcp_requests.requests.push(ParkedRequest {
            place,
            received,
            wall_s,
            is_written: false,
            reply,
        });
        self.resume(now, place, out);
    }

    #[doc(hidden)]
    pub fn on_question(&mut self, now: Time, frame: Frame, out: &mut impl Output) {
        self.on_pcp_request(now, frame, out);
    }

    fn parse_pcp_request(
        &self,
        frame: &Frame,
    ) -> Result<(Parsed, Result<Request, ErrorCode>), DropReason> {
        let bytes = frame.as_slice();
        let parsed = packet::parse_with(bytes, Verify::All)?;
        let chain = &self.tenants.of(frame).chain;
        if let Some(reason) = chain.refuses_source(frame.side, bytes, &parsed) {
            return Err(reason);
        }
        if parsed.transport != Transport::Udp || chain.pcp().is_none() {
            return Err(DropReason::ToRouter);
        }
        let datagram = UdpDatagram::new_unchecked(&bytes[parsed.transport_at.into()..]);
        let received = pcp::read(datagram.payload(), &parsed.tuple.source.address);
        Ok((parsed, received.ok_or(DropReason::ToRouter)?))
    }

    /// Processes a parked request on the current state.
    pub(super) fn process_pcp_request(&mut self, now: Time, place: u32) -> Progress {
        match self.prepare_reply(now, place) {
            Ok(valid_until) if self.changes.is_empty() => {
                Progress::Decided { verdict: Ok(()), valid_until }
            }
            Ok(_) => Progress::Changes,
            Err(stop) => Progress::Stopped(stop),
        }
    }

    /// Prepares the reply or the changes that it needs. Returns the end of the leases for its
    /// reads.
    fn prepare_reply(&mut self, now: Time, place: u32) -> Result<Time, Stop> {
        let arrived = &self.parking.get_mut(place).arrived;
        let slot = arrived.slot;
        let host = arrived.parsed.tuple.source.address;
        let tenant = self.tenants.of(&arrived.frame).chain.tenant();
        // All requests of a slot read this key first, so they are processed in order.
        let clock = state_key::pcp_clock(tenant, slot);
        let (clock, clock_until) = self.read_record(now, place, &clock)?;
        let ParkedRequest { received, wall_s, is_written, .. } = *self.pcp_requests.get_mut(place);
        let map = match received {
            Ok(Request::Map(map)) => Some(map),
            _ => None,
        };
        let ask = map.as_ref().map(|map| Ask { tenant, host, map, is_written });
        let (entry, until) = match &ask {
            Some(ask) => self.read_record(now, place, &ask.key())?,
            None => (None, clock_until),
        };
        let chain = &self.tenants.of(&self.parking.get(place).arrived.frame).chain;
        let changes = &mut self.changes;
        changes.clear();
        let moment = Moment::read((tenant, slot), clock.as_ref(), wall_s, changes);
        let reply = match (received, ask, chain.pcp()) {
            (Err(error), ..) => Some(error.into()),
            (_, Some(ask), Some(server)) => server.answer(moment, ask, entry.as_ref(), changes),
            _ => Some(Reply::Done(0, None)),
        };
        if let Some(reply) = reply {
            self.pcp_requests.get_mut(place).reply = (moment.0, reply);
        }
        Ok(until.min(clock_until))
    }

    /// Notes that the requested changes are committed.
    pub(super) fn note_committed(&mut self, place: u32) {
        self.pcp_requests.get_mut(place).is_written = true;
    }

    /// Turns a refusal by the store into a reply to the host. Returns `false` if there is no such
    /// reply. The request is then processed again to read the time.
    pub(super) fn replies_with_refusal(&mut self, place: u32, refusal: Refusal) -> bool {
        if self.parking.get_mut(place).arrived.work != Work::PcpRequest {
            return false;
        }
        let request = self.pcp_requests.get_mut(place);
        let Ok(Request::Map(map)) = request.received else { return false };
        request.received = Err(match refusal {
            Refusal::QuotaReached => ErrorCode::UserExQuota,
            Refusal::PoolEmpty if map.prefers_failure => ErrorCode::CannotProvideExternal,
            Refusal::PoolEmpty | Refusal::TableFull => ErrorCode::NoResources,
            _ => return false,
        });
        true
    }

    /// Turns the frame of a finished request into the reply and sends it.
    pub(super) fn send_pcp_reply(
        &mut self,
        place: u32,
        mut frame: Frame,
        parsed: &Parsed,
        end: End,
        out: &mut impl Output,
    ) {
        let request = self.pcp_requests.take(place);
        let end = match (end, request) {
            (End::Leave(valid_until), Some(request)) => {
                pcp::respond(&mut frame, parsed, request.reply);
                self.mark_as_answer(&mut frame);
                Ok(valid_until)
            }
            (End::Leave(..), None) => Err(DropReason::ToRouter),
            (End::Drop(reason), _) => Err(reason),
        };
        self.send_or_drop(frame, end, out);
    }
}
