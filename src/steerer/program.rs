//! Loads the steering program into the kernel, and updates its tables.
//!
//! Each table that changes has two halves. A change is written to the unused halves, and then one
//! word switches to them. So no packet sees a mixture of two maps or of two chains, and none waits.

use super::links::{Fault, Faults, Interface};
use super::ranges::{self, Range, Rule};
use super::roles::{self, RoleEnd};
use super::settings_follower::Rules;
use super::{SteerError, SteererPlan};
use aya::Ebpf;
use aya::maps::{Array, DevMap, HashMap, MapData, PerCpuArray};
use aya::programs::tc::TcAttach;
use aya::programs::xdp::XdpMode;
use aya::programs::{LinkOrder, ProgramError, SchedClassifier, TcAttachType, Xdp};
use nearstate_nf_node::packet::headers::ethernet::MacAddress;
use nearstate_placement::Side;
use nearstate_placement::steering::steer::{Affinity, SLOTS_MAX};
use nearstate_placement::steering::xdp;
use rustix::io::Errno;
use std::any::Any;
use std::collections::BTreeMap;
use std::{fmt, io};

/// Number of entries in each half of the table of ranges.
const RANGES_HALF: u32 = 1 << 16;
const _: () = assert!(ranges::RANGES_MAX <= RANGES_HALF as usize);

/// Number of entries in each half of the table of roles. No document of settings names as many.
const ROLES_HALF: usize = 1 << 16;

/// The program's `struct settings`.
#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    /// Its `struct steering`. While it is zero, the program steers nothing.
    steering: [u32; 9],
    owners_half: u32,
    ranges_half: u32,
    common_ranges: u32,
    forwards: u32,
    has_roles: bool,
    is_old: bool,
    gateway: Option<MacAddress>,
}

impl Settings {
    fn words(self) -> [u32; 16] {
        let Self { owners_half, ranges_half, common_ranges, forwards, .. } = self;
        let [gateway, rest] = self.gateway.map_or([0; 2], |MacAddress([a, b, c, d, e, f])| {
            [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, 1, 0])]
        });
        let rest = rest | u32::from(self.has_roles) << 24;
        let own =
            [owners_half, ranges_half, common_ranges, forwards, self.is_old.into(), gateway, rest];
        [&self.steering[..], &own].concat().try_into().expect("nine and seven words")
    }
}

/// Returns the program's `struct steering`.
fn steering_words(rules: &Rules, side: Side) -> [u32; 9] {
    let steering = &rules.chain.steering;
    let affinity = match steering.affinity() {
        Affinity::FiveTuple => 0,
        Affinity::InsideHost if steering.connections_of().is_some() => 3,
        Affinity::InsideHost => 1,
        Affinity::OutsideEndpoint => 2,
    };
    let side = u32::from(side == Side::Outside);
    let [a, b, c, d] = steering.subscriber_mask();
    [steering.seed(), steering.slots(), affinity, side, rules.chain.tenant.0.into(), a, b, c, d]
}

/// Returns the program's `struct range`.
fn range_words(range: &Range) -> [u16; 8] {
    let [rule, number, addresses] = match range.rule {
        Rule::OneSlot(slot) => [0, slot.0, 0],
        Rule::Divided { place, addresses } => [1, place, addresses],
        Rule::ByFlow => [2, 0, 0],
        Rule::Shifted(by) => [3, by, 0],
    };
    let address = range.address.to_bits();
    let [low, high] = [address as u16, (address >> 16) as u16];
    let protocol = range.protocol.unwrap_or(0).into();
    [*range.ports.start(), low, high, protocol, *range.ports.end(), rule, number, addresses]
}

/// The program's `struct role_key`.
type RoleKey = [u64; 3];

fn role_key(&RoleEnd { role, protocol, end }: &RoleEnd, half: u32) -> RoleKey {
    let [first, second] = end.address.words();
    let [low, high] = end.port.to_le_bytes();
    [first, second, u64::from_le_bytes([low, high, 0, 0, protocol, role as u8, half as u8, 0])]
}

