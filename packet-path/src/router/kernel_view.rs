//! The router's decisions for packets that leave without it, in the kernel path.

use super::layout::Layout;
use super::neighbours::{ChangedNeighbours, Lookup, Station};
use super::{MacAddress, Router};
use crate::frame::{FRAME_BYTES, FramePool, Mark, Wire};
use crate::packet::ends::Ends;
use crate::router::Vrf;
use nearstate_placement::Side;
use nearstate_store::{Address, TenantId, Time};
use std::sync::Arc;

/// How the packets of a flow pass the chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passage {
    pub(crate) tenant: TenantId,
    /// Where they arrive.
    pub(crate) wire: Wire,
    /// The side that the chain has seen them come from.
    pub(crate) side: Side,
    pub(crate) arrives: Ends<Address>,
    pub(crate) leaves: Ends<Address>,
    /// The ports with which they leave.
    pub(crate) ports: [u8; 4],
}

/// A neighbour of the node's router, or of a tenant's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) router: TenantId,
    pub(crate) station: Station,
}

impl Neighbour {
    pub(crate) const fn of_node(station: Station) -> Self {
        Self { router: Mark::CLUSTER, station }
    }
}

/// A neighbour, and the way to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) neighbour: Neighbour,
    pub(crate) mac: MacAddress,
    pub(crate) wire: Wire,
    pub(crate) mtu: usize,
    /// Whether frames leave from the node's own Ethernet address, and not from the shared one.
    pub(crate) is_from_node: bool,
}

impl Hop {
    /// Returns the next hop in a simulated node without a router. Each side has one.
    pub(crate) fn without_router(passage: Passage) -> Self {
        let side = passage.side.opposite();
        let neighbour = Neighbour::of_node(Station::new(side, Address::v4([0; 4])));
        Self {
            neighbour,
            mac: MacAddress::BROADCAST,
            wire: side.into(),
            mtu: FRAME_BYTES,
            is_from_node: false,
        }
    }
}

impl Router {
    /// Returns the neighbour that gets the packets of a flow, unless they are dropped or wait.
    pub(crate) fn hop_towards(&self, passage: Passage) -> Option<Hop> {
        if passage.tenant != Mark::CLUSTER {
            return self.hop_of_tenant(passage);
        }
        let Passage { wire, side, arrives, .. } = passage;
        (self.own.side_from(wire, arrives)? == side)
            .then(|| self.own.own_hop(side.opposite(), &passage))?
    }

    /// Returns the way that packets to a neighbour take now.
    pub(crate) fn hop_at(&self, neighbour: Neighbour) -> Option<Hop> {
        match neighbour.router {
            Mark::CLUSTER => self.own.own_hop_at(neighbour.station),
            tenant => self.vrf_of(tenant)?.own_hop_at(neighbour.station),
        }
    }

    /// Notes that packets went to a neighbour. The router requests its address again if that is
    /// old.
    pub(crate) fn note_use(&mut self, now: Time, neighbour: Neighbour, pool: &mut FramePool) {
        let mut refresh = |router: &mut Vrf| {
            if let Lookup::Stale(_) = router.neighbours.look_up(now, neighbour.station) {
                router.refresh(now, neighbour.station, pool);
            }
        };
        match neighbour.router {
            Mark::CLUSTER => refresh(&mut self.own),
            tenant => self.with_tenant(tenant, refresh).unwrap_or(()),
        }
    }
}

impl Vrf {
    /// Returns the side from which the pipe gets the packets of a wire of this router, if it does.
    pub(super) fn side_from(&self, wire: Wire, ends: Ends<Address>) -> Option<Side> {
        // The wire comes from a note, and a packet that another node has handed over has none.
        let interface = self.interface(self.layout.attachment_at(wire.link(), wire.vlan())?);
        self.side_for_pipe(interface, ends)
    }

    /// Returns the neighbour of this router that gets the packets which the chain sends to a side.
    pub(super) fn own_hop(&self, side: Side, passage: &Passage) -> Option<Hop> {
        let ends = passage.leaves;
        if self.is_external(&ends.destination) {
            return None;
        }
        self.own_hop_at(self.choose(side, passage, &ends.destination)?.hop)
    }

    fn own_hop_at(&self, station: Station) -> Option<Hop> {
        // A place of the kernel path may outlast its attachment.
        let interface = self.interfaces.get(usize::from(station.attachment.0))?;
        let mac = self.neighbours.last_mac(station).filter(|_| !interface.is_down)?;
        let neighbour = Neighbour { router: self.tenant, station };
        Some(Hop {
            neighbour,
            mac,
            wire: interface.wire(),
            is_from_node: interface.source_mac != interface.shared_mac,
            mtu: interface.mtu,
        })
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
}
