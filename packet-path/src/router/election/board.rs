//! What the threads of a node tell each other about the election.

use crate::frame::{LINKS_MAX, LinkNumber, Wire};
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use tokio::sync::Notify;

/// The bits of a wire's cell that hold the duty. The others hold its [`Hearing`].
const DUTY_BITS: u8 = 0x0f;
const IS_BLOCKED: u8 = 0x80;
const IS_UNHEARD: u8 = 0x40;
const HAS_MET: u8 = 0x20;
const IS_CUT_OFF: u8 = 0x10;

/// The nodes that take part in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Electorate {
    /// Nodes of an earlier release may run, so all nodes use the shared address.
    None,
    /// The cluster has no other member.
    Alone,
    Several,
}

/// What a node does on an attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It knows no active node. It answers for the gateway, but from its own Ethernet address.
    Candidate,
    Active,
    Backup,
}

impl Duty {
    pub const fn name(self) -> &'static str {
        ["candidate", "active", "backup"][self as usize]
    }
}

/// What a node knows about the frames that reach it on a wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hearing {
    /// Whether backups poll here, and lately no host has spoken and no poll has got through.
    pub is_unheard: bool,
    /// Whether the node expects others here, but no poll gets through.
    pub is_cut_off: bool,
    /// Whether the node has ever heard another one here.
    pub has_met: bool,
    /// Whether the node hears neither a host nor the nodes that it expects, or they do not hear it.
    pub is_blocked: bool,
}

/// How well a node could serve as the active one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fitness {
    Fit,
    /// It serves only while no fit node does.
    Unfit,
    /// It may miss the messages of the other nodes.
    Deaf,
}

/// See the module documentation.
#[derive(Debug)]
pub struct ElectionBoard {
    /// Rises with each change that a router must follow.
    changes: AtomicU64,
    electorate: AtomicU8,
    fitness: AtomicU8,
    is_drained: AtomicBool,
    is_leaving: AtomicBool,
    is_yielding: AtomicBool,
    /// Signals that an active node has stopped answering.
    pub losses: Notify,
    /// Whether a backup polls this node.
    is_followed: AtomicBool,
    takeovers: AtomicU64,
    /// By link: whether the node is active on its lead.
    leads: [AtomicBool; LINKS_MAX],
    /// By wire.
    duties: Box<[AtomicU8]>,
}

impl Default for ElectionBoard {
    fn default() -> Self {
        let (changes, electorate, fitness, takeovers, leads) = Default::default();
        let (is_drained, is_leaving, is_yielding, is_followed, losses) = Default::default();
        let duties = (0..=u16::MAX).map(|_| AtomicU8::new(Duty::Candidate as u8)).collect();
        Self {
            changes,
            electorate,
            fitness,
            is_drained,
            is_leaving,
            is_yielding,
            losses,
            is_followed,
            takeovers,
            leads,
            duties,
        }
    }
}

impl ElectionBoard {
    #[inline]
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Acquire)
    }

    fn note(&self, is_new: bool) {
        if is_new {
            self.changes.fetch_add(1, Release);
        }
    }

    fn set(&self, cell: &AtomicU8, value: u8) {
        self.note(cell.swap(value, Relaxed) != value);
    }

    pub fn electorate(&self) -> Electorate {
        [Electorate::None, Electorate::Alone, Electorate::Several]
            [usize::from(self.electorate.load(Relaxed))]
    }

    pub fn set_electorate(&self, electorate: Electorate) {
        self.set(&self.electorate, electorate as u8);
    }

    pub(super) fn fitness(&self) -> Fitness {
        let retires = self.is_drained() || self.is_yielding() || self.is_leaving.load(Relaxed);
        [Fitness::Fit, Fitness::Unfit, Fitness::Deaf]
            [usize::from(self.fitness.load(Relaxed).max(retires.into()))]
    }

    pub(super) fn set_fitness(&self, fitness: Fitness) {
        self.set(&self.fitness, fitness as u8);
    }

    /// Whether an operator wants the node to attract no traffic.
    pub fn is_drained(&self) -> bool {
        self.is_drained.load(Relaxed)
    }

    pub fn set_drained(&self, is_drained: bool) {
        self.note(self.is_drained.swap(is_drained, Relaxed) != is_drained);
    }

    /// Whether the node has a blocked port on a link that works at another member.
    pub fn is_yielding(&self) -> bool {
        self.is_yielding.load(Relaxed)
    }

    /// Returns whether this is news.
    pub fn set_yielding(&self, is_yielding: bool) -> bool {
        let is_new = self.is_yielding.swap(is_yielding, Relaxed) != is_yielding;
        self.note(is_new);
        is_new
    }

    /// Leaves the shared addresses to other nodes for good.
    pub fn leave(&self) {
        self.note(!self.is_leaving.swap(true, Relaxed));
    }

    /// Whether the node is active on an attachment that another node could take over.
    pub fn is_followed(&self) -> bool {
        self.is_followed.load(Relaxed)
    }

    pub(super) fn set_followed(&self, is_followed: bool) {
        // A store would take the cache line from the other packet threads.
        if self.is_followed() != is_followed {
            self.is_followed.store(is_followed, Relaxed);
        }
    }

    /// Returns how often the node has taken an interface over from another node.
    pub fn takeovers(&self) -> u64 {
        self.takeovers.load(Relaxed)
    }

    pub(super) fn count_takeover(&self) {
        self.takeovers.fetch_add(1, Relaxed);
    }

    pub(super) fn leads(&self, link: LinkNumber) -> bool {
        self.leads[usize::from(link.0)].load(Relaxed)
    }

    pub(super) fn set_leads(&self, link: LinkNumber, leads: bool) {
        self.note(self.leads[usize::from(link.0)].swap(leads, Relaxed) != leads);
    }

    pub fn duty(&self, wire: Wire) -> Duty {
        let code = || usize::from(self.duties[usize::from(wire.0)].load(Relaxed) & DUTY_BITS);
        match self.electorate() {
            Electorate::None | Electorate::Alone => Duty::Active,
            Electorate::Several => [Duty::Candidate, Duty::Active, Duty::Backup][code()],
        }
    }

    pub fn hearing(&self, wire: Wire) -> Hearing {
        let cell = self.duties[usize::from(wire.0)].load(Relaxed);
        let has = |bit| cell & bit != 0;
        Hearing {
            is_unheard: has(IS_UNHEARD),
            is_cut_off: has(IS_CUT_OFF),
            has_met: has(HAS_MET),
            is_blocked: has(IS_BLOCKED),
        }
    }

    pub(super) fn set_duty(&self, wire: Wire, duty: Duty, hearing: Hearing) {
        let marks = (u8::from(hearing.is_unheard) * IS_UNHEARD)
            | (u8::from(hearing.is_cut_off) * IS_CUT_OFF)
            | (u8::from(hearing.has_met) * HAS_MET)
            | (u8::from(hearing.is_blocked) * IS_BLOCKED);
        self.set(&self.duties[usize::from(wire.0)], duty as u8 | marks);
    }
}