/// Packet counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Packets sent to the owner of their flow.
    pub(crate) steered: u64,
    /// Packets steered while no member confirmed the map.
    pub(crate) by_old_map: u64,
    /// Packets that are not for the nodes, or whose owner cannot get them.
    pub(crate) left_to_kernel: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { steered, by_old_map, left_to_kernel } = self;
        write!(f, "steered={steered} by-old-map={by_old_map} left-to-kernel={left_to_kernel}")
    }
}

/// Where the kernel runs the program.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hook {
    TrafficControl,
    GenericXdp,
    Driver,
}

/// A link of any kind between a program and an interface. Dropping it detaches the program, and so
/// does the end of this process.
type Attachment = Box<dyn Any>;

/// An interface that the tables know.
struct Connected {
    interface: Interface,
    _attachment: Option<Attachment>,
}

/// The running steering program. Dropping it detaches the program from the interfaces.
pub(super) struct Program {
    /// The interfaces in use, by their names.
    connected: BTreeMap<String, Connected>,
    ebpf: Ebpf,
    hook: Hook,
    side: Side,
    settings: Settings,
    /// The half of the table `versions` that has these settings.
    settings_half: u32,
    /// The keys in each half of the table of roles.
    roles: [Vec<RoleKey>; 2],
}

impl Program {
    /// Creates the tables of the program.
    fn new(side: Side) -> Result<Self, SteerError> {
        let ebpf = Ebpf::load(xdp::OBJECT)?;
        let connected = BTreeMap::new();
        let hook = Hook::TrafficControl;
        let (settings, roles) = Default::default();
        Ok(Self { connected, ebpf, hook, side, settings, settings_half: 0, roles })
    }

    pub(super) fn start(plan: &SteererPlan, rules: &Rules) -> Result<Self, SteerError> {
        let mut started = Self::new(plan.side)?;
        started.set_rules(rules)?;
        if plan.in_driver {
            started.connect_all(plan, Hook::Driver)?;
            return Ok(started);
        }
        match started.connect_all(plan, Hook::TrafficControl) {
            Err(SteerError::Attach(error)) => eprintln!(
                "the steerer uses XDP, which copies each packet and leaves long frames to the \
                 routes. Linux 6.6 and later need neither: {error}"
            ),
            connected => return connected.map(|()| started),
        }
        started.connect_all(plan, Hook::GenericXdp)?;
        Ok(started)
    }

    /// Loads the programs for a hook, and connects all interfaces, which must exist.
    fn connect_all(&mut self, plan: &SteererPlan, hook: Hook) -> Result<(), SteerError> {
        self.connected.clear();
        self.hook = hook;
        match hook {
            Hook::TrafficControl => self.classifier()?.load()?,
            Hook::GenericXdp => self.xdp("steer")?.load()?,
            Hook::Driver => {
                self.xdp("steer")?.load()?;
                self.xdp("pass")?.load()?;
            }
        }
        for name in plan.interfaces() {
            let interface = Interface::read(name)
                .map_err(|source| SteerError::Interface { name: name.clone(), source })?;
            self.follow(plan, name, Some(interface))?;
        }
        Ok(())
    }

    /// Connects the interfaces that have the names of the plan now. Returns their faults.
    pub(super) fn follow_links(&mut self, plan: &SteererPlan) -> Faults {
        let fault = |name: &String| {
            let fault = self.follow(plan, name, Interface::read(name).ok());
            let fault = fault.unwrap_or_else(|error| Some(Fault::Refused(error.to_string())));
            Some((name.clone(), fault?))
        };
        plan.interfaces().into_iter().filter_map(fault).collect()
    }

