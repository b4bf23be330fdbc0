//! Answers questions about the cluster's records, and passes changes to the system shard.

use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use nearstate_placement::messages::questions::Answer;
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::system::records::Records;
use std::sync::Arc;

/// Returns the encoded answer.
pub(super) async fn answer(
    cluster: &Cluster,
    question: RecordQuestion,
) -> Result<Vec<u8>, Refusal> {
    let view = &cluster.view;
    let all = |records: Arc<Records>| RecordAnswer::Records(Arc::unwrap_or_clone(records));
    Ok(match question {
        RecordQuestion::Records { from, wait_ms } => {
            let records = view.records_within(from, wait_ms).await;
            records.map_or(RecordAnswer::NoNewerRecords {}, all).encode()
        }
        RecordQuestion::Settings { newer_than, wait_ms, records } => tokio::select! {
            biased;
            settings = view.newer_settings(newer_than, wait_ms) => match settings {
                Some(settings) => Answer::Settings(Arc::unwrap_or_clone(settings)).encode(),
                None => Answer::NoNewerSettings {}.encode(),
            },
            records = view.records_from(records.saturating_add(1)) => all(records).encode(),
        },
        RecordQuestion::ChangeRecords(change) => match cluster.change_records(&change).await? {
            Ok(revision) => RecordAnswer::Changed { revision }.encode(),
            Err(refusal) => RecordAnswer::NotChanged(refusal).encode(),
        },
        _ => return Err(Refusal::for_good("this release cannot answer the question")),
    })
}
