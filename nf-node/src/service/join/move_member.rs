//! Tells the cluster that a durable node has returned at another address, with other packet ports
//! or with other timing.
//!
//! The other nodes connect to the address in the map, so the node asks members as a client. If none
//! can record the address, for example because all have moved, the node starts all the same, and
//! records it once it has found a majority. The edge: connects, and pauses between retries.
#![expect(clippy::disallowed_methods, reason = "the edge: pauses between retries")]

use super::identity_file::Life;
use super::seed_addresses::SeedAddresses;
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::{Map, Member};
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::client::{Client, Wanted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Words in the refusal of a member that is connected to another process with the node's id.
/// Release 0.2.0 has the same.
pub(crate) const STILL_ANSWERS: &str = "still answers at";
/// Timeout for a connection. Old addresses are often silent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for one member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for all retries. The cluster may just be electing a leader.
const MOVE_TIMEOUT_MS: u64 = 30_000;
/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(200);

/// The address and the ports with which a durable node has returned.
#[derive(Clone, Debug)]
pub(crate) struct NewAddress {
    pub(crate) node: NodeId,
    pub(crate) address: SocketAddr,
    pub(crate) ports: Vec<String>,
}

impl NewAddress {
    pub(crate) fn of(life: &Life) -> Self {
        Self { node: life.node, address: life.listen, ports: life.ports.clone() }
    }

    /// Whether a member of a map has this address and these ports.
    pub(crate) fn is_that_of(&self, member: &Member) -> bool {
        (member.address, &member.ports) == (self.address, &self.ports)
    }

    /// Returns the question that asks a member to record them.
    pub(crate) fn question(&self) -> Question {
        let Self { node, address, ports } = self.clone();
        Question::MoveMember { node: node.0, address, ports }
    }
}

/// A durable node that returns, and the places where it asks for members.
pub(super) struct ReturningNode<'a> {
    /// The cluster, with its lineage.
    cluster: Wanted,
    /// The newest map that the node knows.
    map: &'a Map,
    seeds: SeedAddresses,
    /// The identity that its last process had.
    before: &'a Life,
}

/// The result of asking at all addresses once.
enum Round {
    /// A member has recorded the change.
    Recorded,
    /// Another process with this node's id runs.
    Twin(String),
    /// A member has refused the change for good.
    Refused(String),
    /// No member can record the change now.
    NoAnswer(String),
}

impl<'a> ReturningNode<'a> {
    /// Describes a node that listens at `address` now.
    pub(super) fn new(
        config: &NodeConfig,
        cluster: &Wanted,
        before: &'a Life,
        map: &'a Map,
        address: SocketAddr,
    ) -> Self {
        let cluster = Wanted { lineage: before.lineage, ..cluster.clone() };
        Self { cluster, map, seeds: SeedAddresses::of(config, address), before }
    }

    /// Tries to record the node's address and ports in the map, if they have changed.
    ///
    /// # Errors
    /// If another process with the node's id continues to run. Both would vote (promise P6).
    pub(super) async fn move_to(&self, new: &NewAddress) -> Result<(), NodeError> {
        if (self.before.listen, &self.before.ports) == (new.address, &new.ports) {
            return Ok(());
        }
        match self.ask_while(&new.question(), |round| matches!(round, Round::Twin(_))).await {
            Round::Recorded => {}
            Round::Twin(why) => return Err(NodeError::NotMoved(why)),
            Round::Refused(why) | Round::NoAnswer(why) => tracing::info!(
                "this node has another `listen` or `port` than the cluster knows, and will record \
                 that once it has found a majority through its seeds: {why}"
            ),
        }
        Ok(())
    }

    /// Waits until the cluster has accepted the node's new timing.
    ///
    /// # Errors
    /// If it does not fit that of another member, or no member answers in time.
    pub(super) async fn admit_timing(&self, config: &NodeConfig) -> Result<(), NodeError> {
        let name = config.name.clone();
        let timing = config.timing().into();
        let question = Question::AdmitTiming { name, timing };
        let is_other = |member: &Member| member.id != self.before.node && member.state.is_live();
        let has_others = self.map.members.iter().any(is_other);
        let may_pass = |round: &Round| has_others && !matches!(round, Round::Refused(_));
        match self.ask_while(&question, may_pass).await {
            Round::Recorded => Ok(()),
            Round::Twin(why) | Round::Refused(why) | Round::NoAnswer(why) => {
                Err(NodeError::OtherTiming(why))
            }
        }
    }

    /// Asks again while an obstacle may pass, until the timeout. Returns the last round.
    async fn ask_while(&self, question: &Question, may_pass: impl Fn(&Round) -> bool) -> Round {
        let give_up = boot_now().plus_ms(MOVE_TIMEOUT_MS);
        let mut logged = String::new();
        loop {
            let round = self.ask_all(question).await;
            let (Round::Twin(why) | Round::Refused(why) | Round::NoAnswer(why)) = &round else {
                tracing::info!("the cluster knows the new configuration of this node");
                return round;
            };
            if !may_pass(&round) || boot_now() >= give_up {
                return round;
            }
            if *why != logged {
                tracing::info!("waits until the cluster records this node's configuration: {why}");
                logged.clone_from(why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Connects to the seeds, the members and the node's own last address at once. Then it asks
    /// one member after the other, so that the change gets into the log once.
    async fn ask_all(&self, question: &Question) -> Round {
        let live = self.map.members.iter().filter(|member| member.state.is_live());
        let mut addresses: BTreeSet<_> = live.map(|member| member.address).collect();
        addresses.extend(self.seeds.look_up().await.addresses());
        addresses.insert(self.before.listen);
        addresses.remove(&self.seeds.own);
        let connect = |address| async move {
            (address, Client::connect_to(self.cluster.clone(), address, CONNECT_TIMEOUT).await)
        };
        let mut connections: FuturesUnordered<_> = addresses.into_iter().map(connect).collect();
        let mut round = Round::NoAnswer("no other member answers".to_owned());
        while let Some((address, client)) = connections.next().await {
            let Some(client) = client.ok().filter(|it| it.node() != NodeId(0)) else { continue };
            if client.node() == self.before.node {
                return Round::Twin(format!("it {STILL_ANSWERS} {address}"));
            }
            let answer = client.call(question.encode(), MEMBER_TIMEOUT).await;
            round = match answer.map(|answer| Answer::decode(&answer)) {
                Ok(Ok(Answer::Ordered { .. })) => return Round::Recorded,
                Ok(Ok(Answer::Refused { reason, retry: false })) => return Round::Refused(reason),
                Ok(Ok(Answer::Refused { reason, .. })) if reason.contains(STILL_ANSWERS) => {
                    return Round::Twin(reason);
                }
                Ok(Ok(Answer::Refused { reason, .. })) => Round::NoAnswer(reason),
                Ok(_) => Round::NoAnswer(format!("{address} gave an unexpected answer")),
                Err(error) => Round::NoAnswer(format!("{address} does not answer: {error}")),
            };
        }
        round
    }
}
