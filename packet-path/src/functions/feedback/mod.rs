//! Feedback: weights, rate limits and blocks that follow the quality of backends and clients.
//!
//! Pipes measure (`sensors`), and services send `reports`. The system shard's owner gathers these
//! [`signals`], and its [`policy`] makes decisions. They are records of the cluster (`book`), and
//! each node gives them to its pipes. `service/feedback` has the tasks.
//!
//! **Invariant:** A decision affects only new flows, so no flow cache needs to know of it. Test:
//! `open_flows_outlast_weights_limits_and_blocks`.
//!
//! **Invariant:** All measurements lie in one tenant's chain, and a chain gets only its tenant's
//! decisions. Test: `tenants_with_the_same_addresses_share_nothing`.

pub mod book;
mod client_table;
pub mod decision;
mod gate;
pub mod orders;
pub mod policy;
pub mod reports;
mod sensors;
pub mod settings;
pub mod signals;
mod stopwatches;
#[cfg(test)]
mod tests;

use crate::chain::Chain;
use crate::extension::{Call, Definition, Halt, Loss, PacketFunction, Phase, SettingsError, Setup};
use crate::functions::balancer::load_balancer::segment;
use crate::functions::balancer::verdicts::BackendId;
use crate::nf::decisions::{BalancerStep, Decisions};
use crate::packet::headers::tcp::Segment;
use decision::{Action, Decision, Subject};
use gate::Gate;
use nearstate_placement::system::records::Records;
use nearstate_placement::{FlowTuple, Side};
use sensors::Sensors;
use settings::Settings;
use signals::Signals;
use std::sync::{Mutex, MutexGuard, PoisonError};

pub(super) static FEEDBACK: Definition = Definition::new(
    "feedback",
    "Lowers the weights of bad backends, and limits or blocks bad clients, for a time.",
    build,
)
.in_phase(Phase::Observation)
.states(&[gate::RATE])
.reasons(&[gate::BLOCKED, gate::LIMITED])
.losses(&[
    Loss::of_node("its measurements of some seconds; no decision"),
    Loss::of_majority("new flows of the limited clients that have their rate in the shard"),
    Loss::new("the system shard's majority", "no new decisions; the others last until they expire"),
]);

/// What a packet remembers over its passes, as bits of its memo.
mod memo {
    /// It opens a flow, and has counted for its client.
    pub(super) const OPENS: u32 = 1;
    /// It has passed its client's limit.
    pub(super) const HAS_PAID: u32 = 2;
    /// It ends a handshake.
    pub(super) const ESTABLISHES: u32 = 4;
}

/// The function of one chain. It lies around all others, and so sees client and backend.
#[derive(Debug)]
pub struct Feedback {
    pub settings: Settings,
    /// The backends of each service that have a weight.
    pub services: Vec<Vec<BackendId>>,
    sensors: Sensors,
    gate: Gate,
    /// The reports that this node has got since the last round. Pipes take neither lock.
    inbox: Mutex<Signals>,
    imposed: Mutex<Imposed>,
}

/// Which decisions the pipes have.
#[derive(Debug, Default)]
struct Imposed {
    revision: u64,
    decisions: Vec<Decision>,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let settings: Settings = setup.settings()?;
    let configs = setup.chain().services();
    settings.check(configs)?;
    let services = configs.iter().map(|service| {
        let weighted = service.backends.iter().filter(|backend| backend.weight > 0);
        weighted.map(|backend| BackendId::new(service, backend)).collect()
    });
    let feedback = Feedback {
        services: services.collect(),
        sensors: Sensors::new(configs),
        gate: Gate::new(&settings.never_block, setup),
        settings,
        inbox: Mutex::default(),
        imposed: Mutex::default(),
    };
    setup.wrap_all(feedback);
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded values are complete after every statement.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Feedback {
    /// Returns the function of a chain that lists it.
    pub fn of(chain: &Chain) -> Option<&Self> {
        chain.program()?.find()
    }

    /// Gives the pipes of `chain` the decisions that its tenant has now. `self` is its function.
    pub fn impose(&self, chain: &Chain, tenant: &str, records: &Records, now_s: u64) {
        let mut imposed = lock(&self.imposed);
        let is_current = imposed.decisions.iter().all(|it| it.lasts_at(now_s));
        if records.revision() <= imposed.revision && is_current {
            return;
        }
        let mut decisions = book::read(records, tenant);
        decisions.retain(|it| it.lasts_at(now_s) && it.is_followed_in(self.settings.mode));
        if decisions != imposed.decisions {
            self.gate.set(&decisions);
            for id in self.sensors.backends() {
                let percent = percent_of(id, &decisions);
                id.standing(chain).inspect(|standing| standing.set_percent(percent));
            }
        }
        *imposed = Imposed { revision: records.revision(), decisions };
    }

    /// Allocates the larger tables once a service has traffic, so that idle tenants need none.
    pub fn prepare(&self) {
        self.sensors.prepare();
    }

    /// Goes on with the round of the chain that this one replaces.
    pub fn inherit(&self, old: &Self) {
        let mut signals = self.sensors.inherit(&old.sensors);
        signals.merge(core::mem::take(&mut *lock(&old.inbox)));
        lock(&self.inbox).merge(signals);
    }

    /// Takes what this node has measured and been told since the last call.
    pub fn take_signals(&self) -> Signals {
        let mut signals = self.sensors.take();
        signals.merge(core::mem::take(&mut *lock(&self.inbox)));
        signals
    }

    /// Lets a client's packet open a flow, unless a decision forbids it.
    fn admit(&self, call: &mut Call<'_>, arrived: &FlowTuple) -> Result<(), Halt> {
        if *call.memo() & memo::OPENS == 0 {
            *call.memo() |= memo::OPENS;
            self.sensors.note_attempt(call, arrived);
        }
        // The source of a hairpin is the service's own address.
        if call.is_hairpin() { Ok(()) } else { self.gate.admit(call, arrived.source.address) }
    }
}

/// Returns the share of its weight that a backend keeps. Operators overrule the policy.
fn percent_of(backend: BackendId, decisions: &[Decision]) -> u8 {
    let own = decisions.iter().filter(|it| it.subject == Subject::Backend(backend));
    let ranked = own.filter_map(|it| match it.action {
        Action::Weight { percent } => Some((it.is_of_policy(), percent)),
        _ => None,
    });
    ranked.min().map_or(100, |(_, percent)| percent)
}

impl PacketFunction for Feedback {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let arrived = call.tuple();
        let is_inbound = call.side() == Side::Outside;
        // A refused SYN must take no unit of the firewall's limits.
        let is_syn = segment(call.packet()) == Some(Segment::Syn);
        if is_inbound && is_syn {
            self.admit(call, &arrived)?;
        }
        let ended = call.inner();
        if ended.is_err_and(|halt| halt.dropped_as().is_some()) {
            return ended;
        }
        let Decisions { opens_flow, balancing, .. } = *call.decisions();
        if ended.is_ok() && !call.has_requests() {
            self.sensors.note_leaving(call, &arrived);
        } else if is_inbound && !is_syn {
            if opens_flow || balancing == Some(BalancerStep::Opens) {
                self.admit(call, &arrived)?;
            } else if balancing == Some(BalancerStep::Establishes) {
                *call.memo() |= memo::ESTABLISHES;
            }
        }
        ended
    }
}
