//! The part of one node in the election on one attachment.
//!
//! A node *claims* the shared address several times from its own one, and becomes active if neither
//! an active node nor a better candidate speaks. So several backups cause only one move. Steps are
//! counted, not timed, so a pause of the node cannot shorten its wait.

use super::damping::Damping;
use super::{Duty, Hearing};
use nearstate_store::{Address, Time};

/// Polls or hellos that a backup misses before it becomes a candidate.
const MISSES_MAX: u8 = 4;
const CLAIMS: u8 = 3;
/// Interval between the hellos of an active node to all. They end a partition with two of them.
const HELLO_MS: u64 = 1000;
/// Interval between the claims of a node that expects another one to be active, in polls.
const PATIENT_POLLS: u64 = 5;
/// The same on a VLAN of a link that another node leads. That node may get the VLAN later.
const YIELDING_MS: u64 = 500;
/// Hellos without a frame of any node or host, after which the port counts as blocked.
const UNHEARD_HELLOS: u8 = 2;
/// Polls without an answer between two hellos, from which the later one counts as ignoring them.
const UNANSWERED_POLLS: u8 = 3;
/// Such hellos in a row, after which the port counts as sending no frames.
const IGNORING_HELLOS: u8 = 3;
pub(super) const NEVER: Time = Time(u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A backup asks the shared address for a hello.
    Poll,
    Claim,
    /// The sender is active.
    Hello,
}

/// Only a node with more merit than the active one takes over from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Merit {
    pub(super) is_fit: bool,
    /// Whether the node is active on the lead of the link. On the lead itself that holds for all.
    pub(super) leads_link: bool,
}

/// The order among candidates, and among two active nodes that meet. The greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) merit: Merit,
    /// Whether a backup polls the node. One that was cut off has none.
    pub(super) is_followed: bool,
    /// Rises with each takeover. 0 for a node that has met no other one.
    pub(super) term: u32,
    /// The same on all links, so that one node tends to get both directions.
    pub(super) node: [u8; 6],
}

/// What an instance knows of its node and its attachment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    /// Whether the node sends and receives frames there.
    pub(super) is_present: bool,
    /// Whether the node is active without an election.
    pub(super) is_alone: bool,
    pub(super) has_polls: bool,
    pub(super) poll_ms: u64,
    pub(super) merit: Merit,
    pub(super) node: [u8; 6],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    Candidate { claims: u8, step_ms: u64 },
    Backup { misses: u8 },
    Active { hello_at: Time },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Instance {
    facts: Facts,
    state: State,
    pub(super) due_at: Time,
    term: u32,
    is_followed: bool,
    polled_at: Time,
    /// Whether another node has been active since this one was.
    pub(super) has_predecessor: bool,
    /// Whether the active node has stopped answering polls. The caller takes it.
    pub(super) has_lost_active: bool,
    /// The host that has spoken last, and the own hellos since any host or node has.
    pub(super) last_host: Option<Address>,
    unheard_hellos: u8,
    /// Whether the node has ever heard another one here, also before its link went down.
    has_met: bool,
    /// Whether other members have met here. A node that starts behind a blocked port meets none.
    expects_nodes: bool,
    /// Own hellos until the last sign of a working port is old: a host, a poll or its answer.
    proven_hellos: u8,
    /// The own polls since the last hello, and the hellos in a row that have ignored such polls.
    unanswered_polls: u8,
    ignoring_hellos: u8,
    /// Whether the last hello has ignored the own polls.
    is_ignored: bool,
    /// Whether a hello has come since the last silence. A slow candidate is no lost active node.
    has_heard_active: bool,
    damping: Damping,
}

impl Default for Instance {
    fn default() -> Self {
        Self {
            facts: Facts::default(),
            state: State::Absent,
            due_at: NEVER,
            term: 0,
            is_followed: false,
            polled_at: Time(0),
            has_predecessor: false,
            has_lost_active: false,
            last_host: None,
            unheard_hellos: 0,
            has_met: false,
            expects_nodes: false,
            proven_hellos: 0,
            unanswered_polls: 0,
            ignoring_hellos: 0,
            is_ignored: false,
            has_heard_active: false,
            damping: Damping::default(),
        }
    }
}

impl Instance {
    pub(super) const fn duty(&self) -> Duty {
        match self.state {
            State::Absent | State::Candidate { .. } => Duty::Candidate,
            State::Backup { .. } => Duty::Backup,
            State::Active { .. } => Duty::Active,
        }
    }

