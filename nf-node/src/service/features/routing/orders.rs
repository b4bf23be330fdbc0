//! Lets the node's routing follow the cluster: the members that elect, drains, and shut sessions.

use crate::router::election::Electorate;
use crate::router::layout::Board;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::routing_state::sessions::{FoundSessions, SessionQuestion};
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use futures::future::BoxFuture;
use nearstate_placement::planning::preferences::Preferences;

/// The level from which all nodes take part in the election.
const ELECTION_LEVEL: u32 = 3;

pub(crate) struct Orders;

/// Tells the routers what the cluster wants. A node that starts must know it at its first frame.
pub(crate) fn tell_board(state: &NodeState, board: &Board) {
    let view = &state.cluster.view;
    let has_others =
        view.map().members.iter().any(|it| it.id != state.cluster.me && it.state.is_live());
    board.election.set_electorate(match has_others {
        _ if view.settings().level < ELECTION_LEVEL => Electorate::None,
        true => Electorate::Several,
        false => Electorate::Alone,
    });
    board.election.set_drained(Preferences::is_withdrawn(&view.records(), &state.profile.name));
}

async fn follow(state: &NodeState) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let view = &state.cluster.view;
    let (mut maps, mut records, mut settings) =
        (view.follow(), view.follow_records(), view.follow_settings());
    loop {
        tell_board(state, &routing.layout().board);
        state.apply_shut_sessions();
        routing.first_bell().ring();
        // The node's state has the senders, so these waits cannot fail.
        tokio::select! {
            _ = maps.changed() => {}
            _ = records.changed() => {}
            _ = settings.changed() => {}
        }
    }
}

async fn answer(state: &NodeState, question: SessionQuestion) -> FoundSessions {
    let clears = matches!(question, SessionQuestion::ClearSessions(_));
    let (SessionQuestion::FindSessions(choice) | SessionQuestion::ClearSessions(choice)) = question;
    let mut sessions = 0;
    if let Some((routing, peer)) = state.routing().zip(choice.own_peer(&state.profile.name)) {
        sessions += routing.ask_speaker(move |it| it.find(&peer, clears)).await.unwrap_or(0);
    }
    if let Some(thread) = state.edge.thread.get() {
        sessions += usize::from(thread.ask(move |it| it.find(&choice, clears)).await == Some(true));
    }
    FoundSessions { sessions }
}

impl Feature for Orders {
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(follow(node))
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<SessionQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move { Ok(encode(&answer(node, asked.decode()?).await)) })
    }
}
