//! The metrics of attachments, BFD and BGP. A node exports only those of the parts that it uses.

use super::answers;
use crate::pipe::Stages as _;
use crate::router::election::Duty;
use crate::router::layout::BfdStanding;
use crate::service::messages::routing_state::BgpState;
use crate::service::scrape::{Scrape, families};
use crate::service::state::node_state::NodeState;
use core::fmt::Display;
use core::sync::atomic::Ordering::Relaxed;
use nearstate_routing::PEER_COUNTS;

families! {
    /// Whether the attachment carries packets: its link is up, and the chain has its zone.
    AttachmentUp: Gauge "nearstate_attachment_up" ["attachment", "zone"],
    /// Whether the node sends from the shared Ethernet address there. On a switch only one does.
    AttachmentActive: Gauge "nearstate_attachment_active" ["attachment"],
    /// Times that the node has taken the shared Ethernet address of an interface over from another.
    Takeovers: Counter "nearstate_address_takeovers_total" [],
    /// Times that a table has reached the limit of watched next hops. Further ones count as alive.
    FullNextHopLists: Counter "nearstate_next_hop_limit_reached_total" [],
    /// Whether the uplink's default route and probes work. If not, new mappings of NATs avoid it.
    UplinkUp: Gauge "nearstate_uplink_up" ["attachment"],
    /// Messages in which another station has claimed one of the `node-addresses`.
    AddressConflicts: Counter "nearstate_address_conflicts_total" [],
    /// Whether the BFD session with a gateway or a peer is up.
    BfdUp: Gauge "nearstate_bfd_up" ["attachment", "peer"],
    /// Times that the BFD session has gone from up to down.
    BfdFailures: Counter "nearstate_bfd_failures_total" ["attachment", "peer"],
    /// BFD packets that the node has discarded as invalid.
    BfdInvalidPackets: Counter "nearstate_bfd_invalid_packets_total" [],
    /// Whether the node can forward, and so offers its routes to its BGP peers.
    BgpAnnouncing: Gauge "nearstate_bgp_announcing" [],
    /// Routes that the node has learned by BGP.
    BgpRoutes: Gauge "nearstate_bgp_learned_routes" [],
    /// TCP segments that found no room in the queue of the BGP speaker.
    BgpSegmentsLost: Counter "nearstate_bgp_segments_lost_total" [],
    /// Whether the BGP session is established.
    BgpSessionUp: Gauge "nearstate_bgp_session_up" ["attachment", "peer"],
    /// Routes that the node has accepted from the peer.
    BgpAccepted: Gauge "nearstate_bgp_accepted_routes" ["attachment", "peer"],
    /// Prefixes that the node announces to the peer.
    BgpAnnounced: Gauge "nearstate_bgp_announced_prefixes" ["attachment", "peer"],
    /// Whether the node holds prefixes back from the peer, because it cannot serve them.
    BgpWithheld: Gauge "nearstate_bgp_withholding" ["attachment", "peer"],
    /// Sessions, updates and faults of a BGP peer, such as sessions-established or wrong-key.
    BgpEvents: Counter "nearstate_bgp_peer_events_total" ["attachment", "peer", "event"],
}

pub(super) fn add_to(scrape: &mut Scrape, state: &NodeState) {
    let Some(routing) = state.routing() else { return };
    let layout = routing.layout();
    let topology = state.served().default.chain.topology();
    for it in layout.attachments() {
        let is_up = !layout.board.link(it.link).is_down && topology.side_of(&it.zone).is_some();
        scrape.add(Family::AttachmentUp, &[&it.name, &it.zone], is_up.into());
        let is_active = is_up && layout.board.election.duty(it.wire()) == Duty::Active;
        scrape.add(Family::AttachmentActive, &[&it.name], is_active.into());
    }
    scrape.add(Family::Takeovers, &[], layout.board.election.takeovers());
    scrape.add(Family::FullNextHopLists, &[], layout.board.full_next_hop_lists.load(Relaxed));
    for uplink in topology.uplinks.iter() {
        scrape.add(Family::UplinkUp, &[&uplink.attachment], (!uplink.is_down()).into());
    }
    if layout.attachments().any(|it| !it.config.node_addresses.is_empty()) {
        scrape.add(Family::AddressConflicts, &[], layout.board.conflict_count());
    }
    for gateway in layout.gateways.iter().filter(|it| it.has_bfd) {
        let name = layout.name_of(gateway.station.attachment);
        let address = gateway.station.address.ip();
        let is_up = gateway.status.bfd() == BfdStanding::Up;
        scrape.add(Family::BfdUp, &[&name, &address], is_up.into());
        scrape.add(Family::BfdFailures, &[&name, &address], gateway.status.bfd_failures());
    }
    if layout.gateways.iter().any(|it| it.has_bfd) {
        scrape.add(Family::BfdInvalidPackets, &[], layout.board.invalid_bfd_packets());
    }
    if let Some(bgp) = answers::bgp(routing) {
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
        scrape.add(Family::BgpWithheld, &labels, (!peer.withheld.is_empty()).into());
        for event in PEER_COUNTS {
            let count = peer.counts.get(*event).copied().unwrap_or(0);
            scrape.add(Family::BgpEvents, &[&peer.attachment, &peer.address, event], count);
        }
    }
}
