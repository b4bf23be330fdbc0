//! The level of the cluster: asks the members which levels they know, and raises the level after an
//! upgrade.
//!
//! **Invariant:** The level never rises above what a member knows that may return. Test:
//! `the_level_rises_only_with_the_map_that_was_checked`.

use super::new_functions::needs_level_3;
use crate::chain::Chain;
use crate::config::node::NodeConfig;
use crate::service::join::last_settings::succession::SUCCESSION_LEVEL;
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::{NodeState, RELEASE};
use core::time::Duration;
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::questions::{Answer, MemberLevel, Question};
use nearstate_placement::system::settings::{LEVEL, SettingsCommand};
use nearstate_placement::system::{SystemCommand, SystemReply};
use nearstate_placement::{Map, Member};
use nearstate_store::host::clock::wall_ms;
use nearstate_store::mutant::{self, Mutant};

/// Timeout for a member's answer about its level.
const LEVEL_TIMEOUT: Duration = Duration::from_millis(500);
/// Times that the level is proposed again because the members have changed.
const RAISES_MAX: usize = 5;

/// Returns the level of the cluster, and the levels that its members know.
pub(crate) async fn levels(state: &NodeState) -> Answer {
    let level = state.cluster.view.settings().level;
    Answer::Levels { level, members: ask_levels(state, &state.cluster.view.map()).await }
}

/// Gives each new level to the chains that run. Never ends.
pub(crate) async fn tell_chains(state: &NodeState) {
    let mut settings = state.cluster.view.follow_settings();
    // The level may rise while a prepared chain is on its way to the pipes.
    let mut served = state.served.subscribe();
    loop {
        let level = settings.borrow_and_update().level;
        state.served().all().for_each(|it| it.chain.chain().set_level(level));
        // The node's state has the senders, so these waits cannot fail.
        tokio::select! {
            biased;
            _ = settings.changed() => {}
            _ = served.changed() => {}
        }
    }
}

/// Asks all members that may return what they know and have room for.
pub(crate) async fn ask_levels(state: &NodeState, map: &Map) -> Vec<MemberLevel> {
    let live = map.members.iter().filter(|member| member.state.is_live());
    futures::future::join_all(live.map(|member| ask_level(state, member))).await
}

async fn ask_level(state: &NodeState, member: &Member) -> MemberLevel {
    let silent = MemberLevel { member: member.label(), ..MemberLevel::default() };
    if member.id == state.cluster.me {
        return MemberLevel {
            level: Some(state.profile.level),
            release: RELEASE.to_owned(),
            settings: state.served().default.chain.version(),
            table_capacity: state.tables.room(),
            tables: state.tables.count(),
            timing: Some(state.profile.timing),
            ..silent
        };
    }
    let question = Question::Presence { from: None }.encode();
    let answer = state.cluster.call(member.id, question, LEVEL_TIMEOUT).await;
    let Some(answer) = answer else { return silent };
    match Answer::decode(&answer) {
        Ok(Answer::Presence(presence)) => MemberLevel {
            level: Some(presence.level),
            release: presence.release,
            settings: presence.settings,
            table_capacity: presence.table_capacity,
            tables: presence.tables,
            timing: presence.timing,
            ..silent
        },
        // Release 0.1.0 refuses the question.
        _ if Response::decode(&answer).is_ok() => MemberLevel { level: Some(0), ..silent },
        _ => silent,
    }
}

/// Returns the level of a new cluster: that of release 0.3.0 if an older node waits to join it.
///
/// So a restart of all nodes confirms no upgrade. A lower level would not take saved settings.
pub(crate) fn founding_level(config: &NodeConfig, chain: &Chain, has_older_joiner: bool) -> u32 {
    let suits_older = config.restore.is_none() && needs_level_3(&config.chain, chain).is_none();
    if has_older_joiner && suits_older { SUCCESSION_LEVEL } else { LEVEL }
}

/// Raises the cluster's level to the highest one that all members know, up to `highest`, and gives
/// the cluster its first settings. The founder does so before it writes the first map, so that no
/// node joins in between.
///
/// # Errors
/// Names the member that prevents it, or the reason why the system shard did not answer.
pub(crate) async fn raise_level(state: &NodeState, highest: u32) -> Result<(), Refusal> {
    for _ in 0..RAISES_MAX {
        let map = state.cluster.view.map();
        let members = ask_levels(state, &map).await;
        if let Some(silent) = members.iter().find(|member| member.level.is_none())
            && !mutant::is(Mutant::RaisesUnasked)
        {
            return Err(Refusal::for_now(format!(
                "{} does not answer, so its release is unknown: start it, or wait until the \
                 cluster has given it up",
                silent.member
            )));
        }
        let level = members.iter().filter_map(|member| member.level).min();
        let level = level.unwrap_or(state.profile.level).min(highest);
        let known = state.cluster.view.settings().level;
        if level <= known {
            let lowest = members.iter().find(|member| member.level == Some(level));
            return match lowest.filter(|_| level < LEVEL) {
                Some(lowest) => Err(Refusal::for_now(format!(
                    "{} knows no level above {level}: install this release on it first",
                    lowest.member
                ))),
                None if level == 0 => Ok(()),
                None => found_settings(state, known).await,
            };
        }
        match state
            .cluster
            .ask_system(SystemCommand::raise_level(level, map.epoch).encode())
            .await?
        {
            SystemReply::Done(_) => {
                tracing::info!(level, "the level of the cluster has risen");
                return found_settings(state, level).await;
            }
            // A member that has joined meanwhile may be of release 0.1.0, and own the shard.
            _ => tracing::debug!("the level was not raised: asks the members again"),
        }
    }
    Err(Refusal::for_now("the members keep changing; try again when all nodes are up"))
}

/// Gives the cluster its first settings, unless it has some. The cluster has this level.
async fn found_settings(state: &NodeState, level: u32) -> Result<(), Refusal> {
    if state.cluster.view.settings().first().is_none() {
        let document = state.profile.first_document.as_deref().unwrap_or_default();
        let formed_s = wall_ms() / 1000;
        let table_capacity = state.tables.room();
        let found =
            SettingsCommand::Found { document: document.to_owned(), formed_s, table_capacity };
        if let Err(refusal) = state.cluster.command_settings(&found).await {
            let cause = super::new_document::check_size(document, "").err();
            return Err(cause.map_or(refusal, |cause| {
                Refusal::for_good(format!(
                    "[chain] is too large: {cause}, and form the cluster anew"
                ))
            }));
        }
    }
    // This node's replica may apply the changes later than the owner's.
    let wait_ms = LEVEL_TIMEOUT.as_millis() as u32;
    state.cluster.view.newer_settings((level, 0), wait_ms).await;
    Ok(())
}
