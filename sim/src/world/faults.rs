//! The faults of a simulation: kinds, frequencies and durations. The seed draws ranges for all of
//! them, so every seed gives another scenario.

use crate::dice::Dice;
use crate::words;
use crate::world::fault_targets::Aim;
use crate::world::host::ClockRate;
use crate::world::network::{HostId, Link, LinkConditions};
use core::fmt;
use core::ops::RangeInclusive;
use nearstate_store::Time;
use nearstate_store::consensus::Timing;

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A process is killed. A durable node restarts with its logs; otherwise a new node replaces
    /// it.
    Kill,
    /// A host loses power: its peers get no reset, and its disk loses unsynced writes.
    PowerLoss,
    /// All hosts lose power, one after the other.
    Storm,
    /// A process restarts with its old id but without its memory.
    Amnesia,
    /// A file is damaged while its process is down.
    Damage,
    /// A disk is full for a while.
    FullDisk,
    /// Syncs of a disk fail.
    BadSync,
    /// A process is paused without noticing.
    Pause,
    /// Links between hosts are cut, each direction separately.
    Cut,
    /// All links of a host are cut, and heal in another order.
    Clog,
    /// A link gets a long delay.
    Slow,
    /// The connections of a host break while both ends live on, as when a middlebox loses its
    /// state.
    Forget,
    /// No fault: the leader of a shard transfers its leadership.
    HandOver,
    /// Connections to one host reach another for a while.
    Exchange,
    /// A node starts while its seeds refuse connections, are silent or are paused.
    DeafSeeds,
    /// A node starts with an old key, and later gets the current one.
    OldKey,
    /// All processes restart together, sometimes at other addresses.
    RestartAll,
    /// A node's files are replaced with an older copy.
    Restore,
    /// A visitor joins: a node that only replays a capture, and ends soon.
    Visit,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 19] = [
        Self::Kill,
        Self::PowerLoss,
        Self::Storm,
        Self::Amnesia,
        Self::Damage,
        Self::FullDisk,
        Self::BadSync,
        Self::Pause,
        Self::Cut,
        Self::Clog,
        Self::Slow,
        Self::Forget,
        Self::HandOver,
        Self::Exchange,
        Self::DeafSeeds,
        Self::OldKey,
        Self::RestartAll,
        Self::Restore,
        Self::Visit,
    ];

    /// Returns whether this kind applies to nodes with or without logs on disk.
    const fn concerns(self, durable: bool) -> bool {
        match self {
            Self::Storm | Self::Damage | Self::FullDisk | Self::BadSync | Self::Exchange => durable,
            Self::Restore => durable,
            Self::Amnesia => !durable,
            _ => true,
        }
    }

    /// Returns whether only seeds with the target [`Aim::Operators`] draw this kind.
    const fn is_an_operators(self) -> bool {
        matches!(
            self,
            Self::DeafSeeds | Self::OldKey | Self::RestartAll | Self::Restore | Self::Visit
        )
    }

    /// Returns the name in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kills",
            Self::PowerLoss => "power losses",
            Self::Storm => "storms",
            Self::Amnesia => "impostors",
            Self::Damage => "damaged files",
            Self::FullDisk => "full disks",
            Self::BadSync => "failed syncs",
            Self::Pause => "pauses",
            Self::Cut => "cuts",
            Self::Clog => "clogs",
            Self::Slow => "slow ways",
            Self::Forget => "broken connections",
            Self::HandOver => "hand-overs",
            Self::Exchange => "exchanged addresses",
            Self::DeafSeeds => "starts without seeds",
            Self::OldKey => "old keys",
            Self::RestartAll => "restarts of all",
            Self::Restore => "restored backups",
            Self::Visit => "visitors",
        }
    }
}

