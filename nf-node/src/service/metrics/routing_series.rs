//! The metrics of attachments, BFD and BGP. A node exports only those of the parts that it uses.

use super::families::Family;
use super::scrape::Scrape;
use crate::pipe::Stages as _;
use crate::router::layout::BfdStanding;
use crate::service::answers::routing_answers;
use crate::service::messages::routing_state::BgpState;
use crate::service::state::node_state::NodeState;
use core::fmt::Display;
use nearstate_routing::PEER_COUNTS;

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let Some(routing) = state.routing() else { return };
    let (layout, topology) = (routing.layout(), state.chain.get().topology());
    for it in layout.attachments() {
        let is_up = !layout.board.link(it.link).is_down && topology.side_of(&it.zone).is_some();
        scrape.add(Family::AttachmentUp, &[&it.name, &it.zone], is_up.into());
    }
    for uplink in topology.uplinks.iter() {
        scrape.add(Family::UplinkUp, &[&uplink.attachment], (!uplink.is_down()).into());
    }
    if layout.attachments().any(|it| !it.config.node_addresses.is_empty()) {
        scrape.add(Family::AddressConflicts, &[], layout.board.conflict_count());
    }
    for gateway in layout.gateways.iter().filter(|it| it.has_bfd) {
        let (name, address) =
            (layout.name_of(gateway.station.attachment), gateway.station.address.ip());
        let is_up = gateway.status.bfd() == BfdStanding::Up;
        scrape.add(Family::BfdUp, &[&name, &address], is_up.into());
        scrape.add(Family::BfdFailures, &[&name, &address], gateway.status.bfd_failures());
    }
    if layout.gateways.iter().any(|it| it.has_bfd) {
        scrape.add(Family::BfdInvalidPackets, &[], layout.board.invalid_bfd_packets());
    }
    if let Some(bgp) = routing_answers::bgp(routing) {
        scrape.add(Family::BgpSegmentsLost, &[], routing.bgp().map_or(0, |it| it.segments_lost));
        add_bgp(scrape, &bgp);
    }
}

fn add_bgp(scrape: &mut Scrape, bgp: &BgpState) {
    scrape.add(Family::BgpAnnouncing, &[], bgp.obstacle.is_none().into());
    scrape.add(Family::BgpRoutes, &[], bgp.routes);
    for peer in &bgp.peers {
        let labels: [&dyn Display; 2] = [&peer.attachment, &peer.address];
        scrape.add(Family::BgpSessionUp, &labels, peer.is_established().into());
        scrape.add(Family::BgpAccepted, &labels, peer.accepted);
        scrape.add(Family::BgpAnnounced, &labels, peer.announced);
        for event in PEER_COUNTS {
            let count = peer.counts.get(*event).copied().unwrap_or(0);
            scrape.add(Family::BgpEvents, &[&peer.attachment, &peer.address, event], count);
        }
    }
}
