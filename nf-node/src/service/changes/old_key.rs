//! Ends the old cluster key at a node that has missed the last step of a key change.
//!
//! Such a node was down, was not reloaded, or has an earlier key file. It knows the new key, so it
//! serves like the others, and the old key would open the whole cluster through it. While a node
//! has both keys, it therefore tries them at the other members. The edge: connects and pauses.
#![expect(clippy::disallowed_methods, reason = "the edge: pauses between checks")]

use crate::service::state::control::Control;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::Member;
use nearstate_store::ClusterKey;
use nearstate_store::net::cluster_key::KeySuccession;
use nearstate_store::server::client::{Client, ConnectError, Wanted};
use std::time::Duration;

/// Pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a connection to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses the old key as soon as another member does. Never ends.
pub(crate) async fn follow_removal(control: &Control, cluster: Wanted) {
    let Some(in_use) = &cluster.key else { return core::future::pending().await };
    loop {
        // At level 0, members of release 0.1.0 get the new key by one restart after the other.
        if control.view.settings().level > 0
            && let Some(keys) = in_use.succession()
            && let Some(member) = member_without_old_key(control, &cluster, &keys).await
            // A reload may have changed the keys meanwhile.
            && in_use.succession().as_ref() == Some(&keys)
        {
            control.store.change_key(&keys.newer);
            tracing::warn!(
                key = keys.older.names().concat(),
                "refuses the old cluster key from now on, as {member} does: check that this node's \
                 key file is the newest one"
            );
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the label of a member that refuses the old key and accepts the new one.
async fn member_without_old_key(
    control: &Control,
    cluster: &Wanted,
    keys: &KeySuccession,
) -> Option<String> {
    let map = control.view.map();
    let connect = |member: &Member, key: &ClusterKey| {
        let wanted = Wanted { lineage: map.lineage, key: Some(key.clone()), ..*cluster };
        Client::connect_to(wanted, member.address, CONNECT_TIMEOUT)
    };
    let mut checks = FuturesUnordered::new();
    for member in map.members.iter().filter(|it| it.id != control.me && it.state.is_live()) {
        checks.push(async move {
            let refuses_old = matches!(
                connect(member, &keys.older).await,
                Err(ConnectError::Refused { reason, .. }) if reason.is_about_keys()
            );
            (refuses_old && connect(member, &keys.newer).await.is_ok()).then(|| member.label())
        });
    }
    while let Some(found) = checks.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Refuses a key file that would make the old key valid again. `in_use` names the node's keys.
pub(super) fn check_file(in_file: &ClusterKey, in_use: &[String]) -> Result<(), String> {
    match in_file.succession() {
        Some(KeySuccession { older, newer, .. }) if newer.names() == in_use => Err(format!(
            "its key file still has the old key {}, which the cluster has removed: copy the newest \
             key file to this node",
            older.names().concat()
        )),
        _ => Ok(()),
    }
}