    /// Follows one name. A replaced interface is missing for one call, so the steerer reports it.
    fn follow(
        &mut self,
        plan: &SteererPlan,
        name: &str,
        found: Option<Interface>,
    ) -> Result<Option<Fault>, SteerError> {
        let known = self.connected.get(name).map(|connected| connected.interface);
        let Some(interface) = found.filter(|it| known.is_none_or(|known| known.index == it.index))
        else {
            self.disconnect(name)?;
            return Ok(Some(Fault::Missing));
        };
        let Some(address) = interface.address else { return Ok(Some(Fault::NotEthernet)) };
        if known != Some(interface) {
            for (place, _) in (1..).zip(plan.to.values()).filter(|(_, to)| *to == name) {
                self.set_host(place, interface.index, address)?;
            }
        }
        if let Some(connected) = self.connected.get_mut(name) {
            connected.interface = interface;
        } else {
            let connected =
                Connected { interface, _attachment: self.attach(plan, name, interface.index)? };
            self.connected.insert(name.to_owned(), connected);
        }
        Ok((!interface.is_up).then_some(Fault::Down))
    }

    fn disconnect(&mut self, name: &str) -> Result<(), SteerError> {
        let Some(Connected { interface, .. }) = self.connected.remove(name) else { return Ok(()) };
        let mut towards: HashMap<&mut MapData, u32, u32> = table(&mut self.ebpf, "towards")?;
        // A renamed interface may already lead to a node under another name.
        let is_in_use = self.connected.values().any(|it| it.interface.index == interface.index);
        if !is_in_use && towards.get(&interface.index, 0).is_ok() {
            towards.remove(&interface.index)?;
        }
        Ok(())
    }

