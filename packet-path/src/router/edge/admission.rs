//! What the VRF of a tenant does with a packet before the chain: the access list, the policer,
//! and the choice whether the packet passes the chain at all.

use crate::config::tenant::abilities::KERNEL_PATH;
use crate::config::tenant::{Policer, TenantFile};
use crate::edge_drop::EdgeDrop;
use crate::frame::{AttachmentId, Frame};
use crate::nf::rules::{Action, RuleSet};
use crate::packet;
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6;
use crate::packet::parsed::Transport;
use crate::router::errors::IcmpError;
use crate::router::interface::Interface;
use crate::router::tenants::Sockets;
use crate::router::vrf::choice::Scope;
use crate::router::{Arrival, Vrf, destination, is_link_local, messages, source};
use crate::tenant_counts::TenantCounts;
use crate::verdict::DropReason;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_routing::edge::Way;
use nearstate_store::{Address, Time};

/// How the packets of a tenant are treated beside its routes and its chain.
#[derive(Clone, Debug, Default)]
pub struct Treatment {
    /// Whether its sites reach each other.
    pub(crate) is_customer: bool,
    /// Whether its outside is a VPN.
    pub(crate) has_vpn: bool,
    pub(crate) lacks_chain: bool,
    pub(crate) access_list: Option<Box<RuleSet>>,
    /// The time in which the rate of its policer carries the burst.
    pub(crate) burst_ns: Option<u64>,
    /// Whether its quota has no rate of packets.
    pub(crate) is_unlimited: bool,
    /// Whether the kernel path may not take its flows.
    pub(crate) stays_in_pipe: bool,
    pub sockets: Option<Sockets>,
}

impl Treatment {
    /// Reads a checked file.
    pub fn of(file: &TenantFile) -> Self {
        Self {
            is_customer: file.is_customer(),
            has_vpn: file.has_vpn(),
            lacks_chain: !file.has_chain(),
            access_list: file.access_rules().ok().flatten().map(Box::new),
            burst_ns: file.policer.map(Policer::burst_ns),
            is_unlimited: file.quota.packets_per_s.is_none(),
            stays_in_pipe: KERNEL_PATH.conflict_in(file).is_some(),
            sockets: None,
        }
    }

    /// Whether packets need more than their routes and the chain.
    pub(in crate::router) const fn is_special(&self) -> bool {
        self.is_customer || self.access_list.is_some() || self.burst_ns.is_some()
    }
}

/// Why a packet may not go on, and what its sender is told.
#[derive(Clone, Copy, Debug)]
pub(in crate::router) struct Refusal {
    pub(in crate::router) reason: DropReason,
    pub(super) error: Option<IcmpError>,
}

impl From<DropReason> for Refusal {
    fn from(reason: DropReason) -> Self {
        Self { reason, error: None }
    }
}

/// What a frame from the VPN holds after its admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admitted {
    Packet,
    /// The answer to a ping.
    Answer,
}

/// Checks the IP header of a frame and removes its padding. Returns the packet's destination.
#[inline(always)]
pub(super) fn check_header(frame: &mut Frame) -> Result<IpAddr, DropReason> {
    let (header, bytes) =
        frame.as_slice().split_first_chunk::<IP_AT>().ok_or(DropReason::ShortEthernet)?;
    let (length, to) = match EthernetFrame::new_unchecked(header).ether_type() {
        ethernet::TYPE_IPV4 => {
            packet::checked_ipv4(bytes).map(|it| (it.total_len(), it.destination().into()))?
        }
        ethernet::TYPE_IPV6 => {
            packet::checked_ipv6(bytes).map(|it| (it.total_len(), it.destination().into()))?
        }
        _ => return Err(DropReason::NotIp),
    };
    frame.len = (IP_AT + length) as u16;
    Ok(to)
}

impl Vrf {
    /// Admits a packet that this router has passed from one of its attachments.
    #[inline(always)]
    pub(in crate::router) fn admit_from_wire(
        &mut self,
        now: Time,
        frame: &mut Frame,
        counts: &TenantCounts,
    ) -> Arrival {
        let to = match check_header(frame) {
            Ok(to) => to,
            Err(reason) => return Arrival::Dropped(reason),
        };
        let Treatment { has_vpn, lacks_chain, burst_ns, .. } = self.treatment;
        self.prefetch_root(to);
        if self.treatment.access_list.is_some() || burst_ns.is_some() {
            // With zones the chain may see another side than that of the attachment.
            let side = self.interface_of(frame).side.unwrap_or(frame.side);
            if let Err(refusal) = self.check_list(side, frame) {
                return self.refuse(now, frame, refusal);
            }
            let bytes = u64::from(frame.len) - IP_AT as u64;
            let is_over = |burst_ns| !counts.bytes.admits_bytes(now, bytes, burst_ns);
            if side == Side::Inside && burst_ns.is_some_and(is_over) {
                return Arrival::Dropped(frame.note_drop(EdgeDrop::Policer));
            }
        }
        if !(has_vpn && lacks_chain) && self.is_between_sites(frame.side, &to.into()) {
            // The packet then leaves inside, even if its route changes meanwhile.
            frame.side = Side::Outside;
            frame.skip_chain();
        } else if lacks_chain {
            frame.skip_chain();
        }
        Arrival::ForPipe
    }

    /// Admits a packet from the outside of the nodes.
    pub(in crate::router) fn admit_from_outside(&self, frame: &mut Frame) -> Result<(), Refusal> {
        check_header(frame)?;
        self.check_list(Side::Outside, frame)?;
        if self.treatment.lacks_chain {
            frame.skip_chain();
        }
        Ok(())
    }

