//! The one way into a node for control messages: decodes each, calls its handler, and encodes the
//! answer or the refusal. A check of the caller's rights belongs here.

use super::counts::NodeCounts;
use super::packet_sender::PacketSender;
use super::tracer::{self, Tracer};
use super::{Answers, joining, live_answers, records, state_copies, status, store_answers};
use crate::service::changes::{
    address_keeper, cluster_level, new_document, port_passing, rebalancing, replica_count,
    shard_count, shared_files, table_capacity, timing_change,
};
use crate::service::join::move_member::NewAddress;
use crate::service::members::{admission, lost_members, other_cluster};
use crate::service::messages::control_message::{Caller, ControlMessage, NO_WITNESS, Unreadable};
use crate::service::messages::dry_run;
use crate::service::messages::envelope::Envelope;
use crate::service::messages::refusal::{Refusal, RefusalForm};
use crate::service::messages::tenants::TenantQuestion;
use crate::service::state::feature::Asked;
use crate::service::state::node_state::NodeState;
use crate::service::{routing_log, tenants};
use futures::future::BoxFuture;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::system::SystemCommand;
use nearstate_placement::system::settings::JoiningMember;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::AppHandler;
use nearstate_store::{Epoch, NodeId, ShardId};
use std::sync::Arc;

/// Gets the control messages from a node's store.
pub(crate) struct Dispatcher(pub(crate) Arc<Answers>);

impl AppHandler for Dispatcher {
    fn handle(&self, from: Option<NodeId>, message: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let answers = self.0.clone();
        Box::pin(async move {
            let NodeState { features, profile, .. } = &answers.state;
            let feature_of =
                |name: &str| features.iter().position(|it| it.questions().contains(&name));
            match ControlMessage::decode(&message, profile.level, feature_of) {
                Ok(message) => {
                    let form = message.refusal_form();
                    let answer = dispatch(&answers, from.into(), message).await;
                    answer.unwrap_or_else(|refusal| refusal.encode(form))
                }
                Err(Unreadable { refusal, form }) => refusal.encode(form),
            }
        })
    }

    fn refusal_in_place_of(&self, answer: &[u8]) -> Option<Vec<u8>> {
        Some(Refusal::of_long_answer(answer.len()).encode(RefusalForm::for_bytes(answer)))
    }
}

async fn dispatch(
    answers: &Answers,
    caller: Caller,
    message: ControlMessage<'_>,
) -> Result<Vec<u8>, Refusal> {
    let Answers { state, witnesses, copies, .. } = answers;
    Ok(match message {
        ControlMessage::Feature { at, envelope: Envelope { tenant, text, .. } } => {
            let asked = Asked { caller, tenant: state.asked_tenant(tenant)?, text };
            state.features[at].answer(state, asked).await?
        }
        ControlMessage::Request(request) => {
            answer_request(answers, caller, request).await?.within_limits().encode()
        }
        ControlMessage::Question(question) => {
            answer_question(answers, caller, question).await?.encode()
        }
        ControlMessage::Backup(request) => {
            other_cluster::check_serves(state, &answers.other_cluster)?;
            state_copies::answer(state, copies, caller, request).await?.encode()
        }
        ControlMessage::Drain(question) => port_passing::answer(state, question).await?.encode(),
        ControlMessage::Records(question) => records::answer(&state.cluster, question).await?,
        ControlMessage::Placement(question) => rebalancing::answer(state, question).await?.encode(),
        ControlMessage::Steering => state.profile.steering.encode(),
        ControlMessage::Live(question) => {
            let tracer = Tracer { state, packet_sender: answers.packet_sender.get() };
            live_answers::answer(&tracer, question).await?
        }
        ControlMessage::Tenants(question) => {
            if matches!(
                question,
                TenantQuestion::ApplyTenant(_)
                    | TenantQuestion::RemoveTenant { .. }
                    | TenantQuestion::ApplyEdge(_)
                    | TenantQuestion::RemoveEdge {}
                    | TenantQuestion::RemoveVersion { .. }
                    | TenantQuestion::ConfirmTenant { .. }
            ) {
                other_cluster::check_serves(state, &answers.other_cluster)?;
            }
            tenants::answer(state, caller, witnesses.is_some(), question).await?.encode()
        }
        ControlMessage::FileState(files) => match (caller, witnesses) {
            (Caller::Node(node), Some(witnesses)) => {
                witnesses.answer(state.cluster.store().as_deref(), node, &files).encode()
            }
            _ => return Err(Refusal::for_good(NO_WITNESS)),
        },
        ControlMessage::File(message) => {
            shared_files::answer(&state.cluster, caller.node(), message).await?.encode()
        }
        ControlMessage::Log(message) => routing_log::answer(state, caller, message).await?,
        ControlMessage::DryRun { shard, transaction } => {
            dry_run::answer(tracer::dry_run_here(&state.cluster, shard, *transaction).await)
        }
    })
}

