//! Loads the steering program into the kernel, and updates its tables.
//!
//! The table of slot owners has two halves. A new map is written to the unused half, and then one
//! word switches to it. So no packet sees a mixture of two maps.

use super::compiler::compile;
use super::{SteerError, SteererPlan};
use aya::Ebpf;
use aya::maps::{Array, DevMap, HashMap, MapData, PerCpuArray};
use aya::programs::tc::TcAttachOptions;
use aya::programs::xdp::XdpMode;
use aya::programs::{LinkOrder, ProgramError, SchedClassifier, TcAttachType, Xdp};
use nearstate_nf_node::packet::headers::ethernet::MacAddress;
use nearstate_placement::Side;
use nearstate_placement::steering::steer::{Affinity, Steering};
use rustix::io::Errno;
use std::{fmt, io};

/// Number of entries in each half of the owner table.
const HALF: u32 = nearstate_placement::steering::steer::SLOTS_MAX;

/// Settings in the order of the steering program: seed, slots, affinity, side, tenant, four words
/// of the subscriber mask, the active half, whether the map is old, and the nodes' shared Ethernet
/// address with a flag that the address is set.
type Settings = [u32; 13];
const HALF_AT: usize = 9;
const OLD_AT: usize = 10;

/// Packet counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Packets sent to the owner of their flow.
    pub(crate) steered: u64,
    /// Packets steered while no member confirmed the map.
    pub(crate) by_old_map: u64,
    /// Packets that are not for the nodes, or whose slot has no owner.
    pub(crate) left_to_kernel: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { steered, by_old_map, left_to_kernel } = self;
        write!(f, "steered={steered} by-old-map={by_old_map} left-to-kernel={left_to_kernel}")
    }
}

/// The running steering program. Dropping it detaches the program from the interfaces.
pub(super) struct Program {
    /// Owns the program and its attachments.
    ebpf: Ebpf,
    settings: Settings,
}

