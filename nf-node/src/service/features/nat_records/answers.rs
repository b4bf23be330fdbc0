//! Answers questions about NAT records.

use super::NatRecords;
use crate::nat_records::messages::encode;
use crate::nat_records::{CLOCK_ERROR_MS, NatQuestion, PERIOD_MS_MAX, PortQuery, Testimony};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use core::time::Duration;

/// How long a question about the present waits for the marks behind its period.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn answer(
    nat: &NatRecords,
    state: &NodeState,
    question: NatQuestion,
) -> Result<Vec<u8>, Refusal> {
    Ok(match question {
        NatQuestion::LogProgress {} => {
            encode(&nat.log_progress(state, &*state.cluster.running_store()?))
        }
        NatQuestion::PortHolders(query) => encode(&testify(nat, state, query).await?),
    })
}

async fn testify(
    nat: &NatRecords,
    state: &NodeState,
    query: PortQuery,
) -> Result<Testimony, Refusal> {
    if query.last_ms.checked_sub(query.first_ms).is_none_or(|length| length > PERIOD_MS_MAX) {
        return Err(Refusal::for_good("the period is empty or too long"));
    }
    let Some(records) = nat.records.clone() else {
        return Ok(Testimony::empty("it keeps no records: add [nat-records] to its configuration"));
    };
    let mut rounds = records.round_ms.subscribe();
    let is_behind = |round_ms: &u64| *round_ms > query.last_ms.saturating_add(CLOCK_ERROR_MS);
    // Without such a mark the search reports a gap.
    drop(tokio::time::timeout(MARK_TIMEOUT, rounds.wait_for(is_behind)).await);
    let turn = nat.searching.clone().lock_owned().await;
    let is_foreign = !state.served().all().any(|it| it.chain.chain().has_external(query.address));
    let search = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let mut testimony = records.archive.testify(&query);
        testimony.is_foreign = is_foreign;
        testimony
    });
    search.await.map_err(Refusal::for_now)
}
