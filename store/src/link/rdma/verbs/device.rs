//! Finds the card of this host, and registers tables with it.

use super::failure::cause;
use super::memory::{Registration, register};
use crate::host::lock::lock;
use crate::host::region::Region;
use crate::link::rdma::{CardError, ROUND_MAX};
use core::error::Error;
use core::net::{IpAddr, Ipv6Addr};
use sideway::ibverbs::AccessFlags;
use sideway::ibverbs::completion::BasicCompletionQueue;
use sideway::ibverbs::device::{self, DeviceInfo as _, DeviceList};
use sideway::ibverbs::device_context::{DeviceContext, LinkLayer, Mtu, PortState};
use sideway::ibverbs::protection_domain::ProtectionDomain;
use sideway::ibverbs::queue_pair::BasicQueuePair;
use std::sync::{Arc, Mutex};

/// The port of the card. Cards with several ports show each as a card of its own, or have the
/// network on the first.
const PORT: u8 = 1;
/// Type of an address for RoCE version 2, which is routed over UDP.
const ROCE_V2: u32 = 1;
/// Most reads in flight in one connection.
const READS_MAX: i32 = 128;

/// Which card a node uses.
#[derive(Clone, Debug, Default)]
pub struct CardChoice {
    /// The card's name, for example `mlx5_0`. Without one, the first card with a network is used.
    pub name: Option<String>,
    /// The node's address. An address of the card that equals it is preferred.
    pub address: Option<IpAddr>,
}

/// An open card.
pub(super) struct Device {
    pub(super) name: String,
    /// Memory that other hosts can read.
    tables: Mutex<Vec<(Registration, Arc<Region>)>>,
    pub(super) domain: Arc<ProtectionDomain>,
    context: Arc<DeviceContext>,
    pub(super) address: Address,
    pub(super) reads: u8,
}

/// The queues of one end of a connection.
pub(super) struct Queues {
    pub(super) pair: BasicQueuePair,
    pub(super) completions: Arc<BasicCompletionQueue>,
}

/// Where other cards reach this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) port: u8,
    pub(super) gid_index: u8,
    pub(super) gid: Ipv6Addr,
    pub(super) lid: u16,
    pub(super) mtu: Mtu,
}

impl core::fmt::Debug for Device {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Device")
            .field("name", &self.name)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

impl Device {
    /// Opens the chosen card.
    pub(super) fn open(choice: &CardChoice) -> Result<Self, CardError> {
        let list = DeviceList::new().map_err(|error| {
            let cause = cause(&error);
            CardError(format!(
                "this host has no RDMA cards, or the package rdma-core is missing: {cause}"
            ))
        })?;
        let mut failure = match &choice.name {
            Some(name) => CardError(format!("there is no RDMA card named {name}")),
            None => CardError("this host has no RDMA card".to_owned()),
        };
        let mut first = None;
        for device in list.iter() {
            if choice.name.as_ref().is_some_and(|name| *name != device.name()) {
                continue;
            }
            match Self::open_one(&device, choice) {
                Ok(device) if Some(device.name().1) == choice.address => return Ok(device),
                Ok(device) => first = first.or(Some(device)),
                Err(error) => failure = error,
            }
        }
        first.ok_or(failure)
    }

    fn open_one(device: &device::Device<'_>, choice: &CardChoice) -> Result<Self, CardError> {
        let name = device.name();
        let failed = |what: &str, cause: String| {
            CardError(format!("the RDMA card {name} cannot be used: {what}: {cause}"))
        };
        let context = device.open().map_err(|error| failed("open", cause(&error)))?;
        let limits = context.query_device().map_err(|error| failed("query", cause(&error)))?;
        let address = address(&context, choice).map_err(|cause| failed("port 1", cause))?;
        let domain =
            context.alloc_pd().map_err(|error| failed("protection domain", cause(&error)))?;
        let reads = limits.max_qp_rd_atom().min(limits.max_qp_init_rd_atom()).clamp(1, READS_MAX);
        let reads = reads as u8;
        let tables = Mutex::default();
        let device = Self { name: name.clone(), tables, domain, context, address, reads };
        // A card without reliable connections, such as Amazon's EFA, must not lock the tables.
        device.new_queues().map_err(|error| failed("reliable connection", cause(&*error)))?;
        Ok(device)
    }

