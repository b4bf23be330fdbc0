//! Answers questions about the present load, drops and flows of this node.

use super::flow_scan::{FlowScan, Functions, address, entries};
use super::function_answers;
use super::store_answers::scan_piece;
use super::tracer::Tracer;
use crate::chain::Chain;
use crate::config::router::side_name;
use crate::functions::meter::MeterReading;
use crate::pipe::drop_log::{DropLog, NamedDrop};
use crate::service::changes::preparation;
use crate::service::members::replica_standing::obstacles_to_stop;
use crate::service::messages::filter::{Filter, Subject};
use crate::service::messages::live::{
    DropRecord, DropsPiece, LIST_MAX, LiveAnswer, LiveQuestion, NodeFunctions,
};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use crate::state::cluster::LocalShard;
use core::cmp::Reverse;
use nearstate_placement::Side;
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::store_api::StoreResponse;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{ScannedEntry, ShardId, TenantId, Time};
use std::sync::Arc;

/// Returns the encoded answer.
pub(super) async fn answer(
    tracer: &Tracer<'_>,
    question: LiveQuestion,
) -> Result<Vec<u8>, Refusal> {
    let state = tracer.state;
    match question {
        LiveQuestion::PipeLoad {} => Ok(LiveAnswer::PipeLoad(state.pipe_load(boot_now())).encode()),
        LiveQuestion::PacketWay { inside, frame } => {
            let side = if inside { Side::Inside } else { Side::Outside };
            Ok(LiveAnswer::PacketWay(tracer.way(side, &frame).await).encode())
        }
        LiveQuestion::Prepare { digest, is_trial } => {
            let signatures = preparation::prepare(&state.cluster, &digest, is_trial).await?;
            Ok(LiveAnswer::Signatures(signatures).encode())
        }
        LiveQuestion::ObstaclesToStop {} => {
            Ok(LiveAnswer::Obstacles(obstacles_to_stop(state).await).encode())
        }
        LiveQuestion::Ended(connections) => {
            if let Some(routing) = state.routing() {
                routing.note_ended(&connections).await;
            }
            Ok(LiveAnswer::Noted {}.encode())
        }
        LiveQuestion::FunctionKeys(ends) => {
            Ok(LiveAnswer::FunctionKeys(function_answers::keys(state, ends).await?).encode())
        }
        LiveQuestion::OfTenant { id, question } => {
            let page = state.served().roster.with_id(TenantId(id)).cloned();
            let page = page.ok_or_else(Refusal::of_unserved_tenant)?;
            match *question {
                LiveQuestion::Trace { inside, frame } => {
                    let side = if inside { Side::Inside } else { Side::Outside };
                    Ok(tracer.trace_of_tenant(&page, side, &frame).await?.encode())
                }
                question => about_chain(state, &page.served, question).await,
            }
        }
        question => about_chain(state, &state.served().default, question).await,
    }
}

/// Answers the questions that each tenant has its own answer to.
async fn about_chain(
    state: &NodeState,
    asked: &ServedTenant,
    question: LiveQuestion,
) -> Result<Vec<u8>, Refusal> {
    let scans = &state.load.scans;
    let chain = &asked.chain;
    let tenant = asked.id();
    match question {
        LiveQuestion::RecentDrops { filter, after_ns, limit } => {
            let logs = state.pipes.get().map(|pipes| pipes.drops.clone()).unwrap_or_default();
            let after = Time(after_ns);
            let mark = asked.mark();
            let list = move || recent_drops(&logs, mark, &filter, after, boot_now(), limit);
            scans.run(move |_| LiveAnswer::Drops(list()).encode()).await
        }
        LiveQuestion::Flows { filter, shard, from, limit } => {
            let scan = flow_scan(state, chain.chain(), ShardId(shard), filter, from)?;
            let list = move |end| scan.list(limit.clamp(1, LIST_MAX), || boot_now() < end);
            scans.run(move |end| LiveAnswer::Flows(list(end)).encode()).await
        }
        LiveQuestion::TopFlows { filter, shard, from } => {
            let scan = flow_scan(state, chain.chain(), ShardId(shard), filter, from)?;
            scans.run(move |end| LiveAnswer::Flows(scan.top(|| boot_now() < end)).encode()).await
        }
        LiveQuestion::Functions {} => {
            Ok(LiveAnswer::Functions(NodeFunctions::of(chain.chain())).encode())
        }
        LiveQuestion::FunctionCounts { filter, after, limit } => {
            let pipes = state.pipe_counters().to_vec();
            let page = state.served().roster.with_id(tenant).cloned();
            let list = move || {
                let tables: Vec<_> = match &page {
                    Some(served) => served.counts.0.iter().map(|pipe| &pipe.functions).collect(),
                    None => pipes.iter().map(|pipe| &pipe.functions.values).collect(),
                };
                function_answers::counts(tables.into_iter(), &filter, after.as_ref(), limit)
            };
            scans.run(move |_| LiveAnswer::FunctionCounts(list()).encode()).await
        }
        LiveQuestion::Mappings { filter, shard, from, limit } => {
            let is_wanted = move |it: &ScannedEntry| {
                it.key.tenant() == tenant && filter.select(&it.key, &it.entry.value).is_some()
            };
            scan_entries(state, ShardId(shard), from, limit.clamp(1, LIST_MAX), is_wanted).await
        }
        LiveQuestion::Meter { shard, from } => {
            let is_wanted = move |it: &ScannedEntry| {
                it.key.tenant() == tenant && MeterReading::of(&it.key, &it.entry.value).is_some()
            };
            scan_entries(state, ShardId(shard), from, LIST_MAX, is_wanted).await
        }
        _ => Err(Refusal::for_good("that question is about a node, and not about a tenant")),
    }
}

