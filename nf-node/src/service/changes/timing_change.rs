//! Admits nodes with other timing to a running cluster, so that an operator can change it node by
//! node.
//!
//! **Invariant:** No owner uses its lease for longer than any voter waits (promise P2). A node is
//! admitted only if its timing fits that of every member that may return. The settings have the
//! bounds of all members, and a node outside of them ends. Test:
//! `the_timing_of_a_running_cluster_changes_in_two_passes`.

use super::cluster_level::ask_levels;
use crate::config::address_plan::AddressPlan;
use crate::service::messages::refusal::Refusal;
use crate::service::state::error::NodeError;
use crate::service::state::node_state::NodeState;
use crate::service::state::system_view::SystemView;
use nearstate_placement::timing_bounds::TimingBounds;

/// Checks that a node with this timing fits all other members, and records the new bounds.
///
/// # Errors
/// Names the member that does not fit, or does not answer.
pub(crate) async fn admit_timing(
    state: &NodeState,
    name: &str,
    timing: TimingBounds,
) -> Result<(), Refusal> {
    let settings = state.cluster.view.settings();
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    // Without recorded bounds, all members fit a node that fits this one.
    if plan.timing.unwrap_or(state.profile.timing).contain(timing) {
        return Ok(());
    }
    let mut map = (*state.cluster.view.map()).clone();
    map.members.retain(|member| member.name != name);
    let mut all = timing;
    for member in ask_levels(state, &map).await {
        let Some(theirs) = member.timing else {
            let told = format!(
                "{} does not answer, so its timing is unknown: start it, or wait until the \
                 cluster has given it up",
                member.member
            );
            return Err(Refusal::for_now(told));
        };
        if let Some(conflict) = theirs.and(timing).conflict() {
            return Err(Refusal::for_good(format!("with {}, {conflict}", member.member)));
        }
        all = all.and(theirs);
    }
    let next = AddressPlan { timing: Some(all), ..plan };
    let note = format!("timing of {name}");
    state.cluster.apply_plan(&settings, &next, note).await.map(drop)
}

/// Waits until the cluster has members that this node's timing does not fit. That happens only if
/// two nodes with different timing join at the same moment.
pub(crate) async fn watch(view: &SystemView, timing: TimingBounds) -> NodeError {
    let mut all = view.follow_settings();
    loop {
        let settings = all.borrow_and_update().clone();
        let bounds = AddressPlan::from_text(&settings.address_plan).ok().and_then(|it| it.timing);
        let conflict = bounds.and_then(|bounds| bounds.and(timing).conflict());
        if let Some(conflict) = conflict {
            return NodeError::OtherTiming(conflict);
        }
        if all.changed().await.is_err() {
            return core::future::pending().await;
        }
    }
}
