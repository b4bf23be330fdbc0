//! The tenants of a cluster at one node: their changes, their chains, their rates and their usage.
//!
//! A cluster that has never had a tenant only asks for the first one.

mod admission;
mod changes;
mod customers;
mod edge_changes;
mod edge_status;
mod installer;
mod live_roster;
pub(crate) mod live_settings;
mod meter;
mod rollback;
mod room;
mod shares;
mod status;
mod terms_keeper;
#[cfg(test)]
mod tests;

pub(crate) use edge_status::{counts as edge_counts, events as edge_events};
pub(crate) use installer::{InstalledPipe, Installer};
pub(crate) use live_roster::LiveRoster;
pub(crate) use meter::Meter;
pub(crate) use status::of_node;

use crate::service::messages::control_message::Caller;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{TenantAnswer, TenantQuestion};
use crate::service::state::node_state::NodeState;
use crate::service::state::tenant_state::TENANTS_LEVEL;
use core::time::Duration;

/// How long the owner of the system shard may wait for a change before it answers.
const ROSTER_WAIT_MS: u32 = 5_000;
/// Pause after it has not answered.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Runs all tasks for tenants. Never ends.
pub(crate) async fn run(state: &NodeState, roster: &mut LiveRoster, meter: &Meter) {
    tokio::select! {
        () = follow_roster(state) => {}
        () = roster.run(state) => {}
        () = terms_keeper::run(state) => {}
        () = shares::run(state) => {}
        () = rollback::run(state) => {}
        () = meter.run(state) => {}
    }
}

/// Never ends.
pub(crate) async fn follow_roster(state: &NodeState) {
    let NodeState { cluster, tenants, .. } = state;
    // The view has the senders, so the waits cannot fail.
    let _ = cluster.view.follow_settings().wait_for(|it| it.level >= TENANTS_LEVEL).await;
    loop {
        tokio::select! {
            fetched = tenants.fetch(cluster, ROSTER_WAIT_MS) => if fetched.is_err() {
                pause(RETRY_PAUSE).await;
            },
            () = cluster.until_other_system_owner() => {}
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the edge: the tasks have their beats")]
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Answers a question. `is_durable` says whether the node keeps its logs on a disk.
pub(crate) async fn answer(
    state: &NodeState,
    caller: Caller,
    is_durable: bool,
    question: TenantQuestion,
) -> Result<TenantAnswer, Refusal> {
    let cluster = &state.cluster;
    Ok(match question {
        TenantQuestion::Pages(question) => TenantAnswer::Pages(match caller {
            Caller::Node(_) => cluster.view.answer_pages(&question).await,
            Caller::Client => cluster.ask_pages(question).await?,
        }),
        TenantQuestion::ApplyTenant(change) => {
            TenantAnswer::TenantChanged(changes::apply(state, change, is_durable).await?)
        }
        TenantQuestion::RemoveTenant { name } => {
            TenantAnswer::TenantChanged(changes::remove(state, name, None).await?)
        }
        TenantQuestion::ConfirmTenant { name, deadline_ms, is_by_tenant } => {
            let outcome = rollback::confirm(state, name, deadline_ms, is_by_tenant).await?;
            TenantAnswer::TenantChanged(outcome)
        }
        TenantQuestion::ApplyEdge(change) => {
            TenantAnswer::TenantChanged(edge_changes::apply(state, change, is_durable).await?)
        }
        TenantQuestion::RemoveEdge {} => {
            TenantAnswer::TenantChanged(edge_changes::remove(state, None).await?)
        }
        TenantQuestion::RemoveVersion { name, version } => {
            TenantAnswer::TenantChanged(match name {
                Some(name) => changes::remove(state, name, Some(version)).await?,
                None => edge_changes::remove(state, Some(version)).await?,
            })
        }
        TenantQuestion::Edge(question) => {
            TenantAnswer::Edge(edge_status::answer(state, question).await?)
        }
        TenantQuestion::StartMetering {} => {
            TenantAnswer::TenantChanged(changes::start_metering(state, is_durable).await?)
        }
        TenantQuestion::Tenants { name, revision } => {
            TenantAnswer::Tenants(status::of_node(state, name.as_deref(), revision).await)
        }
        TenantQuestion::TenantDemands(own) => {
            let member = caller.node().ok_or_else(|| Refusal::for_good("only members have any"))?;
            TenantAnswer::TenantDemands(shares::exchange(state, member, own).await)
        }
    })
}
