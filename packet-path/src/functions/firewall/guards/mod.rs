//! Parts of the firewall that guard hosts and tables: limits, a half-open budget and window checks.
//!
//! Each part wraps the firewall, and compares the flow's entry with what the firewall wants to
//! write (`passage`). `docs/limits.md` is the manual.

mod admission;
mod claim;
mod dead_backend;
mod half_open;
mod ledger;
mod limit;
mod passage;
#[cfg(test)]
mod tests;
mod window;
mod window_check;

pub use ledger::LimitUnit;

use crate::extension::{Definition, Loss, Phase};

/// Limits of connections and rates, and the budget of half-open connections.
pub(crate) static LIMITS: Definition = Definition::new(
    "limits",
    "Limits open, new and half-open connections in the whole cluster.",
    admission::build,
)
.in_phase(Phase::Limits)
.part_of("firewall")
.states(&[ledger::COUNT, ledger::UNIT, ledger::RATE])
.counters(&[limit::ADMITTED, admission::SKIPPED])
.reasons(&[limit::TOO_MANY, limit::TOO_FAST, limit::BUDGET_FULL])
.losses(&[
    Loss::of_node("no count; a unit that it took for an unsent packet is free after its lifetime"),
    Loss::of_majority("connections that count in that shard cannot open or close; their data pass"),
]);

/// The short lifetimes under the budget. It must lie around all functions with entries for flows.
pub(crate) static HALF_OPEN: Definition = Definition::new(
    "half-open",
    "Lets the entries of unfinished TCP handshakes expire soon, in all functions.",
    half_open::build,
)
.in_phase(Phase::Lifetimes)
.part_of("firewall");

/// The checks of TCP's numbers.
pub(crate) static TCP_WINDOW: Definition = Definition::new(
    "tcp-window",
    "Drops TCP segments whose numbers are far from their connection's windows.",
    window_check::build,
)
.in_phase(Phase::Windows)
.part_of("firewall")
.counters(&[window_check::MOVES, window_check::GIVEN_UP])
.reasons(&[window_check::OUTSIDE])
.losses(&[Loss::of_node("nothing: the windows are a part of the firewall's entries")]);
