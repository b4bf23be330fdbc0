//! Searches for members of a cluster, until a founder knows whether it joins a cluster or forms
//! one.
//!
//! It asks at all addresses where members may be. The edge: connects, and waits between two rounds.
//! [`super::form_or_join`] decides what the answers mean.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two rounds")]

use super::before_join::BeforeJoinServer;
use super::form_or_join::{
    Finding, Findings, FormerCluster, Founder, Step, Successor, UnusedAddresses, Wait,
    has_older_joiner, reported_members,
};
use super::seed_addresses::SeedAddresses;
use crate::service::state::error::NodeError;
use futures::future::join_all;
use nearstate_placement::limits::MEMBERS_MAX;
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::questions::{Answer, Neighbour, Presence, Question};
use nearstate_store::Time;
use nearstate_store::host::clock::boot_now;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::server::client::{Client, ConnectError, Wanted};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for a connection, and for an answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between the first two rounds. Each later pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a founder continues to search if it has found a node that will never let it join. This
/// is longer than the interval in which a service manager counts failures, so that the manager
/// starts the node again.
const BLOCKED_TIMEOUT_MS: u64 = 12_000;

/// The decision of a founder.
#[derive(Debug)]
pub(crate) enum Decision {
    /// It joins the cluster with members at these addresses.
    Joins(Vec<SocketAddr>),
    /// It forms a cluster that replaces these.
    Forms { replaces: Vec<u64>, has_older_joiner: bool },
    /// An operator has changed what it knows of its earlier cluster. It must read that again.
    Outdated,
}