async fn answer_request(
    answers: &Answers,
    caller: Caller,
    request: Request,
) -> Result<Response, Refusal> {
    let Answers { state, witnesses, packet_sender, .. } = answers;
    let cluster = &state.cluster;
    Ok(match request {
        Request::Join { name, address, ports, nonce, settings } => {
            let level = joining::check(state, &name, settings).await?;
            admission::admit(cluster, JoiningMember { name, address, ports, nonce, level }).await?
        }
        Request::GetMap { newer_than, wait_ms } => {
            match cluster.view.newer_than(newer_than, wait_ms).await {
                Some(map) => Response::Map((*map).clone()),
                None => Response::NoNewerMap,
            }
        }
        Request::Status => {
            let counts = NodeCounts::read(state, witnesses.as_ref());
            Response::Status(Box::new(status::report(state, &counts)))
        }
        Request::Shard(shard) => Response::Shard(status::of_shard(state, boot_now(), shard)),
        Request::Trace { side, frame, passed_on, .. } => {
            let tracer = Tracer { state, packet_sender: packet_sender.get() };
            let (lines, leaves) = tracer.trace(side, frame, passed_on).await;
            Response::Trace { lines, leaves }
        }
        Request::MoveSlots { slots, to } => {
            Response::Ordered(cluster.order(&SystemCommand::MoveSlots { slots, to }).await?)
        }
        Request::CancelMoves => {
            Response::Ordered(cluster.order(&SystemCommand::CancelMoves).await?)
        }
        Request::GoOnWithout { shard, gone, seen } => {
            Response::Ordered(lost_members::go_on_without(cluster, shard, &gone, seen).await?)
        }
        Request::GiveUp(node) => Response::Ordered(lost_members::give_up(cluster, node).await?),
        Request::Store(request) => Response::Store(store_answers::answer(state, request).await),
        Request::Forward(packets) => {
            let Some(sender) = packet_sender.get().filter(|_| caller != Caller::Client) else {
                let reason = "only nodes hand packets over, to nodes that accept them";
                return Err(Refusal::for_good(reason));
            };
            sender.queues.take_packets(&packets);
            Response::Taken
        }
        Request::Shutdown => {
            tracing::info!(by = %caller.label(&cluster.view.map()), "this node is told to end");
            cluster.view.ask_to_end();
            Response::ShuttingDown
        }
    })
}

async fn answer_question(
    answers: &Answers,
    caller: Caller,
    question: Question,
) -> Result<Answer, Refusal> {
    let Answers { state, other_cluster, reloads, packet_sender, .. } = answers;
    let cluster = &state.cluster;
    let ordered = |epoch: Epoch| Answer::Ordered { epoch: epoch.0 };
    Ok(match question {
        Question::Presence { from } => {
            if let Some(from) = from {
                other_cluster.record(boot_now(), cluster.view.map().lineage, &from);
            }
            Answer::Presence(other_cluster::presence(state, other_cluster))
        }
        Question::Settings { newer_than, wait_ms } => {
            match cluster.view.newer_settings(newer_than, wait_ms).await {
                Some(settings) => Answer::Settings((*settings).clone()),
                None => Answer::NoNewerSettings {},
            }
        }
        Question::ApplySettings(change) => {
            if !change.is_trial {
                other_cluster::check_serves(state, other_cluster)?;
            }
            new_document::apply(cluster, &new_document::OtherHolders::of(state), change).await?
        }
        Question::MoveMember { node, address, ports } => {
            let new = NewAddress { node: NodeId(node), address, ports };
            ordered(admission::move_member(cluster, caller, new).await?)
        }
        Question::SetReplicas { wanted } => {
            ordered(replica_count::set_replicas(cluster, wanted).await?)
        }
        Question::SetTableCapacity { entries } => {
            table_capacity::set_table_capacity(state, entries).await?
        }
        Question::SetShards { wanted } => shard_count::set_shards(cluster, wanted).await?,
        Question::AdmitTiming { name, timing } => {
            timing_change::admit_timing(state, &name, timing).await?;
            ordered(cluster.view.map().epoch)
        }
        Question::PortsLeft { shard } => {
            let left = address_keeper::ports_left(state, ShardId(shard)).await;
            Answer::PortsLeft(left.unwrap_or_default())
        }
        Question::Arrivals { node, packets } => {
            if let Some(followed) = packet_sender.get().and_then(PacketSender::followed) {
                // A member reports only its own packets, whichever id the message names.
                followed.note_arrivals(caller.node().unwrap_or(NodeId(node)), &packets);
            }
            Answer::Noted {}
        }
        Question::Levels {} => cluster_level::levels(state).await,
        Question::RaiseLevel {} => {
            cluster_level::raise_level(state, state.profile.level).await?;
            cluster_level::levels(state).await
        }
        Question::Reload {} => Answer::Reload(reloads.ask().await?),
    })
}