    /// Creates the queues of a reliable connection, with room for one round of reads.
    pub(super) fn new_queues(&self) -> Result<Queues, Box<dyn Error>> {
        let completions =
            self.context.create_cq_builder().setup_cqe(ROUND_MAX as u32 + 1).build()?;
        let pair = self
            .domain
            .create_qp_builder()
            .setup_send_cq(completions.clone())
            .setup_recv_cq(completions.clone())
            .setup_max_send_wr(ROUND_MAX as u32)
            .setup_max_recv_wr(1)
            .build()?;
        Ok(Queues { pair, completions })
    }

    pub(super) fn name(&self) -> (String, IpAddr) {
        (self.name.clone(), self.address.gid.to_canonical())
    }

    /// Whether the choice allows this card, and the card has a network and an unchanged address.
    ///
    /// The index is compared too: an address that was removed may return at another one.
    pub(super) fn fits(&self, choice: &CardChoice) -> bool {
        choice.name.as_ref().is_none_or(|name| *name == self.name)
            && address(&self.context, choice).is_ok_and(|now| now == self.address)
    }

    /// Registers a region for reads by other hosts, and for nothing else.
    pub(super) fn register(&self, region: &Arc<Region>) -> Result<u32, CardError> {
        let mut tables = lock(&self.tables);
        if let Some((registration, _)) = tables.iter().find(|(_, other)| Arc::ptr_eq(other, region))
        {
            return Ok(registration.rkey());
        }
        let registration = register(&self.domain, region.words(), AccessFlags::RemoteRead)?;
        let key = registration.rkey();
        tables.push((registration, region.clone()));
        Ok(key)
    }

    /// Ends the registration of a region.
    pub(super) fn revoke(&self, region: &Arc<Region>) {
        lock(&self.tables).retain(|(_, other)| !Arc::ptr_eq(other, region));
    }

    /// Ends the registrations of all regions.
    pub(super) fn revoke_all(&self) {
        lock(&self.tables).clear();
    }
}

/// Returns the names of this host's cards.
pub(super) fn card_names() -> Vec<String> {
    let names = |list: DeviceList| list.iter().map(|device| device.name()).collect();
    DeviceList::new().map(names).unwrap_or_default()
}

/// Chooses the address of a card: the node's own, else one of IPv4, else any.
fn address(context: &DeviceContext, choice: &CardChoice) -> Result<Address, String> {
    let port = context.query_port(PORT).map_err(|error| cause(&error))?;
    if port.port_state() != PortState::Active {
        return Err("it has no network".to_owned());
    }
    let is_ethernet = port.link_layer() == LinkLayer::Ethernet;
    let mut best: Option<(u8, u8, Ipv6Addr)> = None;
    for index in 0..port.gid_tbl_len().clamp(0, 255) as u32 {
        let Ok(gid) = context.query_gid(PORT, index) else { continue };
        if gid.is_zero() || is_ethernet && !is_routed(context, index) {
            continue;
        }
        let gid = Ipv6Addr::from(gid);
        let rank = match gid.to_canonical() {
            own if Some(own) == choice.address => 3,
            IpAddr::V4(_) => 2,
            IpAddr::V6(ip) => u8::from(!ip.is_unicast_link_local()),
        };
        if best.is_none_or(|(other, ..)| rank > other) {
            best = Some((rank, index as u8, gid));
        }
        // No later address can be better, and each index costs a system call at each check.
        if choice.address.map_or(gid.to_canonical().is_ipv4(), |own| own == gid.to_canonical()) {
            break;
        }
    }
    let (_, gid_index, gid) = best.ok_or("it has no address: give its interface an IP address")?;
    Ok(Address { port: PORT, gid_index, gid, lid: port.lid(), mtu: port.active_mtu() })
}

/// Whether an address of an Ethernet card is for RoCE version 2.
fn is_routed(context: &DeviceContext, index: u32) -> bool {
    // Kernels that do not tell the type have only this one.
    context.query_gid_type(PORT, index).is_ok_and(|kind| kind == ROCE_V2)
}