/// Answers with the wanted entries in the next part of a table.
async fn scan_entries(
    state: &NodeState,
    shard: ShardId,
    from: u32,
    limit: usize,
    is_wanted: impl Fn(&ScannedEntry) -> bool + Send + 'static,
) -> Result<Vec<u8>, Refusal> {
    let local = replica(state, shard)?;
    let list = move |end| {
        let (found, next) = entries(&local.reader, is_wanted, from, limit, || boot_now() < end);
        Response::Store(StoreResponse::Scan(Some(scan_piece(shard, &local, found, next))))
    };
    state.load.scans.run(move |end| list(end).encode()).await
}

fn replica(state: &NodeState, shard: ShardId) -> Result<LocalShard, Refusal> {
    let has_replica = state.cluster.store().is_some_and(|store| store.has_part(shard));
    let local = state.tables.get(shard).filter(|_| has_replica).cloned();
    local.ok_or_else(|| Refusal::for_now(format!("this node has no replica of {shard}; try again")))
}

fn flow_scan(
    state: &NodeState,
    chain: &Chain,
    shard: ShardId,
    filter: Filter,
    from: u32,
) -> Result<FlowScan, Refusal> {
    let table = replica(state, shard)?.reader;
    Ok(FlowScan { table, tenant: chain.tenant(), functions: Functions::of(chain), filter, from })
}

/// Returns the newest drops between two times.
fn recent_drops(
    logs: &[Arc<DropLog>],
    tenant: TenantId,
    filter: &Filter,
    after: Time,
    now: Time,
    limit: usize,
) -> DropsPiece {
    // A durable node keeps its id when its host starts again, with an earlier clock.
    let after = if after > now { Time(0) } else { after };
    let is_wanted = |drop: &NamedDrop| after < drop.packet.at && drop.packet.at <= now;
    let mut drops: Vec<_> =
        logs.iter().flat_map(|log| log.last_of(tenant)).filter(is_wanted).collect();
    drops.retain(|drop| filter.admits(&subject(drop)));
    drops.sort_by_key(|drop| Reverse(drop.packet.at));
    let records = drops.iter().take(limit.min(LIST_MAX)).map(
        |&NamedDrop { packet: drop, reason, .. }| DropRecord {
            ago_ms: now.since_ns(drop.at) / 1_000_000,
            inside: drop.side == Side::Inside,
            protocol: drop.tuple.protocol,
            source: address(drop.tuple.source),
            destination: address(drop.tuple.destination),
            reason: reason.to_owned(),
        },
    );
    DropsPiece { drops: records.collect(), now_ns: now.0 }
}

fn subject(NamedDrop { packet: drop, reason, .. }: &NamedDrop) -> Subject<'static> {
    Subject {
        protocol: drop.tuple.protocol,
        side: side_name(drop.side),
        source: address(drop.tuple.source),
        destination: Some(address(drop.tuple.destination)),
        translated: None,
        state: None,
        reason: Some([drop.reason.name(), reason]),
        alert: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Frame;
    use crate::packet::PacketBuilder;
    use crate::verdict::DropReason;
    use nearstate_store::Endpoint;

    #[test]
    fn the_drops_of_all_pipes_are_listed_once_and_the_newest_first() {
        let logs = [(); 2].map(|()| Arc::new(DropLog::default()));
        for port in 1..=6 {
            let [from, to] = [7, 8].map(|host| Endpoint::v4([10, 0, 0, host], port));
            let mut frame = Frame::new();
            frame.copy_from(&PacketBuilder::udp(from, to).build()).unwrap();
            let at = Time::from_ms(port.into());
            logs[usize::from(port % 2)].note(at, &frame, DropReason::RuleDenied);
        }
        let ports = |filter: &str, after_ms, now_ms, limit| {
            let [after, now] = [after_ms, now_ms].map(Time::from_ms);
            let filter = filter.parse().unwrap();
            let piece = recent_drops(&logs, TenantId(0), &filter, after, now, limit);
            piece.drops.iter().map(|drop| drop.source.port()).collect::<Vec<_>>()
        };
        assert_eq!(ports("", 0, 4, 10), [4, 3, 2, 1]);
        assert_eq!(ports("", 4, 9, 10), [6, 5]);
        assert_eq!(ports("rule-denied port!=5", 0, 9, 2), [6, 4]);
        assert_eq!(ports("", 900, 2, 10), [2, 1], "the clock has begun again");
    }
}
