//! One end of a connection between two cards: a reliable queue pair.
//!
//! Each connection serves one direction. The card that reads accepts no requests, and the other one
//! serves reads only.

use super::device::{Device, Queues};
use super::failure::cause;
use super::message::CardMessage;
use crate::host::world::random;
use crate::link::rdma::CardError;
use core::error::Error;
use core::net::Ipv6Addr;
use sideway::ibverbs::AccessFlags;
use sideway::ibverbs::address::{AddressHandleAttribute, Gid};
use sideway::ibverbs::device_context::Mtu;
use sideway::ibverbs::queue_pair::{QueuePair as _, QueuePairAttribute, QueuePairState};
use std::sync::Arc;

/// Time after which a card repeats a request: 4.096 us times 2 to this power, 17 ms.
const TIMEOUT: u8 = 12;
/// Repetitions after which the connection has failed. Software RoCE never gives up with 7.
const RETRIES: u8 = 6;
/// Delay that a busy card asks for, as verbs encode it: 0.64 ms.
const BUSY_DELAY: u8 = 12;
/// Routers on the way to the other card, at most.
const HOPS_MAX: u8 = 64;

/// One end of a connection.
pub(super) struct Connection {
    // The queues end before the card.
    pub(super) queues: Queues,
    pub(super) device: Arc<Device>,
    first_packet: u32,
}

fn failed(what: &'static str) -> impl Fn(&dyn Error) -> CardError {
    move |error| CardError(format!("the RDMA card cannot {what}: {}", cause(error)))
}

impl Connection {
    /// Makes the end that reads.
    pub(super) fn to_read(device: &Arc<Device>) -> Result<Self, CardError> {
        Self::new(device, AccessFlags::none())
    }

    /// Makes the end that serves reads.
    pub(super) fn to_be_read(device: &Arc<Device>) -> Result<Self, CardError> {
        Self::new(device, AccessFlags::RemoteRead)
    }

    fn new(device: &Arc<Device>, served: AccessFlags) -> Result<Self, CardError> {
        let create = failed("create a connection");
        let mut queues = device.new_queues().map_err(|error| create(&*error))?;
        let mut start = QueuePairAttribute::new();
        start
            .setup_state(QueuePairState::Init)
            .setup_pkey_index(0)
            .setup_port(device.address.port)
            .setup_access_flags(served);
        queues.pair.modify(&start).map_err(|error| create(&error))?;
        // An unpredictable number, so that packets of an earlier connection do not fit.
        let first_packet = random().map_err(|error| create(&error))? as u32 & 0xff_ffff;
        Ok(Self { queues, device: device.clone(), first_packet })
    }

    /// Returns what the other card needs to know.
    pub(super) fn message(&self) -> CardMessage {
        let address = &self.device.address;
        CardMessage {
            queue_pair: self.queues.pair.qp_number(),
            first_packet: self.first_packet,
            lid: address.lid,
            mtu: address.mtu as u8,
            reads: self.device.reads,
            gid: address.gid.octets(),
        }
    }

    /// Connects this end to that of the other card.
    pub(super) fn connect(&mut self, other: &CardMessage) -> Result<(), CardError> {
        let connect = failed("connect to the other card");
        let address = self.device.address;
        let reads = self.device.reads.min(other.reads);
        let mut to = AddressHandleAttribute::new();
        to.setup_port(address.port)
            .setup_dest_lid(other.lid)
            .setup_grh_dest_gid(&Gid::from(Ipv6Addr::from(other.gid)))
            .setup_grh_src_gid_index(address.gid_index)
            .setup_grh_hop_limit(HOPS_MAX);
        let mut receive = QueuePairAttribute::new();
        receive
            .setup_state(QueuePairState::ReadyToReceive)
            .setup_path_mtu(Mtu::from(u32::from(other.mtu)).min(address.mtu))
            .setup_dest_qp_num(other.queue_pair)
            .setup_rq_psn(other.first_packet)
            .setup_max_dest_read_atomic(reads)
            .setup_min_rnr_timer(BUSY_DELAY)
            .setup_address_vector(&to);
        self.queues.pair.modify(&receive).map_err(|error| connect(&error))?;
        let mut send = QueuePairAttribute::new();
        send.setup_state(QueuePairState::ReadyToSend)
            .setup_sq_psn(self.first_packet)
            .setup_timeout(TIMEOUT)
            .setup_retry_cnt(RETRIES)
            .setup_rnr_retry(RETRIES)
            .setup_max_read_atomic(reads);
        self.queues.pair.modify(&send).map_err(|error| connect(&error))
    }
}
