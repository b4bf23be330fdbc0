//! Opens an interface with the wanted kind of link, and deals its queues out to packet threads.

use crate::frame::LinkNumber;
use crate::port::intake::Intake;
use crate::port::interface::{Interface, InterfaceError, MTU_MAX};
use crate::port::link::{Link, LinkError, LinkKind, Wanted};
use crate::port::link_watch::{self, DropCounters, LinkState, SharedState, Watched};
use crate::port::packet_link::PacketLink;
use crate::port::tap_link::TapLink;
use crate::port::xdp_link::XdpLink;
use std::sync::Arc;

/// Drivers of interfaces that lead to senders on this host. With an XDP program the kernel cuts
/// each long frame, and copies each segment once more.
const VIRTUAL_DRIVERS: [&str; 3] = ["veth", "netkit", "tun"];
/// The driver of virtual machines. An XDP program turns off its long frames, which the kernel path
/// forwards in one piece.
const VIRTIO_DRIVER: &str = "virtio_net";

/// An interface before its links are dealt out to packet threads.
pub(super) enum OpenInterface {
    /// Packet sockets, which are opened last.
    Packet(Interface),
    /// XDP sockets of all queues.
    Xdp(XdpLink),
    /// Queues of a TAP interface, which the kernel uses while they are open.
    Tap(Interface, Vec<TapLink>),
    /// A DPDK device, which gets its queues last.
    #[cfg(feature = "dpdk")]
    Dpdk(super::dpdk_link::DpdkDevice),
}

/// The links of an interface, one for each packet thread.
pub(super) struct Dealt {
    pub(super) links: Vec<Box<dyn Link>>,
    pub(super) watched: Watched,
}

impl Dealt {
    pub(super) fn new(links: impl IntoIterator<Item: Link + 'static>, watched: Watched) -> Self {
        Self { links: links.into_iter().map(|link| Box::new(link) as _).collect(), watched }
    }
}

/// An open interface, as one packet thread uses it.
#[non_exhaustive]
pub struct PortLink {
    pub(super) link: Box<dyn Link>,
    pub(super) name: String,
    pub(super) number: LinkNumber,
    /// What the watch knows about the interface.
    pub(super) watched: Arc<SharedState>,
    /// The state that the link has adapted to.
    pub(super) state: LinkState,
    /// Whether the port has noticed that the interface was removed.
    pub(super) is_gone: bool,
}

impl PortLink {
    /// Opens an interface for packet threads. Returns fewer links if it has fewer queues.
    #[doc(hidden)]
    pub fn open_for(
        kind: LinkKind<'_>,
        wanted: Wanted<'_>,
        pipes: usize,
    ) -> Result<Vec<Self>, LinkError> {
        let opened = OpenInterface::open(kind, wanted, pipes).map_err(|it| wanted.error(it))?;
        let count = opened.links_max().min(pipes);
        opened.into_links(wanted, count)
    }

    /// Returns what selects the frames of the interface's packet sockets, if it has some.
    #[doc(hidden)]
    pub fn intake(&self) -> Option<Arc<Intake>> {
        self.link.intake()
    }

    /// Adapts the link to changes of its interface. Returns whether the interface has come back.
    pub(super) fn follow(&mut self) -> bool {
        let before = core::mem::replace(&mut self.state, self.watched.read());
        if self.state != before {
            self.link.follow(self.state);
        }
        self.state.returns != before.returns
    }
}