/// Searches at the seeds, at these addresses, and at those of members that other nodes report,
/// until the decision is clear or `is_outdated`.
///
/// # Errors
/// [`NodeError::Barred`] if a node refuses to talk to this one for longer than a change of the key
/// takes.
pub(crate) async fn search(
    mut founder: Founder,
    seeds: &SeedAddresses,
    cluster: &Wanted,
    mut addresses: BTreeSet<SocketAddr>,
    server: &BeforeJoinServer,
    is_outdated: impl Fn() -> bool,
) -> Result<Decision, NodeError> {
    let mut claims = false;
    let mut pause = PAUSE_MIN;
    let mut wait_log = WaitLog::default();
    let mut unused = UnusedAddresses::default();
    loop {
        if is_outdated() {
            server.claim(false);
            return Ok(Decision::Outdated);
        }
        let named = seeds.look_up().await;
        let needed: BTreeSet<_> =
            addresses.iter().chain(named.seeds.iter().flatten()).copied().collect();
        let mut places = needed.clone();
        places.extend(named.beside_own.iter().copied().chain(server.callers()));
        places.remove(&server.address);
        let mut findings = ask_all(cluster, &places, &QUESTION).await;
        // A member that is cut off may be behind a name for all nodes.
        let may_be_member = |at: &SocketAddr, found: &Finding| {
            named.beside_own.contains(at) && *found != Finding::Nothing
        };
        findings.retain(|at, found| {
            needed.contains(at) || found.presence().is_some() || may_be_member(at, found)
        });
        unused.record(&mut findings);
        founder.seeds =
            named.seeds.iter().filter_map(|seed| choose_address(seed, &findings)).collect();
        founder.unknown = named.unknown;
        let known = addresses.len();
        let reported = reported_members(&findings).map(|member| member.address);
        addresses.extend(reported.filter(|it| *it != server.address).take(MEMBERS_MAX));
        if addresses.len() > known && known < MEMBERS_MAX {
            continue;
        }
        founder.ignore_vacated(&mut findings);
        match founder.decide(claims, &findings) {
            Step::Join => return Ok(Decision::Joins(members_first(&findings))),
            Step::Form(replaces) => {
                let has_older_joiner = has_older_joiner(&findings);
                return Ok(Decision::Forms { replaces, has_older_joiner });
            }
            Step::Claim => {
                claims = true;
                server.claim(true);
                continue;
            }
            Step::Wait(wait) => {
                claims = wait.claims;
                server.claim(claims);
                wait_log.wait(boot_now(), wait)?;
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Returns an address of a seed where something was found, or its first address.
fn choose_address(seed: &[SocketAddr], findings: &Findings) -> Option<SocketAddr> {
    let is_busy =
        |at: &&SocketAddr| findings.get(at).is_some_and(|found| *found != Finding::Nothing);
    seed.iter().find(is_busy).or_else(|| seed.first()).copied()
}

/// What a waiting founder has logged, and since when it waits in vain.
#[derive(Default)]
struct WaitLog {
    /// The silent addresses, and the other reasons.
    told: (Vec<SocketAddr>, Vec<String>),
    blocked_since: Option<Time>,
}

impl WaitLog {
    /// Logs why the founder waits, whenever the reasons change. The error of a silent address may
    /// change in each round, so it does not count.
    fn wait(&mut self, now: Time, wait: Wait) -> Result<(), NodeError> {
        let words = wait.words();
        let since = self.blocked_since.get_or_insert(now);
        if !wait.is_blocked {
            self.blocked_since = None;
        } else if now >= since.plus_ms(BLOCKED_TIMEOUT_MS) {
            return Err(NodeError::Barred(words));
        }
        let told = (wait.silent.into_keys().collect(), wait.reasons);
        if told != self.told {
            tracing::warn!(
                "forms no cluster, because one may exist: {words}. This node looks again every \
                 second, and joins or forms as soon as it is clear. If these nodes have ended for \
                 good, `nearstate start-anew` on this host lets it form a new cluster without them"
            );
            self.told = told;
        }
        Ok(())
    }
}

/// Returns all addresses, those of members first.
fn members_first(findings: &Findings) -> Vec<SocketAddr> {
    let is_member = |found: &Finding| matches!(found, Finding::Member(_));
    let mut all: Vec<_> = findings.iter().map(|(at, found)| (!is_member(found), *at)).collect();
    all.sort_unstable();
    all.into_iter().map(|(_, address)| address).collect()
}

/// Returns the replacement of a cluster that a node was in, if that has ended.
pub(crate) async fn successor(
    former: &FormerCluster,
    cluster: &Wanted,
    seeds: &[SocketAddr],
) -> Option<Successor> {
    let others = former.others.iter().flatten().map(|other| other.address);
    let addresses = seeds.iter().copied().chain(others).collect();
    former.successor(&ask_all(cluster, &addresses, &QUESTION).await)
}

/// The question of nodes that are no members.
const QUESTION: Question = Question::Presence { from: None };

/// Asks at all addresses at once.
pub(crate) async fn ask_all(
    cluster: &Wanted,
    addresses: &BTreeSet<SocketAddr>,
    question: &Question,
) -> Findings {
    let question = question.encode();
    let ask = |at: &SocketAddr| {
        let at = *at;
        let question = question.clone();
        async move { (at, ask_one(cluster, at, question).await) }
    };
    join_all(addresses.iter().map(ask)).await.into_iter().collect()
}

/// Whether a node that is still starting is to form the cluster. Tells it where the caller listens,
/// if that is given.
pub(crate) async fn is_founder(client: &Client, caller: Option<Neighbour>) -> bool {
    let from = caller.map(|own| {
        Box::new(Presence { name: own.name.clone(), members: vec![own], ..Presence::default() })
    });
    let answer = client.call(Question::Presence { from }.encode(), TIMEOUT).await;
    answer.is_ok_and(|answer| {
        matches!(Answer::decode(&answer), Ok(Answer::Presence(presence)) if presence.founds)
    })
}

/// Asks at one address, for members of any cluster of this name.
async fn ask_one(cluster: &Wanted, address: SocketAddr, question: Vec<u8>) -> Finding {
    let wanted = Wanted { lineage: 0, ..cluster.clone() };
    let client = match Client::connect_to(wanted, address, TIMEOUT).await {
        Ok(client) => client,
        Err(error) => return finding_of_error(&error),
    };
    match client.call(question, TIMEOUT).await {
        Err(error) => Finding::Unclear(format!("{address} does not answer: {error}")),
        Ok(answer) => finding_of_answer(address, &client, &answer),
    }
}

fn finding_of_error(error: &ConnectError) -> Finding {
    if mutant::is(Mutant::SilenceIsNothing) && !error.is_stranger() {
        return Finding::Nothing;
    }
    match error {
        ConnectError::Io { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
            Finding::Nothing
        }
        ConnectError::Mute(_) => Finding::Silent(error.to_string()),
        _ if error.is_stranger() => Finding::Incompatible(error.to_string()),
        _ => Finding::Unclear(error.to_string()),
    }
}

fn finding_of_answer(address: SocketAddr, client: &Client, answer: &[u8]) -> Finding {
    match Answer::decode(answer) {
        Ok(Answer::Presence(presence)) if presence.is_member => Finding::Member(presence),
        Ok(Answer::Presence(presence)) => Finding::Starting(presence),
        Ok(_) => Finding::Unclear(format!("{address} answers another question")),
        // A node of a version that does not know the question answers only if it is a member.
        Err(_) if Response::decode(answer).is_ok() => {
            Finding::Member(Presence { lineage: client.lineage(), ..Presence::default() })
        }
        Err(error) => Finding::Unclear(format!("{address} answers what cannot be read: {error}")),
    }
}