    /// Admits a packet from the VPN. It loses a hop if it has come with a label, which has a TTL.
    #[inline(always)]
    pub(super) fn admit_from_vpn(
        &self,
        frame: &mut Frame,
        label_ttl: Option<u8>,
    ) -> Result<Admitted, Refusal> {
        let to = check_header(frame)?;
        self.prefetch_root(to);
        let is_routable = match to {
            IpAddr::V4(to) => !to.is_multicast() && !to.is_link_local(),
            IpAddr::V6(to) => {
                !to.is_multicast() && !to.is_unicast_link_local() && !is_link_local(&source(frame))
            }
        };
        if !is_routable {
            return Err(DropReason::NotRouted.into());
        }
        if !self.is_outside(Side::Outside, || source(frame)) {
            return Err(DropReason::SpoofedSource.into());
        }
        self.check_list(Side::Outside, frame)?;
        let address = to.into();
        if (self.is_own(&address) || self.is_service(&address))
            && let Some(answered) = self.on_packet_from_vpn(frame, &address)
        {
            return answered;
        }
        if let Some(label_ttl) = label_ttl {
            take_hop(&mut frame.bytes[IP_AT..], to.is_ipv4(), label_ttl)?;
        }
        if self.treatment.lacks_chain {
            frame.skip_chain();
        }
        Ok(Admitted::Packet)
    }

    /// Answers a ping, and refuses what the chain does not serve. No session is reached this way.
    #[cold]
    fn on_packet_from_vpn(
        &self,
        frame: &mut Frame,
        to: &Address,
    ) -> Option<Result<Admitted, Refusal>> {
        let error = match packet::parse(frame.as_slice()) {
            Ok(parsed) if parsed.transport == (Transport::Echo { request: true }) => {
                messages::answer_echo(frame, &parsed, self.interface(Side::Inside).source_mac);
                frame.skip_chain();
                return Some(Ok(Admitted::Answer));
            }
            _ if self.is_external(to) => return None,
            Ok(parsed) if matches!(parsed.transport, Transport::Tcp { .. } | Transport::Udp) => {
                Some(IcmpError::PortUnreachable)
            }
            _ => None,
        };
        Some(Err(Refusal { reason: DropReason::ToRouter, error }))
    }

    /// Applies the access list to a checked packet. A packet that no rule matches passes.
    #[inline(always)]
    fn check_list(&self, side: Side, frame: &mut Frame) -> Result<(), Refusal> {
        let Some(list) = &self.treatment.access_list else { return Ok(()) };
        let position = list.position_of_packet(side, &frame.as_slice()[IP_AT..])?;
        match position.map(|at| &list.all()[at]).filter(|rule| rule.action == Action::Deny) {
            Some(rule) => Err(Refusal {
                reason: frame.note_drop(EdgeDrop::AccessList),
                error: rule.rejects.then_some(IcmpError::Prohibited),
            }),
            None => Ok(()),
        }
    }

    /// Whether a packet goes from one site of a customer to another. With zones the chain decides.
    pub(in crate::router) fn is_between_sites(&self, side: Side, to: &Address) -> bool {
        if !self.joins_sites(side) || self.has_topology || self.is_external(to) {
            return false;
        }
        let way = self.table().and_then(|table| table.look_up(to.ip(), |_| true));
        !way.is_some_and(|it| matches!(it.via, Way::Remote { .. } | Way::Table(_)))
            && self.leads_back(self.layout.routes.place_of(to), side, to)
    }

    /// Whether packets from this side may leave on it again.
    #[inline]
    pub(in crate::router) fn joins_sites(&self, side: Side) -> bool {
        self.treatment.is_customer && side == Side::Inside
    }

    /// Replaces a refused packet with the error for its sender, if that gets one.
    #[cold]
    pub(super) fn refuse(&mut self, now: Time, frame: &mut Frame, refusal: Refusal) -> Arrival {
        match refusal.error {
            Some(error) => self.reject(now, frame, error, refusal.reason),
            None => Arrival::Dropped(refusal.reason),
        }
    }

    /// Returns the attachment that lends its address to an error. The VPN itself has none.
    pub(in crate::router) fn attachment_for_errors(&self, frame: &Frame) -> AttachmentId {
        let to = destination(frame);
        let has_address = |it: &&Interface| match to.ipv4() {
            Some(_) => it.side.is_some() && it.v4.is_some(),
            None => it.side.is_some() && !is_link_local(&it.v6),
        };
        let towards = self.best(Scope::Side(Side::Inside), &to);
        let towards = towards.map(|choice| self.interface(choice.hop.attachment));
        let found = towards.into_iter().chain(&self.interfaces).find(has_address);
        found.map_or(Side::Inside.into(), |it| it.id)
    }
}

/// Gives a packet the lower of its own and its label's TTL, less one.
#[inline(always)]
fn take_hop(packet: &mut [u8], is_v4: bool, label_ttl: u8) -> Result<(), Refusal> {
    let at = if is_v4 { ipv4::field::TTL } else { ipv6::field::HOP_LIMIT };
    let own_ttl = packet[at];
    if own_ttl.min(label_ttl) <= 1 {
        return Err(Refusal {
            reason: DropReason::TtlExpired,
            error: Some(IcmpError::TimeExceeded),
        });
    }
    if is_v4 && own_ttl <= label_ttl {
        Ipv4Packet::new_unchecked(packet).take_hop();
        return Ok(());
    }
    packet[at] = own_ttl.min(label_ttl) - 1;
    if is_v4 {
        Ipv4Packet::new_unchecked(packet).fill_checksum();
    }
    Ok(())
}
