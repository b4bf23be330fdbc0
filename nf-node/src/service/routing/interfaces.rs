//! Opens and closes the interfaces beyond the port's two while packets flow.
//!
//! A packet thread takes its links and its new layout in one step, so its port and its router
//! always agree on the interfaces. Opening and closing wait for the kernel, so other threads do it.

use super::RoutingError;
use crate::config::node::PortConfig;
use crate::frame::LinkNumber;
use crate::kernel_path::Hooks;
use crate::port::interface::Interface;
use crate::port::link::{LinkKind, Wanted};
use crate::port::{Port, PortLink};
use crate::router::layout::Layout;
use std::collections::BTreeMap;
use std::sync::Weak;

/// The new links of one packet thread. `None` stands for an interface that the node gives up.
#[derive(Default)]
pub(super) struct LinkChanges(BTreeMap<LinkNumber, Option<PortLink>>);

impl LinkChanges {
    /// Changes a port, and returns the links that it no longer uses.
    pub(super) fn apply(self, port: &mut dyn Port) -> Vec<PortLink> {
        self.0.into_iter().filter_map(|(number, link)| port.replace_link(number, link)).collect()
    }
}

/// How a node opens further interfaces.
#[derive(Clone, Debug)]
pub(crate) struct Opener {
    /// `None` if the port opens interfaces only at the start.
    kind: Option<LinkKind<'static>>,
    pipes: usize,
    hooks: Weak<Hooks>,
}

impl Opener {
    pub(crate) fn new(config: &PortConfig, ports: &[Box<dyn Port>], hooks: Weak<Hooks>) -> Self {
        let kind = match config {
            // Only packet sockets can send the long frames that the other interfaces deliver.
            PortConfig::Auto { .. } if ports[0].carries_tails() => Some(LinkKind::Packet),
            PortConfig::Auto { .. } => Some(LinkKind::Best),
            PortConfig::AfXdp { .. } => Some(LinkKind::Xdp),
            PortConfig::AfPacket { .. } => Some(LinkKind::Packet),
            PortConfig::Tap { .. } => Some(LinkKind::Tap),
            PortConfig::Dpdk { .. } | PortConfig::Shm { .. } | PortConfig::Pcap { .. } => None,
        };
        Self { kind, pipes: ports.len(), hooks }
    }

    /// Whether the node can have the interfaces of a layout without a restart.
    pub(super) fn can_change(&self, before: &Layout, layout: &Layout) -> bool {
        let is_same =
            || layout.links_beyond(before).chain(before.links_beyond(layout)).count() == 0;
        layout.can_follow(before) && (self.kind.is_some() || is_same())
    }

    /// Whether an interface is there to be opened. The node creates TAP interfaces itself.
    pub(super) fn can_find(&self, name: &str) -> bool {
        self.kind == Some(LinkKind::Tap) || Interface::is_passable(name).is_some()
    }

    /// Opens the `wanted` interfaces of a layout. Returns the changes of each packet thread.
    pub(super) fn open(
        &self,
        layout: &Layout,
        wanted: &[LinkNumber],
        unwanted: &[LinkNumber],
    ) -> Result<Vec<LinkChanges>, RoutingError> {
        let removals = || LinkChanges(unwanted.iter().map(|number| (*number, None)).collect());
        let mut changes: Vec<LinkChanges> = (0..self.pipes).map(|_| removals()).collect();
        for number in wanted {
            let opened = self.open_one(layout, *number).inspect_err(|_| self.release(wanted))?;
            for (changes, link) in changes.iter_mut().zip(opened) {
                changes.0.insert(*number, Some(link));
            }
        }
        Ok(changes)
    }

    fn open_one(&self, layout: &Layout, number: LinkNumber) -> Result<Vec<PortLink>, RoutingError> {
        let name = layout.link(number).and_then(|link| link.name.as_deref());
        let Some((name, kind)) = name.zip(self.kind) else { return Ok(Vec::new()) };
        let wanted = Wanted { name, number, mtu: None, has_kernel_path: false };
        let links = PortLink::open_for(kind, wanted, self.pipes)?;
        if links.len() < self.pipes {
            return Err(RoutingError::FewQueues { name: name.to_owned(), pipes: self.pipes });
        }
        if let Some((hooks, intake)) = self.hooks.upgrade().zip(links[0].intake()) {
            let refused = |off| RoutingError::KernelPath { name: name.to_owned(), off };
            hooks.attach(layout, number, intake).map_err(refused)?;
        }
        Ok(links)
    }

    /// Takes the kernel path from interfaces.
    pub(super) fn release(&self, numbers: &[LinkNumber]) {
        if let Some(hooks) = self.hooks.upgrade() {
            numbers.iter().for_each(|number| hooks.detach(*number));
        }
    }
}
