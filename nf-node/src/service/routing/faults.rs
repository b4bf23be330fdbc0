//! Logs what the routers have found: unknown VLANs and zones, conflicts of addresses, and BFD.

use crate::nf::topology::Topology;
use crate::router::layout::{BfdStanding, Conflict, Layout, UNTAGGED, UnknownVlan};
use crate::router::neighbours::Station;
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
    /// The attachments without a zone, each with the zone that it names.
    idle: BTreeSet<(String, String)>,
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
    }

    fn follow_zones(&mut self, layout: &Layout, topology: &Topology) {
        let idle = layout.attachments().filter(|it| topology.side_of(&it.zone).is_none());
        let idle: BTreeSet<_> = idle.map(|it| (it.name.clone(), it.zone.clone())).collect();
        for (attachment, zone) in idle.difference(&self.idle) {
            tracing::warn!(
                %attachment,
                %zone,
                "an attachment carries nothing, because the chain lacks its zone: add a \
                 [[chain.zone]] with `nearstate config`, or correct `zone`"
            );
        }
        self.idle = idle;
    }

    fn follow_bfd(&mut self, layout: &Layout) {
        let before = core::mem::take(&mut self.bfd);
        for gateway in layout.gateways.iter().filter(|gateway| gateway.has_bfd) {
            let (standing, failures) = (gateway.status.bfd(), gateway.status.bfd_failures());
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

fn log_vlan(layout: &Layout, UnknownVlan { link, vlan }: UnknownVlan) {
    let beside = layout.attachments().find(|it| it.link == link).map_or("", |it| &it.name);
    let vlan = if vlan == UNTAGGED { "none".to_owned() } else { vlan.to_string() };
    tracing::info!(
        %vlan,
        interface_of = %beside,
        "frames arrive in a VLAN that no attachment has, and are dropped as `other-vlan`"
    );
}