    /// Whether the node should share the link with another one, but has it alone.
    pub(super) fn is_left_alone(&self) -> bool {
        let is_shared = self.has_met || self.expects_nodes;
        self.duty() == Duty::Active && self.facts.has_polls && is_shared && !self.is_followed
    }

    pub(super) fn hearing(&self) -> Hearing {
        let is_silent = self.unheard_hellos >= UNHEARD_HELLOS;
        Hearing {
            is_unheard: self.facts.has_polls && !self.facts.is_alone && self.proven_hellos == 0,
            is_cut_off: match self.duty() {
                Duty::Backup => self.is_ignored,
                _ => self.is_left_alone() && self.proven_hellos == 0,
            },
            has_met: self.facts.has_polls && self.has_met,
            is_blocked: self.is_left_alone() && is_silent
                || self.ignoring_hellos >= IGNORING_HELLOS,
        }
    }

    /// Lets silence count from now on, because only now does the node begin to ask hosts.
    pub(super) fn expect_nodes(&mut self) {
        if !self.has_met && !self.expects_nodes && !self.facts.is_alone {
            (self.expects_nodes, self.unheard_hellos) = (true, 0);
        }
    }

    pub(super) fn on_host(&mut self, host: Address) {
        (self.last_host, self.unheard_hellos) = (Some(host), 0);
        self.proven_hellos = UNHEARD_HELLOS;
    }

    pub(super) const fn rank(&self) -> Rank {
        let Self { facts: Facts { merit, node, .. }, is_followed, term, .. } = *self;
        Rank { merit, is_followed, term, node }
    }

    /// Returns the time from which a backup may have taken over, if this node stands still.
    pub(super) fn late_at(&self) -> Time {
        match self.state {
            State::Active { .. } if self.is_followed => {
                self.due_at.plus_ms(u64::from(self.misses_max(self.due_at)) * self.facts.poll_ms)
            }
            _ => NEVER,
        }
    }

    fn misses_max(&self, now: Time) -> u8 {
        MISSES_MAX * self.damping.factor(now)
    }

    pub(super) fn set_facts(&mut self, now: Time, facts: Facts) {
        let before = core::mem::replace(&mut self.facts, facts);
        match self.state {
            _ if before == facts => {}
            _ if facts.is_alone => {
                *self = Self { facts, state: State::Active { hello_at: NEVER }, ..Self::default() }
            }
            _ if !facts.is_present => {
                let Self { has_met, expects_nodes, last_host, .. } = *self;
                *self = Self { facts, has_met, expects_nodes, last_host, ..Self::default() };
            }
            State::Absent => self.stand(now, false),
            State::Active { .. } if before.merit.leads_link && !facts.merit.leads_link => {
                self.stand(now, false)
            }
            State::Active { .. } => self.say_hello(now),
            _ if facts.merit > before.merit => {
                self.stand(now, facts.merit.is_fit == before.merit.is_fit)
            }
            _ => {}
        }
    }

    /// Stops using the shared address until it is clear that no other node has taken over.
    pub(super) fn doubt(&mut self, now: Time) {
        if self.duty() == Duty::Active && self.facts.has_polls && self.term > 0 {
            if self.late_at() <= now {
                self.damping.note_election(now);
            }
            self.stand(now, true);
        }
    }

    /// Asks for the active node where no poll would show its failure.
    pub(super) fn recheck(&mut self, now: Time) {
        if self.duty() == Duty::Backup && !self.facts.has_polls && self.facts.merit.leads_link {
            self.stand(now, false);
        }
    }

    fn stand(&mut self, now: Time, is_urgent: bool) {
        let Facts { poll_ms, merit, has_polls, .. } = self.facts;
        let step_ms = match merit {
            Merit { is_fit: true, leads_link: true } if is_urgent => poll_ms / 2,
            Merit { leads_link: false, .. } if !has_polls => YIELDING_MS.max(poll_ms),
            _ => PATIENT_POLLS * poll_ms,
        };
        (self.state, self.due_at) = (State::Candidate { claims: 0, step_ms }, now);
    }

    fn say_hello(&mut self, now: Time) {
        (self.state, self.due_at) = (State::Active { hello_at: now }, now);
    }

    fn back(&mut self, now: Time) {
        if self.duty() != Duty::Backup || !self.facts.has_polls {
            self.due_at = self.next_look(now);
        }
        (self.state, self.is_followed) = (State::Backup { misses: 0 }, false);
    }

