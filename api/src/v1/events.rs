//! The events of the cluster, as a list and as a stream of server-sent events.

use crate::access::Caller;
use crate::events::Event;
use crate::problem::Problem;
use crate::state::Api;
use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::{self, Sse};
use futures::stream::{self, Stream, StreamExt};
use serde::Serialize;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::timeout;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// Longest silence of a stream. Proxies keep it open, and the server notices a client that is gone.
const HEARTBEAT: Duration = Duration::from_secs(10);

pub(super) fn routes() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(list_events)).routes(routes!(stream_events))
}

/// The events that this server keeps.
#[derive(Serialize, ToSchema)]
struct EventList {
    /// The events, the oldest first.
    events: Vec<Event>,
}

/// Lists the newest failovers, and changes of members, settings and the audit log.
#[utoipa::path(get, path = "/v1/timeline", responses((status = OK, body = EventList)))]
async fn list_events(State(api): State<Api>, caller: Caller) -> Json<EventList> {
    Json(EventList { events: api.timeline().recent(caller.role) })
}

/// One open stream.
struct Subscription {
    api: Api,
    caller: Caller,
    /// The id up to which the client has all events.
    known: u64,
    changes: watch::Receiver<u64>,
    _permit: OwnedSemaphorePermit,
}

impl Subscription {
    /// Waits for the next events, or the next heartbeat. Returns `None` once the caller is invalid.
    async fn next(mut self) -> Option<(Vec<sse::Event>, Self)> {
        let known = self.known;
        let newer = timeout(HEARTBEAT, self.changes.wait_for(|id| *id > known)).await;
        let newest = newer.ok().and_then(Result::ok).map_or(known, |id| *id);
        if !self.api.is_valid(&self.caller) {
            return None;
        }
        let events = self.api.timeline().after(known, self.caller.role);
        self.known = events.last().map_or(newest, |last| last.id.max(newest));
        let mut messages: Vec<_> = events.iter().map(message).collect();
        messages.extend(events.is_empty().then(heartbeat));
        Some((messages, self))
    }
}

fn message(event: &Event) -> sse::Event {
    let message = sse::Event::default().id(event.id.to_string()).event(event.kind.name());
    message.json_data(event).expect("the keys of an event are text")
}

fn heartbeat() -> sse::Event {
    sse::Event::default().comment("")
}

/// Streams the events from now on.
///
/// Each message has the `kind` as its name, and an `Event` as its data. The stream ends when its
/// token expires or is revoked.
#[utoipa::path(
    get, path = "/v1/events",
    params((
        "Last-Event-ID" = Option<String>, Header, nullable = false,
        description = "Begin with the kept events after this id; 0 gives all of them"
    )),
    responses((status = OK, body = String, content_type = "text/event-stream"))
)]
async fn stream_events(
    State(api): State<Api>,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Sse<impl Stream<Item = Result<sse::Event, !>>>, Problem> {
    let _permit = api.stream_permit()?;
    let changes = api.timeline().changes();
    let newest = *changes.borrow();
    let named = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let known = named.map_or(newest, |id: u64| id.min(newest));
    let subscription = Subscription { api, caller, known, changes, _permit };
    let messages = stream::unfold(subscription, Subscription::next).flat_map(stream::iter);
    // Proxies may hold the head of a response back until its body begins.
    Ok(Sse::new(stream::iter([heartbeat()]).chain(messages).map(Ok)))
}