impl OpenInterface {
    /// Opens an interface for at most `pipes` packet threads.
    pub(super) fn open(
        kind: LinkKind<'_>,
        wanted: Wanted<'_>,
        pipes: usize,
    ) -> Result<Self, InterfaceError> {
        let name = wanted.name;
        Ok(match kind {
            LinkKind::Packet => Self::Packet(Interface::find(name)?),
            LinkKind::Xdp => Self::Xdp(XdpLink::open(Interface::find(name)?)?.or_warn()),
            LinkKind::Best => Self::open_best(Interface::find(name)?, wanted.has_kernel_path),
            LinkKind::Tap => {
                let (interface, links) = TapLink::make(name, pipes)?;
                Self::Tap(interface, links)
            }
            #[cfg(feature = "dpdk")]
            LinkKind::Dpdk(eal) => Self::Dpdk(super::dpdk_link::DpdkDevice::find(eal, wanted)?),
            #[cfg(not(feature = "dpdk"))]
            LinkKind::Dpdk(_) => return Err(InterfaceError::NoDpdk),
        })
    }

    fn open_best(interface: Interface, has_kernel_path: bool) -> Self {
        let name = interface.name.clone();
        let driver = interface.driver().unwrap_or_default();
        let xdp = if VIRTUAL_DRIVERS.contains(&driver.as_str()) {
            Err("they take long frames of senders on this host in one piece".to_owned())
        } else if has_kernel_path && driver == VIRTIO_DRIVER {
            Err("the kernel path forwards long frames in one piece".to_owned())
        } else if interface.is_stacked().unwrap_or(false) {
            Err("the interface gets its frames from other interfaces".to_owned())
        } else {
            match XdpLink::open(interface.clone()) {
                Ok(link) if link.is_in_driver() => Ok(link),
                Ok(_) => Err("the driver cannot run XDP programs".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        };
        match xdp {
            Ok(link) => {
                let reason = "the driver runs XDP programs";
                tracing::info!(interface = name, driver, reason, "XDP sockets are fastest");
                Self::Xdp(link)
            }
            Err(reason) => {
                tracing::info!(
                    interface = name,
                    driver,
                    reason,
                    "packet sockets replace XDP sockets"
                );
                Self::Packet(interface)
            }
        }
    }

    /// Returns the largest number of threads that can share the interface.
    pub(super) fn links_max(&self) -> usize {
        match self {
            Self::Packet(_) => usize::MAX,
            Self::Xdp(link) => link.links_max(),
            Self::Tap(_, links) => links.len(),
            #[cfg(feature = "dpdk")]
            Self::Dpdk(device) => device.queues_max(),
        }
    }

    /// Returns this number of links, and starts the watch of the interface.
    pub(super) fn into_links(
        self,
        wanted: Wanted<'_>,
        count: usize,
    ) -> Result<Vec<PortLink>, LinkError> {
        let Dealt { links, watched } = self.deal(count).map_err(|source| wanted.error(source))?;
        let watched = link_watch::start(watched).map_err(LinkError::Watch)?;
        let Wanted { name, number, .. } = wanted;
        let complete = |mut link: Box<dyn Link>| {
            let (name, watched, state) = (name.to_owned(), watched.clone(), watched.read());
            link.follow(state);
            PortLink { link, name, number, watched, state, is_gone: false }
        };
        Ok(links.into_iter().map(complete).collect())
    }

    fn deal(self, links: usize) -> Result<Dealt, InterfaceError> {
        Ok(match self {
            Self::Packet(interface) => {
                // A stacked interface also counts the frames of other protocols that its members
                // drop, such as LLDP.
                let is_stacked = interface.is_stacked()?;
                let drops = if is_stacked { DropCounters::Missed } else { DropCounters::Received };
                let watched = Watched::of_kernel(&interface, MTU_MAX, drops);
                Dealt::new(PacketLink::open(&interface, links)?, watched)
            }
            Self::Xdp(link) => {
                let watched = link.watched();
                Dealt::new(link.deal(links), watched)
            }
            Self::Tap(interface, all) => {
                let watched = Watched::of_kernel(&interface, MTU_MAX, DropCounters::Sent);
                Dealt::new(all.into_iter().take(links), watched)
            }
            #[cfg(feature = "dpdk")]
            Self::Dpdk(device) => device.open(links)?,
        })
    }
}