/// Number of faults of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    kinds: [u64; Kind::ALL.len()],
    /// Number of hold-ups of a running process that lasted longer than half a lease.
    pub hold_ups: u64,
    /// Number of leases that expired while their owner was paused.
    pub straddled: u64,
    /// Number of slots that moved to another shard.
    pub moves: u64,
    /// Number of entries that an operator ended.
    pub ended: u64,
    /// Number of changes of the cluster's settings.
    pub settings: u64,
    /// Number of hosts that got the present release.
    pub upgraded: u64,
    /// Number of changes of the wanted number of nodes.
    pub wishes: u64,
    /// Number of changes of the wanted number of replicas.
    pub replica_orders: u64,
    /// Number of orchestrators that ended together with their nodes.
    pub orphans: u64,
    /// Number of new containers: the memory is empty, although the host has not restarted.
    pub containers: u64,
    /// Number of restarts of all nodes with new addresses.
    pub address_changes: u64,
    /// Number of faults that aimed at a follower with a replica lease.
    pub at_holders: u64,
}

impl Counts {
    /// Counts a fault.
    pub(crate) fn add(&mut self, kind: Kind) {
        self.kinds[kind as usize] += 1;
    }

    /// Returns the number of faults of a kind.
    #[must_use]
    pub const fn of(&self, kind: Kind) -> u64 {
        self.kinds[kind as usize]
    }

    /// Adds the counts of another simulation.
    pub fn add_all(&mut self, other: &Self) {
        self.kinds.iter_mut().zip(other.kinds).for_each(|(sum, count)| *sum += count);
        self.hold_ups += other.hold_ups;
        self.straddled += other.straddled;
        self.moves += other.moves;
        self.ended += other.ended;
        self.settings += other.settings;
        self.upgraded += other.upgraded;
        self.wishes += other.wishes;
        self.replica_orders += other.replica_orders;
        self.orphans += other.orphans;
        self.containers += other.containers;
        self.address_changes += other.address_changes;
        self.at_holders += other.at_holders;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for kind in Kind::ALL {
            write!(f, "{} {}, ", self.of(kind), kind.name())?;
        }
        write!(f, "{} long hold-ups, {} moved slots, ", self.hold_ups, self.moves)?;
        write!(f, "{} ended entries, {} new containers, ", self.ended, self.containers)?;
        write!(f, "{} changes of addresses, ", self.address_changes)?;
        write!(f, "{} faults at reading followers, ", self.at_holders)?;
        write!(f, "{} changes of replicas, ", self.replica_orders)?;
        write!(f, "{} changes of settings, {} upgraded hosts, ", self.settings, self.upgraded)?;
        writeln!(f, "{} changes of size, {} orchestrators that ended", self.wishes, self.orphans)?;
        write!(f, "{} leases ended while their owner stood still", self.straddled)
    }
}

/// Hold-ups: random delays of a running process whenever it reads the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HoldUps {
    /// One of this many clock reads is delayed; 0: none.
    pub(crate) one_of: u64,
    /// Longest delay.
    pub(crate) longest_ns: u64,
}

impl HoldUps {
    pub(crate) const NEVER: Self = Self { one_of: 0, longest_ns: 0 };
}

