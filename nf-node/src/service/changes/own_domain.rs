//! Keeps the failure domain of this node's configuration in the records of the cluster.

use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_placement::system::records::RecordRefusal;
use tokio::time::timeout;

/// Time until a change that has not taken effect is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Records the domain whenever the records have another one for this node's name. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let NodeState { profile, cluster, .. } = state;
    let mut records = cluster.view.follow_records();
    let mut told = None;
    loop {
        records.mark_unchanged();
        let domain = profile.domain.as_deref();
        let change = cluster.preferences().set_domain(&cluster.view.map(), &profile.name, domain);
        let Some(change) = change else {
            // The view has the sender, so the wait cannot fail.
            let _ = records.changed().await;
            continue;
        };
        let refusal: Option<RecordRefusal> =
            cluster.change_records(&change).await.ok().and_then(Result::err);
        if let Some(reason) = refusal.filter(|it| told.as_ref() != Some(it)) {
            tracing::warn!(%reason, "the planner does not know this node's `domain` yet");
            told = Some(reason);
        }
        let _ = timeout(RETRY_AFTER, records.changed()).await;
    }
}
