//! The timeline of a cluster: failovers, members, settings and audited changes.
//!
//! Each server derives the events from what it follows, and keeps the newest ones in memory. After
//! a restart it has those of the settings and the audit log again, because the cluster keeps these.

mod map_changes;
mod sources;

pub(crate) use sources::{follow_audit_log, follow_map, follow_settings};

use crate::access::Role;
use crate::clock::now_ms;
use crate::limits::lock;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::Mutex;
use tokio::sync::watch;
use utoipa::ToSchema;

/// Events that a server keeps.
const EVENTS_MAX: usize = 512;

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    /// A shard has another owner.
    Failover,
    /// A node has joined, fallen silent, returned or gone.
    Member,
    /// The settings have a new version.
    Settings,
    /// The audit log has a new entry. Readers do not see these.
    Audit,
}

impl EventKind {
    /// The name of the event in a stream.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Member => "member",
            Self::Settings => "settings",
            Self::Audit => "audit",
        }
    }
}

/// Something that has happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Event {
    /// Rises with each event of this server. Other servers give the event a similar number.
    pub(crate) id: u64,
    /// When it happened, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(crate) kind: EventKind,
    /// The event in words.
    pub(crate) text: String,
    /// Name of the token or session that caused it.
    pub(crate) actor: Option<String>,
}

impl Event {
    /// An event of this moment. It gets its id in a timeline.
    fn new(kind: EventKind, text: String) -> Self {
        Self { id: 0, time_ms: now_ms(), kind, text, actor: None }
    }
}

/// The newest events, in the order of their ids.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    events: Mutex<VecDeque<Event>>,
    last_id: watch::Sender<u64>,
}

impl Timeline {
    fn add(&self, event: Event) {
        let mut events = lock(&self.events);
        // Ids follow the clock, so a client can go on at another server.
        let id = now_ms().max(*self.last_id.borrow() + 1);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(Event { id, ..event });
        self.last_id.send_replace(id);
    }

    /// Returns the events after an id that a role may see, in the order of their ids.
    pub(crate) fn after(&self, id: u64, role: Role) -> Vec<Event> {
        let may_see = |event: &&Event| event.kind != EventKind::Audit || role >= Role::Operator;
        lock(&self.events).iter().filter(|event| event.id > id).filter(may_see).cloned().collect()
    }

    /// Returns all kept events that a role may see, the oldest first.
    pub(crate) fn recent(&self, role: Role) -> Vec<Event> {
        let mut events = self.after(0, role);
        events.sort_by_key(|event| event.time_ms);
        events
    }

    /// Follows the id of the newest event.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.last_id.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_keeps_the_newest_events_and_hides_the_audit_log_from_readers() {
        let timeline = Timeline::default();
        for number in 0..=EVENTS_MAX {
            timeline.add(Event::new(EventKind::Member, number.to_string()));
        }
        let before = *timeline.changes().borrow();
        timeline.add(Event::new(EventKind::Audit, "log in".to_owned()));
        let all = timeline.after(0, Role::Operator);
        assert_eq!((all.len(), &*all[0].text), (EVENTS_MAX, "2"));
        assert!(all.is_sorted_by(|one, next| one.id < next.id));
        assert_eq!(timeline.after(before, Role::Operator), all[EVENTS_MAX - 1..]);
        assert_eq!(timeline.after(before, Role::Reader), []);
    }
}
