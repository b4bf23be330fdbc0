//! NAT records: which subscriber had an external port at a time.
//!
//! Every replica writes what it applies to daily files, with the time of its own host. That time is
//! only an upper bound, because a replica may lag. So once a second the node asks the owners how
//! far their logs have come, catches up, and writes a *mark*: all that had happened before the
//! question is in the lines above. A change lies between the mark before it and its own time. The
//! answers also carry the owners' clocks. No time of a shard's own clock is used.
//!
//! **Invariant:** A verdict `held` or `free` is true for the whole period of the question, if the
//! clocks of most nodes are within [`CLOCK_ERROR_MS`] of UTC. Test:
//! `no_verdict_is_wrong_despite_lagging_replicas_restarts_and_bad_clocks`.

mod book;
mod export;
mod files;
mod holdings;
mod line;
mod loss_mark;
pub(crate) mod messages;
mod recorder;
mod search;
mod sightings;
mod status;
#[cfg(test)]
mod tests;
mod verdict;
mod writer;

pub(crate) use holdings::Tenants;
pub use line::{Holding, HoldingKind, is_record_line};
pub use messages::{NatQuestion, PortQuery, Tenure, Testimony};
pub use recorder::record_alone;
pub(crate) use recorder::{Outlook, Progress, ROUND, Recorder};
pub(crate) use status::RecordsStatus;
pub use verdict::{Judgement, Verdict};

/// How far a node's clock may be from UTC. Each question is widened by this time.
pub const CLOCK_ERROR_MS: u64 = 1_000;
/// Longest period of a question: a day on which the clocks change, with a margin of an hour.
pub const PERIOD_MS_MAX: u64 = 27 * 3_600_000;
/// The number under which static mappings are recorded. They are settings of the system shard.
const STATIC_SHARD: u16 = 0;