/// The scenario that a seed draws.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) aim: Aim,
    /// Whether nodes keep their logs on disk.
    pub(crate) is_durable: bool,
    /// Whether orchestrators start the nodes, instead of the simulation's administrator.
    pub(crate) has_orchestrators: bool,
    /// Whether slots move between shards.
    pub(crate) moves: bool,
    /// Whether the wanted number of replicas changes.
    pub(crate) changes_replicas: bool,
    /// Whether owners are paused repeatedly, for about the duration of a lease.
    pub(crate) pauses_owners: bool,
    pub(crate) link_conditions: LinkConditions,
    pub(crate) hold_ups: HoldUps,
    pub(crate) timing: Timing,
    /// See [`Aim::background_delay_ns`] and [`Aim::extra_delay_ns`].
    pub(crate) background_delay_ns: u64,
    pub(crate) extra_delay_ns: u64,
    /// The kinds to draw from.
    kinds: Vec<Kind>,
    /// Average time between two faults.
    pause_ns: u64,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let traits = [
            (self.is_durable, "logs on disk"),
            (self.has_orchestrators, "orchestrators"),
            (self.moves, "slot moves"),
            (self.changes_replicas, "changing replicas"),
            (self.pauses_owners, "paused owners"),
        ];
        let traits = words::list(traits.iter().filter(|(has, _)| *has).map(|(_, name)| name));
        let kinds = words::list(self.kinds.iter().map(|kind| kind.name()));
        write!(f, "aim: {}; with: {traits}; ", self.aim.name())?;
        write!(f, "a fault every {} ms: {kinds}; ", self.pause_ns / MS)?;
        let LinkConditions { delay_min_ns, delay_max_ns, loss_permille } = self.link_conditions;
        write!(f, "links take {} to {} us ", delay_min_ns / 1000, delay_max_ns / 1000)?;
        write!(f, "and lose {loss_permille} of 1000; ")?;
        if let HoldUps { one_of: one_of @ 1.., longest_ns } = self.hold_ups {
            write!(f, "1 of {one_of} clock reads takes up to {} ms; ", longest_ns / MS)?;
        }
        write!(f, "background work waits up to {} us; ", self.background_delay_ns / 1000)?;
        write!(f, "extra delay {} ms; ", self.extra_delay_ns / MS)?;
        let Timing { heartbeat_ms, election_min_ms, election_max_ms, lease_ms, lease_margin_ms } =
            self.timing;
        write!(f, "heartbeat {heartbeat_ms} ms, election {election_min_ms} to {election_max_ms} ")?;
        write!(f, "ms, lease {lease_ms} ms with a margin of {lease_margin_ms} ms")
    }
}

/// Draws a duration between two bounds, with every order of magnitude equally likely.
pub(crate) fn draw_ns(dice: &mut Dice, range_ns: RangeInclusive<u64>) -> u64 {
    let (least, most) = range_ns.into_inner();
    let octaves = u64::from((most / least).ilog2());
    let low = least << dice.below(octaves + 1);
    (low + dice.below(low)).min(most)
}

const MS: u64 = 1_000_000;
/// One of this many seeds has the target [`Aim::Operators`], and another one [`Aim::Upgrades`].
const OPERATORS_ONE_OF: u64 = 8;
/// In one of this many scenarios the wanted number of replicas changes.
const REPLICAS_ONE_OF: u64 = 4;

