//! Resolves next hops: sends requests, keeps packets until the answer, and follows the gateways.
//!
//! **Two forms of requests.** The first form comes from the node's own Ethernet address, so that
//! the answer returns to this node (`messages`). A proxy does not answer it, and some links do not
//! deliver that address. So the second form follows soon: an ordinary request with the addresses
//! that all nodes share. Its answer may reach another node, which relays it (`arp`).
//!
//! **Waiting packets and leases (P2).** The pipe checks the lease after its reads and before it
//! hands a packet to the router. So the verdict was right at that time, and its changes are
//! committed. The router reads no state. Its wait is a delay like that in the queue of a switch,
//! which no lease covers either.
//!
//! **Invariant:** A packet waits at most [`WAIT_MS`], even if the process is paused. That is far
//! less than the time for which a released port rests, so no other host can have its port yet.
//! Test: `a_waiting_packet_outlasts_its_lease_but_not_the_resolution`.

use super::gateways::{NextHop, Reach};
use super::requests::{Attempt, RESOLUTION_MS, Target, Waiting};
use crate::frame::{BURST_MAX, Frame, FramePool};
use crate::packet::headers::ethernet::{HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::mpls;
use crate::router::errors::IcmpError;
use crate::router::interface::Interface;
use crate::router::layout::Conflict;
use crate::router::neighbours::{Lookup, RETRY_MS, Station};
use crate::router::{OUTPUT_MAX, Output, Role, Vrf, destination, is_link_local, messages};
use crate::verdict::DropReason;
use nearstate_store::limits::PORT_HOLD_DOWN_MS;
use nearstate_store::{Address, Time};

/// Longest time between a packet's verdict and its departure, if it waits for its next hop.
pub(in crate::router) const WAIT_MS: u64 = RESOLUTION_MS + RETRY_MS;
const _: () = assert!(10 * WAIT_MS < PORT_HOLD_DOWN_MS);
/// Forms of a request.
const FORMS: usize = 2;
/// Due requests that the router sends in one round. Their answers fit into the next burst.
const REQUESTS_AT_ONCE: usize = BURST_MAX / FORMS;

fn lost(packet: Waiting) -> Output {
    Output::Dropped(packet.frame, DropReason::NeighbourSilent)
}

impl Vrf {
    /// Whether a neighbour can have this address: it is on the link, or a route names it.
    pub(super) fn may_be_neighbour(&self, station: Station) -> bool {
        is_link_local(&station.address)
            || self.layout.routes.is_on_link(station)
            || self.is_gateway(station)
    }

    fn is_gateway(&self, station: Station) -> bool {
        self.layout.gateway(station).is_some()
    }

    fn target(&self, station: Station) -> Target {
        Target { station, is_gateway: self.is_gateway(station) }
    }

    /// Returns the Ethernet address of a next hop, and requests it again if its entry is old.
    #[inline(always)]
    pub(in crate::router) fn mac_of(
        &mut self,
        now: Time,
        hop: Station,
        pool: &mut FramePool,
    ) -> Option<MacAddress> {
        match self.neighbours.look_up(now, hop) {
            Lookup::Found(mac) => Some(mac),
            Lookup::Stale(mac) => {
                self.refresh(now, hop, pool);
                Some(mac)
            }
            Lookup::Unknown => None,
        }
    }

    /// Queues a packet until the address of its next hop is resolved.
    #[cold]
    pub(in crate::router) fn wait_for_neighbour(
        &mut self,
        now: Time,
        hop: Station,
        frame: Frame,
        pool: &mut FramePool,
    ) -> Result<(), (Frame, DropReason)> {
        if !self.may_be_neighbour(hop) {
            return Err((frame, DropReason::NotRouted));
        }
        let packet = Waiting { frame, valid_until: now.plus_ms(WAIT_MS) };
        let target = self.target(hop);
        let queued = self.requests.queue(now, target, packet, |old| {
            self.output.push_back(lost(old));
        });
        queued.map_err(|packet| (packet.frame, DropReason::NeighbourSilent))?;
        self.send_requests(now, 1, pool);
        Ok(())
    }

    /// Requests the address of a neighbour again, because its entry is old.
    #[cold]
    pub(in crate::router) fn refresh(&mut self, now: Time, station: Station, pool: &mut FramePool) {
        self.requests.open(now, self.target(station));
        self.has_new_request = true;
        self.send_requests(now, 1, pool);
    }

    /// Drops the packets that have waited longest for a next hop, to free `missing` buffers.
    #[cold]
    pub(in crate::router) fn free_buffers(&mut self, missing: usize) {
        // The buffers in the output queue are about to be free.
        let count = missing.saturating_sub(self.output.len());
        self.requests.give_up_packets(count, |packet| self.output.push_back(lost(packet)));
    }

    /// Drops the older half of the waiting packets, so that a scan loses more than one packet does.
    pub(in crate::router) fn free_surplus_buffers(&mut self) {
        self.free_buffers(self.requests.waiting() / 2);
    }

    /// Ends failed requests, checks gateways, and sends due requests.
    pub(super) fn resolve_due(&mut self, now: Time, pool: &mut FramePool) {
        while let Some(station) = self.requests.next_failed(now) {
            self.on_silence(now, station, pool);
        }
        while let Some(station) = self.gateways.next_due(now) {
            if !self.is_standby {
                self.requests.open(now, self.target(station));
            }
        }
        self.send_requests(now, REQUESTS_AT_ONCE, pool);
    }

    /// Sends at most this number of due requests. Without buffers they stay due.
    fn send_requests(&mut self, now: Time, most: usize, pool: &mut FramePool) {
        for _ in 0..most {
            if self.output.len() + FORMS > OUTPUT_MAX || pool.free() < FORMS {
                return;
            }
            let Some((station, attempt)) = self.requests.next_to_send(now) else { return };
            // Retries go to all hosts, because the neighbour may have another Ethernet address now.
            let last = self.neighbours.last_mac(station).filter(|_| attempt != Attempt::Retry);
            if self.interface(station.attachment).has_one_mac() {
                if attempt != Attempt::OtherForm {
                    self.send_shared_request(station, last, pool);
                }
                continue;
            }
            // A gateway that starts takes a probe for a conflict of addresses (RFC 5227 section
            // 2.1.1). Packets still need one, because nodes of release 0.2.0 relay no replies.
            let may_start = station.address.ipv4().is_some()
                && self.gateways.is_silent(station)
                && !self.requests.has_packets(station);
            if attempt != Attempt::OtherForm
                && !may_start
                && !self.neighbours.is_probed(now, station, last)
            {
                self.send_own_request(station, last, pool);
            }
            if attempt != Attempt::First {
                self.send_shared_request(station, last, pool);
            }
        }
    }

    /// Sends a request in the first form, from the node's own address.
    fn send_own_request(&mut self, hop: Station, last: Option<MacAddress>, pool: &mut FramePool) {
        let Some(mut frame) = self.take_frame(hop.attachment, pool) else { return };
        let Interface { node_mac, shared_mac, .. } = *self.interface(hop.attachment);
        messages::write_request(&mut frame, node_mac, shared_mac, hop.address, last);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }

    /// Sends a request in the second form, with the shared addresses.
    fn send_shared_request(&mut self, hop: Station, to: Option<MacAddress>, pool: &mut FramePool) {
        let Station { attachment, address } = hop;
        let interface = *self.interface(attachment);
        let shared = interface.shared_mac;
        // A frame from the shared address draws a switch's traffic to this node. So the node sends
        // it only if the link may need that.
        let stays_own = interface.is_node_mac_delivered || self.presence.is_hidden();
        let source = if stays_own { interface.node_mac } else { interface.source_mac };
        let own = self.layout.routes.own_address_towards(hop).or(interface.v4);
        let own = own.and_then(|own| own.ipv4());
        let ends = own.zip(address.ipv4());
        // Proxies answer the first form of a neighbour solicitation.
        let is_useful = if address.ipv4().is_some() { ends.is_some() } else { source == shared };
        if !is_useful || self.is_standby {
            return;
        }
        let Some(mut frame) = self.take_frame(attachment, pool) else { return };
        match ends {
            Some((own, wanted)) => {
                // On a point-to-point link the address may be the node's alone.
                let entry = self.layout.own(&Address::v4(own.octets())).filter(|it| it.is_of_node);
                let mac = entry.map_or(shared, |it| it.mac);
                messages::write_arp_request(&mut frame, source, (own, mac), wanted, to);
            }
            None => messages::write_request(&mut frame, shared, shared, address, to),
        }
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }

    /// Stores the Ethernet address of a neighbour, and sends the packets that waited for it. An
    /// unknown neighbour is added only if it was requested, is a gateway, or has asked the router.
    pub(in crate::router) fn learn(
        &mut self,
        now: Time,
        station: Station,
        mac: MacAddress,
        has_asked: bool,
    ) {
        if let Some(own) = self.layout.own(&station.address) {
            if own.is_of_node && own.mac != mac && self.role == Role::First {
                self.layout.board.note_conflict(Conflict { address: own.address, by: mac });
            }
            return;
        }
        // A packet to the shared address would return to the cluster.
        let is_cluster = mac == self.interface(station.attachment).shared_mac;
        if mac.is_group() || is_cluster || !self.may_be_neighbour(station) {
            return;
        }
        self.note_host(station);
        let is_needed = self.requests.is_open(station) || self.is_gateway(station);
        self.neighbours.learn(now, station, mac, has_asked || is_needed);
        if self.gateways.record(now, station, Reach::Answers) {
            self.choose_gateways();
        }
        while let Some(packet) = self.requests.drain(station) {
            self.send_waiting(packet, station, mac);
        }
    }

    /// Ends a request that got no answer. The senders of its packets get an ICMP error.
    fn on_silence(&mut self, now: Time, station: Station, pool: &mut FramePool) {
        self.neighbours.forget_if_old(station);
        // A node on standby hears no answers.
        if !self.is_standby && self.gateways.record(now, station, Reach::Silent) {
            self.choose_gateways();
        }
        while let Some(Waiting { frame, .. }) = self.requests.drain(station) {
            let error = IcmpError::HostUnreachable;
            let (frame, reason) =
                self.report_failure(now, frame, error, DropReason::NeighbourSilent, pool);
            self.output.push_back(Output::Dropped(frame, reason));
        }
    }

    /// Lets each prefix use its best gateway. Packets that wait for another one leave by that.
    pub(in crate::router) fn choose_gateways(&mut self) {
        self.route_changes += 1;
        let layout = self.layout.clone();
        for old in layout.gateways.iter().map(|gateway| gateway.station) {
            let mut from = None;
            while let Some((place, (hop, mac))) =
                self.requests.find_packet(old, from, |frame| self.other_hop(frame, old))
            {
                let Some((packet, next)) = self.requests.take_packet(old, place) else { break };
                self.send_waiting(packet, hop, mac);
                let Some(next) = next else { break };
                from = Some(next);
            }
        }
    }

    /// Returns the next hop of a waiting packet with its address, if that is known and not `old`.
    fn other_hop(&self, frame: &Frame, old: Station) -> Option<(Station, MacAddress)> {
        if mpls::is_labelled(frame) {
            return None;
        }
        let hop = self.choose(frame.side, frame, &destination(frame))?.hop;
        let fits = usize::from(frame.len) <= IP_AT + self.interface(hop.attachment).mtu;
        self.neighbours.last_mac(hop).filter(|_| hop != old && fits).map(|mac| (hop, mac))
    }

    /// Sends a packet that has waited.
    fn send_waiting(&mut self, mut packet: Waiting, hop: Station, mac: MacAddress) {
        crate::router::write_macs(
            &mut packet.frame,
            self.interface(hop.attachment).source_mac,
            mac,
        );
        self.direct(&mut packet.frame, hop.attachment);
        self.output.push_back(Output::Send(packet.frame, packet.valid_until));
    }

    /// Returns a gateway that fell silent or returned. Only the first router of a node reports,
    /// because it hears all answers.
    pub(crate) fn take_next_hop_change(&mut self) -> Option<NextHop> {
        (self.role == Role::First).then(|| self.gateways.take_change())?
    }

    /// Sets whether another cluster has the shared addresses. The router then does not use them.
    #[inline]
    pub(crate) const fn set_standby(&mut self, is_standby: bool) {
        self.is_standby = is_standby;
    }
}
