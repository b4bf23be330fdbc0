//! Logs what the routers have found: unknown VLANs and zones, conflicts of addresses, uplinks, BFD.

use crate::nf::topology::{Topology, Uplink};
use crate::router::election::{Duty, Electorate};
use crate::router::layout::{Attachment, BfdStanding, Conflict, Layout, UNTAGGED, UnknownVlan};
use crate::router::neighbours::Station;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_store::Time;
use std::collections::{BTreeMap, BTreeSet};

/// Unknown VLANs that the log names. A trunk may carry thousands for other devices.
const UNKNOWN_VLANS_MAX: usize = 16;
/// Shortest time between two lines about conflicts.
const CONFLICT_PAUSE_MS: u64 = 60_000;

/// What the log has said so far.
#[derive(Debug, Default)]
pub(crate) struct FaultLog {
    unknown_vlans: BTreeSet<UnknownVlan>,
    misfits: BTreeSet<String>,
    uplinks_down: BTreeSet<String>,
    /// The last settled duty on the first attachment of each interface.
    duties: BTreeMap<String, Duty>,
    no_conflict_before: Time,
    /// The standing of each BFD session, and the number of its failures.
    bfd: BTreeMap<Station, (BfdStanding, u64)>,
}

impl FaultLog {
    /// Logs what is new. Call this about once a second.
    pub(crate) fn follow(&mut self, now: Time, layout: &Layout, topology: &Topology) {
        while let Some(unknown) = layout.board.unknown_vlans.pop() {
            if self.unknown_vlans.len() < UNKNOWN_VLANS_MAX && self.unknown_vlans.insert(unknown) {
                log_vlan(layout, unknown);
            }
        }
        while let Some(Conflict { address, by }) = layout.board.conflicts.pop() {
            if now >= self.no_conflict_before {
                self.no_conflict_before = now.plus_ms(CONFLICT_PAUSE_MS);
                tracing::error!(
                    address = %address.ip(),
                    station = %by,
                    "another station has an address of this node: give each node its own \
                     `node-addresses`"
                );
            }
        }
        self.follow_zones(layout, topology);
        self.follow_bfd(layout);
        self.follow_duties(layout);
    }

    fn follow_duties(&mut self, layout: &Layout) {
        let board = &layout.board.election;
        let leads =
            layout.link_numbers().filter_map(|it| layout.attachment(layout.link(it)?.lead?));
        for lead in leads.filter(|_| board.electorate() == Electorate::Several) {
            let attachment = &lead.name;
            let duty = board.duty(lead.wire());
            if duty != Duty::Candidate && self.duties.insert(attachment.clone(), duty) != Some(duty)
            {
                tracing::info!(%attachment, "this node is {} for the shared address", duty.name());
            }
        }
    }

    fn follow_zones(&mut self, layout: &Layout, topology: &Topology) {
        let before = core::mem::replace(&mut self.misfits, misfits(layout, topology));
        self.misfits.difference(&before).for_each(|misfit| tracing::warn!("{misfit}"));
        let down = topology.uplinks.iter().filter(|it| it.is_down());
        let down = down.map(|it| it.attachment.clone()).collect();
        let before = core::mem::replace(&mut self.uplinks_down, down);
        for uplink in self.uplinks_down.difference(&before) {
            tracing::warn!(
                %uplink,
                "an uplink has no working default route or probe: new flows avoid it"
            );
        }
        for uplink in before.difference(&self.uplinks_down) {
            tracing::info!(%uplink, "an uplink is no longer down");
        }
    }

    fn follow_bfd(&mut self, layout: &Layout) {
        let before = core::mem::take(&mut self.bfd);
        for gateway in layout.gateways.iter().filter(|gateway| gateway.has_bfd) {
            let standing = gateway.status.bfd();
            let failures = gateway.status.bfd_failures();
            self.bfd.insert(gateway.station, (standing, failures));
            let (was, had_failed) =
                *before.get(&gateway.station).unwrap_or(&(BfdStanding::Down, 0));
            let attachment = layout.name_of(gateway.station.attachment);
            let peer = gateway.station.address.ip();
            if failures > had_failed {
                tracing::warn!(
                    %attachment,
                    %peer,
                    "a BFD session has failed, so packets take other routes: check the peer and \
                     the link, and raise `router.bfd.interval-ms` if both are only busy"
                );
            }
            if standing != BfdStanding::Down && (standing != was || failures > had_failed) {
                tracing::info!(%attachment, %peer, "a BFD session is {}", standing.name());
            }
        }
    }
}

/// Describes where the attachments contradict the zones and uplinks of the chain.
pub(crate) fn misfits(layout: &Layout, topology: &Topology) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for Attachment { id, name, zone, config, .. } in layout.attachments() {
        if topology.side_of(zone).is_none() {
            all.insert(format!(
                "the attachment {name} carries nothing, because the chain lacks its zone {zone}: \
                 add a [[chain.zone]] with `nearstate config`, or correct `zone`"
            ));
            continue;
        }
        // The hosts of a zone may be behind a gateway in any network.
        let has_gateway = layout.gateways.iter().any(|it| it.station.attachment == *id);
        let Some(zones) = topology.zones.as_ref().filter(|_| !has_gateway) else { continue };
        for own in config.addresses.iter().filter(|it| !is_link_local(it.address)) {
            let found = &zones.get(zones.of(&own.address.into())).name;
            all.extend((found != zone).then(|| {
                format!(
                    "the attachment {name} has the zone {zone}, but its network {} is in the zone \
                     {found}, so its packets are dropped as `spoofed-source`",
                    own.network
                )
            }));
        }
    }
    for Uplink { attachment, .. } in topology.uplinks.iter() {
        let side = layout.named(attachment).and_then(|it| topology.side_of(&it.zone));
        all.extend((side != Some(Side::Outside)).then(|| {
            format!(
                "the chain has the uplink {attachment}, but this node no such attachment outside"
            )
        }));
    }
    all
}

const fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn log_vlan(layout: &Layout, UnknownVlan { link, vlan }: UnknownVlan) {
    let beside = layout.attachments().find(|it| it.link == link).map_or("", |it| &it.name);
    let vlan = if vlan == UNTAGGED { "none".to_owned() } else { vlan.to_string() };
    tracing::info!(
        %vlan,
        interface_of = %beside,
        "frames arrive in a VLAN that no attachment has, and are dropped as `other-vlan`"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::Chain;
    use crate::config::node::NodeConfig;
    use crate::service::routing::layout_of;

    #[test]
    fn each_contradiction_of_attachments_and_chain_is_named() {
        let example = include_str!("../../../../examples/dmz.toml");
        let uplink = "[[chain.uplink]]\nattachment = 'isp'\naddresses = ['198.51.100.0/28']\n";
        for (text, expected) in [
            (example.to_owned(), None),
            (example.replace("zone = \"dmz\"", "zone = \"DMZ\""), Some("lacks its zone DMZ")),
            (example.replace("zone = \"dmz\"", "zone = \"inside\""), Some("is in the zone dmz")),
            (example.to_owned() + uplink, Some("the uplink isp")),
        ] {
            let config = NodeConfig::parse(&text).unwrap();
            let layout = layout_of(&config, config.router.as_ref().unwrap());
            let found = misfits(&layout, Chain::new(&config.chain, 16).unwrap().topology());
            assert_eq!(found.len(), expected.iter().len(), "{found:?}");
            assert!(found.iter().zip(expected).all(|(found, it)| found.contains(it)), "{found:?}");
        }
    }
}