impl Scenario {
    pub(crate) fn draw(dice: &mut Dice, durable: Option<bool>, aim: Option<Aim>) -> Self {
        let drawn = Aim::draw(dice);
        // Uses a separate generator, so that seeds with other targets keep their behaviour.
        let mut apart = Dice::new(!dice.clone().word());
        let drawn = match apart.below(OPERATORS_ONE_OF) {
            0 => Aim::Operators,
            1 => Aim::Upgrades,
            _ => drawn,
        };
        let aim = aim.unwrap_or(drawn);
        let delay_min_ns = draw_ns(dice, 20_000..=500_000);
        let link_conditions = LinkConditions {
            delay_min_ns,
            delay_max_ns: delay_min_ns + aim.jitter_ns(dice),
            loss_permille: if dice.below(2) == 0 { 0 } else { dice.below(30) },
        };
        let hold_ups = HoldUps {
            one_of: if dice.below(4) == 0 { 0 } else { draw_ns(dice, 2_000..=200_000) },
            longest_ns: draw_ns(dice, MS..=800 * MS),
        };
        // Each seed omits some kinds, which would otherwise hide the effects of others.
        let drawn = dice.below(2) == 0;
        let is_durable = durable.unwrap_or(drawn || aim.needs_disks());
        let aim = if is_durable || !aim.needs_disks() { aim } else { Aim::Anything };
        let can_be = Kind::ALL.into_iter().filter(|kind| !kind.is_an_operators());
        let can_be = can_be.filter(|kind| kind.concerns(is_durable));
        let mut kinds: Vec<Kind> = match aim.kinds() {
            Some(kinds) => kinds.iter().copied().filter(|kind| kind.concerns(is_durable)).collect(),
            None => can_be.filter(|_| dice.below(3) > 0).collect(),
        };
        if aim == Aim::Operators {
            // Operator actions take long, so a simulation has time for only two kinds.
            apart.shuffle(&mut kinds);
            kinds.truncate(2);
        }
        if kinds.is_empty() {
            kinds.push(Kind::Pause);
        }
        let moves = dice.below(2) == 0 || aim == Aim::Moves;
        let extra_delay_ns = aim.extra_delay_ns(dice);
        // Orchestrators cannot restart a cluster that is completely down, so they get no scenario
        // in which that happens.
        let has_orchestrators = !is_durable && aim == Aim::Anything && dice.below(2) == 0;
        Self {
            aim,
            is_durable,
            has_orchestrators,
            moves,
            changes_replicas: matches!(aim, Aim::Anything | Aim::Moves | Aim::Operators)
                && apart.below(REPLICAS_ONE_OF) == 0,
            pauses_owners: aim == Aim::Anything && dice.below(2) == 0,
            link_conditions,
            hold_ups,
            timing: aim.timing(dice),
            background_delay_ns: aim.background_delay_ns(dice),
            extra_delay_ns,
            kinds,
            pause_ns: aim.pause_ns(dice),
        }
    }

    /// Removes the faults that would also happen outside the phase of faults.
    pub(crate) fn calm_down(&mut self) {
        self.moves = false;
        // With slow commits, hosts would repeat packets, and pipes run out of parking places.
        self.link_conditions =
            LinkConditions { delay_min_ns: 20_000, delay_max_ns: 100_000, loss_permille: 0 };
        self.hold_ups = HoldUps::NEVER;
        self.is_durable = false;
        self.background_delay_ns = 0;
        self.extra_delay_ns = 0;
    }

    /// Returns whether a kind of fault may happen.
    pub(crate) fn happens(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    /// Draws the next fault and its time.
    pub(crate) fn next(&self, now: Time, dice: &mut Dice) -> (Time, Kind) {
        let kind = self.kinds[dice.below(self.kinds.len() as u64) as usize];
        (now.plus_ns(dice.below(2 * self.pause_ns)), kind)
    }
}

/// Draws a host's clock: any start value, and a drift within the limit that leases allow.
pub(crate) fn draw_rate(aim: Aim, dice: &mut Dice) -> ClockRate {
    let origin = Time(1_000 * MS + dice.below(1 << 50));
    ClockRate { origin, drift_ppm: aim.drift_ppm(DRIFT_PPM_MAX, dice) }
}

/// Largest drift of a clock, in parts per million.
const DRIFT_PPM_MAX: i64 = 50_000;

/// Draws links to cut together: all links of one host, or some of them.
pub(crate) fn draw_links(hosts: &[HostId], dice: &mut Dice) -> Vec<Link> {
    let victim = hosts[dice.below(hosts.len() as u64) as usize];
    let others = hosts.iter().copied().filter(|host| *host != victim);
    let out: Vec<Link> = others.clone().map(|other| (victim, other)).collect();
    let back: Vec<Link> = others.map(|other| (other, victim)).collect();
    match dice.below(5) {
        // The host receives nothing.
        0 => back,
        // Nothing that the host sends arrives.
        1 => out,
        // Two hosts are cut off from each other.
        2 => vec![out[0], back[0]],
        // One direction between two hosts is cut.
        3 => vec![out[dice.below(out.len() as u64) as usize]],
        _ => out.into_iter().chain(back).collect(),
    }
}
