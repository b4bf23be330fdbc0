//! Decides what the map should be, and makes the Raft groups match it.
//!
//! Pure code judges the members ([`membership`]), plans the next map ([`planner`], [`growth`]) and
//! chooses a leader's next step ([`reconcile`]). It follows the [`preferences`] of operators, and
//! [`rebalance`] divides measured load. Only [`service`] and [`mover`] act.

pub mod difference;
pub mod forecast;
pub mod growth;
mod log_words;
pub mod membership;
pub mod mover;
pub mod planner;
pub mod preferences;
pub mod rebalance;
pub mod reconcile;
pub mod service;
pub mod stalls;
#[cfg(test)]
mod test_cluster;