impl Program {
    pub(super) fn start(plan: &SteererPlan, steering: &Steering) -> Result<Self, SteerError> {
        let mut ebpf = Ebpf::load(&compile()?)?;
        let affinity = match steering.affinity() {
            Affinity::FiveTuple => 0,
            Affinity::InsideHost => 1,
            Affinity::OutsideEndpoint => 2,
        };
        let side = u32::from(plan.side == Side::Outside);
        let tenant = u32::from(plan.config.chain.tenant);
        let [a, b, c, d] = steering.subscriber_mask();
        let [gateway, rest] = gateway(plan);
        let seed = steering.seed();
        let slots = steering.slots();
        let settings = [seed, slots, affinity, side, tenant, a, b, c, d, 0, 0, gateway, rest];
        let mut pool: HashMap<&mut MapData, u32, [u32; 2]> = table(&mut ebpf, "pool")?;
        for spec in steering.pools() {
            let addresses = spec.addresses();
            for (place, address) in (0..).zip(addresses).filter(|(_, one)| spec.holds(**one)) {
                let address = u32::from_le_bytes(address.octets());
                pool.insert(address, [place, addresses.len() as u32], 0)?;
            }
        }
        for (place, interface) in (1..).zip(plan.to.values()) {
            let index = read(interface, "ifindex")?.parse().unwrap_or_default();
            let mut hosts: Array<&mut MapData, [u32; 3]> = table(&mut ebpf, "hosts")?;
            let [a, b, c, d, e, f] = ethernet_address(&read(interface, "address")?);
            let address = [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, 0, 0])];
            hosts.set(place, [index, address[0], address[1]], 0)?;
            let mut towards: HashMap<&mut MapData, u32, u32> = table(&mut ebpf, "towards")?;
            towards.insert(index, place, 0)?;
            let mut cables: DevMap<&mut MapData> = table(&mut ebpf, "cables")?;
            cables.set(place, index, None, 0)?;
        }
        let mut started = Self { ebpf, settings };
        started.publish()?;
        for interface in &plan.from {
            read(interface, "ifindex")?;
        }
        if plan.in_driver {
            started.attach_in_drivers(plan)?;
        } else if let Err(error) = started.attach_to_traffic_control(plan) {
            eprintln!(
                "the steerer uses XDP, which copies each packet and leaves long frames to the \
                 routes. Linux 6.6 and later need neither: {error}"
            );
            started.attach_xdp(plan, XdpMode::Skb)?;
        }
        Ok(started)
    }

    /// Attaches the program by a link, which the kernel removes when this process ends.
    fn attach_to_traffic_control(&mut self, plan: &SteererPlan) -> Result<(), ProgramError> {
        let program = self.ebpf.program_mut("steer_tc").expect("it is in the object");
        let program: &mut SchedClassifier = program.try_into()?;
        program.load()?;
        for interface in &plan.from {
            let options = TcAttachOptions::TcxOrder(LinkOrder::default());
            program.attach_with_options(interface, TcAttachType::Ingress, options)?;
        }
        Ok(())
    }

    fn attach_xdp(&mut self, plan: &SteererPlan, mode: XdpMode) -> Result<(), SteerError> {
        let program = self.load("steer")?;
        for interface in &plan.from {
            program.attach(interface, mode)?;
        }
        Ok(())
    }

    fn attach_in_drivers(&mut self, plan: &SteererPlan) -> Result<(), SteerError> {
        self.attach_xdp(plan, XdpMode::Driver)?;
        let program = self.load("pass")?;
        for interface in plan.to.values().filter(|to| !plan.from.contains(to)) {
            match program.attach(interface, XdpMode::Driver) {
                // An interface that already has an XDP program can receive redirected packets.
                Err(ProgramError::SyscallError(error)) if has_program(&error.io_error) => {}
                attached => {
                    attached?;
                }
            }
        }
        Ok(())
    }

    /// Loads a program of the object file into the kernel.
    fn load(&mut self, name: &str) -> Result<&mut Xdp, SteerError> {
        let program = self.ebpf.program_mut(name).expect("it is in the object");
        let program: &mut Xdp = program.try_into()?;
        program.load()?;
        Ok(program)
    }

    /// Replaces the slot owners atomically.
    pub(super) fn set_owners(&mut self, owners: &[u32]) -> Result<(), SteerError> {
        let half = 1 - self.settings[HALF_AT];
        let mut table: Array<&mut MapData, u32> = table(&mut self.ebpf, "owners")?;
        for (slot, owner) in (0..).zip(owners) {
            table.set(half * HALF + slot, owner, 0)?;
        }
        self.settings[HALF_AT] = half;
        self.publish()
    }

    /// Sets whether the map may be old.
    pub(super) fn set_old(&mut self, is_old: bool) -> Result<(), SteerError> {
        if self.settings[OLD_AT] == u32::from(is_old) {
            return Ok(());
        }
        self.settings[OLD_AT] = u32::from(is_old);
        self.publish()
    }

    fn publish(&mut self) -> Result<(), SteerError> {
        let mut current: Array<&mut MapData, Settings> = table(&mut self.ebpf, "current")?;
        Ok(current.set(0, self.settings, 0)?)
    }

    pub(super) fn counts(&mut self) -> Result<Counts, SteerError> {
        let counts: PerCpuArray<&mut MapData, u64> = table(&mut self.ebpf, "counts")?;
        let of = |place| Ok::<u64, SteerError>(counts.get(&place, 0)?.iter().sum());
        Ok(Counts { steered: of(0)?, by_old_map: of(1)?, left_to_kernel: of(2)? })
    }
}

/// The Ethernet address that all nodes share on the plan's side, with a flag that it is set; zeros
/// if the nodes are not routers.
fn gateway(plan: &SteererPlan) -> [u32; 2] {
    let config = &plan.config;
    let shared = config.router.as_ref().map(|router| router.shared_mac(&config.cluster, plan.side));
    let Some(MacAddress([a, b, c, d, e, f])) = shared else { return [0; 2] };
    [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, 1, 0])]
}

fn table<'a, T>(ebpf: &'a mut Ebpf, name: &str) -> Result<T, SteerError>
where
    T: TryFrom<&'a mut aya::maps::Map, Error = aya::maps::MapError>,
{
    Ok(T::try_from(ebpf.map_mut(name).expect("it is in the object"))?)
}

/// Whether the interface already has an XDP program.
fn has_program(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::BUSY | Errno::EXIST))
}

/// Reads an attribute of an interface from sysfs.
fn read(interface: &str, what: &str) -> Result<String, SteerError> {
    let path = format!("/sys/class/net/{interface}/{what}");
    let text = std::fs::read_to_string(path);
    let text =
        text.map_err(|source| SteerError::Interface { name: interface.to_owned(), source })?;
    Ok(text.trim().to_owned())
}

/// Parses an Ethernet address.
fn ethernet_address(text: &str) -> [u8; 6] {
    let mut bytes = text.split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap_or_default());
    std::array::from_fn(|_| bytes.next().unwrap_or_default())
}