    /// Polls lie on a grid, so that one waking of the thread serves all attachments.
    fn next_look(&self, now: Time) -> Time {
        let poll_ns = Time(0).plus_ms(self.facts.poll_ms).0;
        if self.facts.has_polls {
            Time((now.0 + 1).next_multiple_of(poll_ns))
        } else {
            now.plus_ms(HELLO_MS)
        }
    }

    /// Takes a message of another node. Returns whether that node alone must get a hello.
    pub(super) fn on_message(&mut self, now: Time, kind: Kind, sender: Rank) -> bool {
        let own = self.rank();
        if sender.node != own.node {
            self.unheard_hellos = 0;
            self.has_met = !self.facts.is_alone;
            if kind == Kind::Hello {
                self.check_own_polls(sender);
            }
        }
        match (self.state, kind) {
            _ if sender.node == own.node || self.facts.is_alone => {}
            (State::Active { .. }, Kind::Poll) => {
                (self.is_followed, self.polled_at, self.term) = (true, now, self.term.max(1));
                (self.ignoring_hellos, self.proven_hellos) = (0, UNHEARD_HELLOS);
                self.due_at = self.due_at.min(self.next_look(now));
                return true;
            }
            (State::Active { .. }, Kind::Claim) if own.merit >= sender.merit => self.say_hello(now),
            (State::Active { .. }, Kind::Hello) if own > sender => self.say_hello(now),
            (State::Candidate { .. }, Kind::Claim) if sender > own => self.back(now),
            // The sender may be the former active node of this VLAN, which has lost the lead.
            (State::Backup { .. }, Kind::Claim)
                if !self.facts.has_polls && own.merit > sender.merit =>
            {
                self.stand(now, true);
            }
            (State::Absent, _) | (_, Kind::Poll | Kind::Claim) => {}
            (_, Kind::Hello) => self.on_active(now, sender),
        }
        false
    }

    /// An active node that gets the polls of others, but not these, shows that the port sends none.
    fn check_own_polls(&mut self, active: Rank) {
        self.is_ignored = core::mem::take(&mut self.unanswered_polls) >= UNANSWERED_POLLS;
        let more = self.ignoring_hellos.saturating_add(active.is_followed.into());
        self.ignoring_hellos = if self.is_ignored { more } else { 0 };
        if self.duty() == Duty::Backup {
            self.proven_hellos = if self.is_ignored { 0 } else { UNHEARD_HELLOS };
        }
    }

    fn on_active(&mut self, now: Time, active: Rank) {
        (self.term, self.has_predecessor) = (active.term.max(1), true);
        self.has_heard_active = true;
        if active.merit >= self.facts.merit {
            self.back(now);
        } else if self.duty() != Duty::Candidate {
            self.stand(now, true);
        }
    }

    /// Takes the next step, which must be due. Returns the message to send.
    pub(super) fn step(&mut self, now: Time) -> Option<Kind> {
        match self.state {
            State::Absent => self.due_at = NEVER,
            State::Backup { misses } if misses >= self.misses_max(now) => {
                if core::mem::take(&mut self.has_heard_active) {
                    self.damping.note_election(now);
                }
                self.has_lost_active = self.facts.has_polls;
                self.stand(now, true);
            }
            State::Backup { misses } => {
                (self.state, self.due_at) =
                    (State::Backup { misses: misses + 1 }, self.next_look(now));
                self.unanswered_polls =
                    self.unanswered_polls.saturating_add(self.facts.has_polls.into());
                return self.facts.has_polls.then_some(Kind::Poll);
            }
            State::Candidate { claims: CLAIMS, .. } => {
                self.term = self.term.saturating_add(self.has_predecessor.into());
                self.say_hello(now);
            }
            State::Candidate { claims, step_ms } => {
                (self.state, self.due_at) =
                    (State::Candidate { claims: claims + 1, step_ms }, now.plus_ms(step_ms));
                return Some(Kind::Claim);
            }
            State::Active { hello_at } => {
                let is_due = hello_at <= now;
                let hello_at = if is_due { now.plus_ms(HELLO_MS) } else { hello_at };
                self.is_followed &=
                    now < self.polled_at.plus_ms(PATIENT_POLLS * self.facts.poll_ms);
                self.due_at = if self.is_followed { self.next_look(now) } else { hello_at };
                self.state = State::Active { hello_at };
                self.unheard_hellos = self.unheard_hellos.saturating_add(is_due.into());
                self.proven_hellos = self.proven_hellos.saturating_sub(is_due.into());
                return is_due.then_some(Kind::Hello);
            }
        }
        None
    }
}
