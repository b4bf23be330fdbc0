//! The record that says whether the cluster or the old gateway has the addresses.

use crate::cli::setup::Fallible;
use futures::future::join_all;
use nearstate_control::{ClusterClient, RecordsError};
use nearstate_nf_node::service::take_over::{SILENCE_KEY, TakeOverQuestion};
use nearstate_placement::system::records::{RecordChange, RecordRefusal};
use std::time::{Duration, Instant};

const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// Silences all nodes. Returns the revision that [`end`] expects.
pub(super) async fn begin(client: &ClusterClient) -> Result<u64, RecordsError> {
    client.change_records(&RecordChange::new().put(SILENCE_KEY, &true)).await
}

/// Lets the nodes speak, unless the record was written since that revision.
pub(super) async fn end(client: &ClusterClient, revision: u64) -> Result<u64, RecordsError> {
    client
        .change_records(&RecordChange::new().expect(SILENCE_KEY, revision).put(SILENCE_KEY, &false))
        .await
}

/// Returns whether the nodes are silent. An [`end`] that is still under way fails afterwards.
pub(super) async fn settle(client: &ClusterClient) -> Fallible<bool> {
    let mut records = client.records().await?;
    loop {
        let is_silent = records.get(SILENCE_KEY).unwrap_or(true);
        let same = RecordChange::new()
            .expect(SILENCE_KEY, records.revision_of(SILENCE_KEY))
            .put(SILENCE_KEY, &is_silent);
        match client.change_records(&same).await {
            Err(RecordsError::Refused(RecordRefusal::Changed(_))) => {
                records = client
                    .newer_records(records.revision())
                    .await?
                    .ok_or("the node has outdated records")?;
            }
            written => return Ok(written.map(|_| is_silent)?),
        }
    }
}

/// Returns the names of the members that speak or do not answer.
pub(super) async fn not_silent(client: &ClusterClient) -> Fallible<Vec<String>> {
    let map = client.map().await?;
    let asked = map.alive().map(async |member| {
        let answer =
            client.through([member.address]).take_over(&TakeOverQuestion::SilenceAndClock {}).await;
        (!answer.is_ok_and(|it| it.is_silent)).then(|| member.name.clone())
    });
    Ok(join_all(asked).await.into_iter().flatten().collect())
}

/// Waits a while until all nodes have followed [`begin`]. Returns those that have not.
pub(super) async fn until_all_silent(client: &ClusterClient) -> Fallible<Vec<String>> {
    let began = Instant::now();
    loop {
        let left = not_silent(client).await?;
        if left.is_empty() || began.elapsed() > FOLLOW_TIMEOUT {
            return Ok(left);
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}
