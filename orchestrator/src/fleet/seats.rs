//! Chooses the seat for another node, and the node that a smaller cluster gives up. Pure.
//!
//! A name always means the same host and address. So steerers, Prometheus and durable files can
//! rely on it, and the host itself prevents a second node of that name.

use super::policy::FleetPolicy;
use super::survey::Survey;
use crate::launcher::host::Resources;
use core::cmp::Reverse;
use nearstate_store::Time;
use std::net::SocketAddr;

/// Room for one node on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seat {
    /// Name of the node: that of the host, from the second seat on with the number.
    pub(super) name: String,
    /// Position of the host in the policy.
    pub(super) host: usize,
    /// Number of the seat on its host, from 1.
    pub(super) number: u16,
    pub(super) listen: SocketAddr,
}

impl Seat {
    pub(super) fn new(host: usize, host_name: &str, index: u16, listen: SocketAddr) -> Self {
        let number = index + 1;
        let name = if index == 0 { host_name.to_owned() } else { format!("{host_name}-{number}") };
        Self { name, host, number, listen }
    }
}

/// How good a seat is, apart from its own node. Fields compare in their order, and less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Crowding {
    nodes_in_domain: usize,
    free_millicores: Reverse<i64>,
    free_memory_mib: Reverse<i64>,
}

/// The seats of a policy, and those that are taken.
pub(super) struct Seating<'a> {
    pub(super) policy: &'a FleetPolicy,
    pub(super) survey: &'a Survey,
    pub(super) taken: &'a [String],
}

impl<'a> Seating<'a> {
    /// Returns the best free seat on a host that answers and has room.
    pub(super) fn best_free(&self, now: Time) -> Option<&'a Seat> {
        let is_free = |seat: &&Seat| {
            !self.taken.contains(&seat.name) && !self.survey.keeps_failing(&seat.name, now)
        };
        let fitting = self.policy.seats.iter().filter(is_free).filter_map(|seat| {
            let crowding = self.crowding(seat)?;
            let fits = crowding.free_millicores.0 >= 0 && crowding.free_memory_mib.0 >= 0;
            fits.then_some((crowding, seat))
        });
        fitting.min_by_key(|(crowding, _)| *crowding).map(|(_, seat)| seat)
    }

    /// Returns the worst taken seat on a host that answers.
    pub(super) fn worst_taken(&self) -> Option<&'a Seat> {
        let known = self.taken_seats().filter_map(|seat| Some((self.crowding(seat)?, seat)));
        known.max_by_key(|(crowding, _)| *crowding).map(|(_, seat)| seat)
    }

    fn taken_seats(&self) -> impl Iterator<Item = &'a Seat> {
        self.policy.seats.iter().filter(|seat| self.taken.contains(&seat.name))
    }

    /// Returns what remains with a node on this seat. `None` if its host does not answer.
    fn crowding(&self, seat: &Seat) -> Option<Crowding> {
        let host = &self.policy.hosts[seat.host];
        let reported = self.survey.resources(seat.host)?;
        let others = || self.taken_seats().filter(|other| other.name != seat.name);
        let nodes = 1 + others().filter(|other| other.host == seat.host).count() as i64;
        let Resources { cores, memory_mib } = self.policy.reserved;
        let milli = |cores: f64| (cores * 1000.0).round() as i64;
        let all_cores = host.cores.unwrap_or(reported.cores);
        let all_memory_mib = host.memory_mib.unwrap_or(reported.memory_mib).min(1 << 40);
        let is_in_domain = |other: &&Seat| self.policy.hosts[other.host].domain == host.domain;
        Some(Crowding {
            nodes_in_domain: others().filter(is_in_domain).count(),
            free_millicores: Reverse(milli(all_cores).saturating_sub(nodes * milli(cores))),
            free_memory_mib: Reverse(all_memory_mib as i64 - nodes * memory_mib as i64),
        })
    }
}