    /// Sets the interface that leads to the node at a position of the plan.
    fn set_host(&mut self, place: u32, index: u32, address: [u8; 6]) -> Result<(), SteerError> {
        let mut cables: DevMap<&mut MapData> = table(&mut self.ebpf, "cables")?;
        cables.set(place, index, None, 0)?;
        let mut hosts: Array<&mut MapData, [u32; 3]> = table(&mut self.ebpf, "hosts")?;
        let [a, b, c, d, e, f] = address;
        let address = [u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, 0, 0])];
        hosts.set(place, &[index, address[0], address[1]], 0)?;
        let mut towards: HashMap<&mut MapData, u32, u32> = table(&mut self.ebpf, "towards")?;
        Ok(towards.insert(&index, &place, 0)?)
    }

    /// Attaches the program that an interface needs, if it needs one.
    fn attach(
        &mut self,
        plan: &SteererPlan,
        name: &str,
        index: u32,
    ) -> Result<Option<Attachment>, SteerError> {
        let is_from = plan.from.iter().any(|from| from == name);
        Ok(Some(match (self.hook, is_from) {
            (Hook::TrafficControl, true) => {
                let program = self.classifier()?;
                let hook = TcAttach::Tcx {
                    attach_type: TcAttachType::Ingress,
                    order: LinkOrder::default(),
                };
                let link = program.attach(index, hook)?;
                Box::new(program.take_link(link)?)
            }
            (Hook::GenericXdp, true) => attach_xdp(self.xdp("steer")?, index, XdpMode::Skb)?,
            (Hook::Driver, true) => attach_xdp(self.xdp("steer")?, index, XdpMode::Driver)?,
            (Hook::Driver, false) => match attach_xdp(self.xdp("pass")?, index, XdpMode::Driver) {
                // An interface that already has an XDP program can receive redirected packets.
                Err(ProgramError::SyscallError(error)) if has_program(&error.io_error) => {
                    return Ok(None);
                }
                attached => attached?,
            },
            (_, false) => return Ok(None),
        }))
    }

    fn classifier(&mut self) -> Result<&mut SchedClassifier, ProgramError> {
        self.ebpf.program_mut("steer_tc").expect("it is in the object").try_into()
    }

    fn xdp(&mut self, name: &str) -> Result<&mut Xdp, ProgramError> {
        self.ebpf.program_mut(name).expect("it is in the object").try_into()
    }

    /// Replaces the slot owners atomically.
    pub(super) fn set_owners(&mut self, owners: &[u32]) -> Result<(), SteerError> {
        let owners_half = 1 - self.settings.owners_half;
        let mut table: Array<&mut MapData, u32> = table(&mut self.ebpf, "owners")?;
        for (at, owner) in (owners_half * SLOTS_MAX..).zip(owners) {
            table.set(at, owner, 0)?;
        }
        self.publish(Settings { owners_half, ..self.settings })
    }

    /// Replaces everything that decides the slot of a packet, atomically.
    pub(super) fn set_rules(&mut self, rules: &Rules) -> Result<(), SteerError> {
        let ranges = ranges::of(&rules.chain, self.side);
        let ranges_half = 1 - self.settings.ranges_half;
        let mut table: Array<&mut MapData, [u16; 8]> = table(&mut self.ebpf, "ranges")?;
        for (at, range) in (ranges_half * RANGES_HALF..).zip(&ranges) {
            table.set(at, &range_words(range), 0)?;
        }
        let common = ranges.partition_point(|range| range.protocol.is_none());
        let ends = roles::of(&rules.chain, self.side);
        self.set_roles(&ends, ranges_half)?;
        self.publish(Settings {
            has_roles: !ends.is_empty(),
            steering: steering_words(rules, self.side),
            ranges_half,
            common_ranges: common as u32,
            forwards: (ranges.len() - common) as u32,
            gateway: rules.gateway,
            ..self.settings
        })
    }

    /// Replaces the unused half of the table of roles.
    fn set_roles(&mut self, ends: &[RoleEnd], half: u32) -> Result<(), SteerError> {
        let mut table: HashMap<&mut MapData, RoleKey, u8> = table(&mut self.ebpf, "roles")?;
        let keys = &mut self.roles[half as usize];
        while let Some(key) = keys.pop() {
            table.remove(&key)?;
        }
        for key in ends.iter().take(ROLES_HALF).map(|end| role_key(end, half)) {
            table.insert(&key, &0, 0)?;
            keys.push(key);
        }
        Ok(())
    }

    /// Sets whether the map may be old.
    pub(super) fn set_old(&mut self, is_old: bool) -> Result<(), SteerError> {
        if self.settings.is_old == is_old {
            return Ok(());
        }
        self.publish(Settings { is_old, ..self.settings })
    }

    fn publish(&mut self, settings: Settings) -> Result<(), SteerError> {
        let half = 1 - self.settings_half;
        let mut versions: Array<&mut MapData, [u32; 16]> = table(&mut self.ebpf, "versions")?;
        versions.set(half, &settings.words(), 0)?;
        let mut current: Array<&mut MapData, u32> = table(&mut self.ebpf, "current")?;
        current.set(0, &half, 0)?;
        (self.settings, self.settings_half) = (settings, half);
        Ok(())
    }

    pub(super) fn counts(&mut self) -> Result<Counts, SteerError> {
        let counts: PerCpuArray<&mut MapData, u64> = table(&mut self.ebpf, "counts")?;
        let of = |place| Ok::<u64, SteerError>(counts.get(&place, 0)?.iter().sum());
        Ok(Counts { steered: of(0)?, by_old_map: of(1)?, left_to_kernel: of(2)? })
    }
}

#[cfg(test)]
impl Program {
    /// Loads the entry that only tells the slot of a packet.
    pub(super) fn for_slots(side: Side) -> Self {
        let mut program = Self::new(side).unwrap();
        program.xdp("slot").unwrap().load().unwrap();
        program
    }

    /// Runs that entry on a frame.
    pub(super) fn slot_of(&self, frame: &[u8]) -> Option<nearstate_store::SlotId> {
        use aya::programs::{TestRun, TestRunOptions};
        let program: &Xdp = self.ebpf.program("slot").unwrap().try_into().unwrap();
        let options = TestRunOptions { data_in: Some(frame), ..TestRunOptions::new() };
        let slot = program.test_run(options).unwrap().return_value.checked_sub(1)?;
        Some(nearstate_store::SlotId(slot.try_into().unwrap()))
    }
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

fn attach_xdp(program: &mut Xdp, index: u32, mode: XdpMode) -> Result<Attachment, ProgramError> {
    let link = program.attach(index, mode)?;
    Ok(Box::new(program.take_link(link)?))
}
