//! Holds the newest map, settings and records that a node knows, and wakes tasks that wait for
//! newer ones. The edge: waits with a timeout.
#![expect(clippy::disallowed_methods, reason = "the edge: waits with a timeout")]

use super::found_addresses::FoundAddresses;
use nearstate_placement::messages::api::MemberAge;
use nearstate_placement::messages::pages::{PageAnswer, PageQuestion};
use nearstate_placement::planning::service::Wake;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::records::Records;
use nearstate_placement::system::routing_log::RoutingLog;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::system::{Publish, PublishRecords, PublishSettings};
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::clock::on_beat;
use nearstate_store::{Epoch, NodeId, Time};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// The newest map, shared by all parts of a node that follow it.
#[derive(Clone)]
pub struct SystemView {
    map: watch::Sender<Arc<Map>>,
    settings: watch::Sender<Arc<Settings>>,
    records: watch::Sender<Arc<Records>>,
    /// The pages of this node's replica of the system shard.
    pages: watch::Sender<Pages>,
    /// The routing log of that replica.
    routing_log: watch::Sender<RoutingLog>,
    found: watch::Sender<FoundAddresses>,
    /// Counts the events that wake the placement loops: changes of map, records and groups.
    changes: watch::Sender<u64>,
    stop: watch::Sender<bool>,
    end: watch::Sender<bool>,
    /// When each member got its state, as this node saw it.
    ages: Arc<Mutex<MemberAges>>,
}

/// When each member got the state that the map has.
#[derive(Default)]
struct MemberAges {
    since: BTreeMap<NodeId, (MemberState, Time, bool)>,
    /// Whether there was a map before. States in the first map may be older than this node.
    has_begun: bool,
}

impl MemberAges {
    fn note(&mut self, now: Time, map: &Map) {
        self.since.retain(|id, _| map.member(*id).is_some());
        for member in &map.members {
            let known = self.since.get(&member.id);
            if known.is_none_or(|(state, ..)| *state != member.state) {
                self.since.insert(member.id, (member.state, now, self.has_begun));
                // The first map may have many former members.
                if self.has_begun || member.state == MemberState::Alive {
                    let Member { address, state, .. } = member;
                    let node = member.label();
                    tracing::info!(%node, %address, %state, "a member has a new state in the map");
                }
            }
        }
        self.has_begun |= map.is_formed();
    }
}

impl SystemView {
    /// Creates a view with a first map.
    #[must_use]
    pub fn new(map: Map) -> Self {
        let mut ages = MemberAges::default();
        ages.note(boot_now(), &map);
        Self {
            map: watch::Sender::new(Arc::new(map)),
            settings: watch::Sender::default(),
            records: watch::Sender::default(),
            pages: watch::Sender::default(),
            routing_log: watch::Sender::default(),
            found: watch::Sender::default(),
            changes: watch::Sender::new(0),
            stop: watch::Sender::new(false),
            end: watch::Sender::new(false),
            ages: Arc::new(Mutex::new(ages)),
        }
    }

    /// Returns the newest map.
    #[must_use]
    pub fn map(&self) -> Arc<Map> {
        self.map.borrow().clone()
    }

    /// Replaces the map if this one is newer and of the same cluster.
    pub fn publish(&self, map: Arc<Map>) {
        let taken = self.map.send_if_modified(|known| {
            let same = !known.is_formed() || map.lineage == known.lineage;
            let newer = same && map.epoch > known.epoch;
            if newer {
                self.ages().note(boot_now(), &map);
                *known = map;
            }
            newer
        });
        if taken {
            self.notify_loops();
        }
    }

    /// Records where a member listens. The map may get that address later.
    pub(crate) fn record_address(&self, node: NodeId, address: SocketAddr) {
        let map = self.map();
        if self.found.send_if_modified(|found| found.record(&map, node, address)) {
            tracing::info!(node = %map.label(node), %address, "found a member at a new address");
        }
    }

    /// Returns the newest map, with the addresses at which members were found since.
    pub(crate) fn map_with_found_addresses(&self) -> Map {
        let map = self.map();
        self.found.borrow().apply_to(&map)
    }

    /// Returns a receiver that is notified when a member is found at a new address.
    pub(crate) fn follow_found_addresses(&self) -> watch::Receiver<FoundAddresses> {
        self.found.subscribe()
    }

    /// Returns a function that publishes the maps of a replica of the system shard.
    #[must_use]
    pub fn publisher(&self) -> Publish {
        let view = self.clone();
        Arc::new(move |map| view.publish(map))
    }

    /// Returns the newest settings of the cluster.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.borrow().clone()
    }

    /// Replaces the settings if these are newer.
    pub fn publish_settings(&self, settings: Arc<Settings>) {
        self.settings.send_if_modified(|known| {
            let is_newer = settings.mark() > known.mark();
            if is_newer {
                *known = settings;
            }
            is_newer
        });
    }

    /// Returns a function that publishes the settings of a replica of the system shard.
    #[must_use]
    pub fn settings_publisher(&self) -> PublishSettings {
        let view = self.clone();
        Arc::new(move |settings| view.publish_settings(settings))
    }

    /// Returns a receiver that is notified of new settings.
    #[must_use]
    pub fn follow_settings(&self) -> watch::Receiver<Arc<Settings>> {
        self.settings.subscribe()
    }

    /// Returns the first settings newer than `known`, or `None` after the timeout.
    pub(crate) async fn newer_settings(
        &self,
        known: (u32, u64),
        wait_ms: u32,
    ) -> Option<Arc<Settings>> {
        let mut all = self.settings.subscribe();
        let newer = all.wait_for(|settings| settings.mark() > known);
        let patience = Duration::from_millis(u64::from(wait_ms));
        let found = tokio::time::timeout(patience, newer).await.ok()?.ok()?;
        Some(found.clone())
    }

    /// Returns the newest records of the cluster.
    #[must_use]
    pub fn records(&self) -> Arc<Records> {
        self.records.borrow().clone()
    }

    /// Replaces the records if these are newer.
    pub(crate) fn publish_records(&self, records: Arc<Records>) {
        let taken = self.records.send_if_modified(|known| {
            let is_newer = records.revision() > known.revision();
            if is_newer {
                *known = records;
            }
            is_newer
        });
        if taken {
            self.notify_loops();
        }
    }

    /// Returns a function that publishes the records of a replica of the system shard.
    #[must_use]
    pub fn records_publisher(&self) -> PublishRecords {
        let view = self.clone();
        Arc::new(move |records| view.publish_records(records))
    }

    /// Returns a receiver that is notified of new records.
    #[must_use]
    pub fn follow_records(&self) -> watch::Receiver<Arc<Records>> {
        self.records.subscribe()
    }

    /// Waits for records of at least this revision.
    pub(crate) async fn records_from(&self, revision: u64) -> Arc<Records> {
        let mut all = self.follow_records();
        // This view has the sender, so the wait cannot fail.
        let _ = all.wait_for(|records| records.revision() >= revision).await;
        self.records()
    }

    /// The same, or `None` after the timeout.
    pub(crate) async fn records_within(&self, revision: u64, wait_ms: u32) -> Option<Arc<Records>> {
        let patience = Duration::from_millis(u64::from(wait_ms));
        tokio::time::timeout(patience, self.records_from(revision)).await.ok()
    }

    /// Returns the place in which a replica of the system shard keeps its pages.
    #[must_use]
    pub fn pages(&self) -> watch::Sender<Pages> {
        self.pages.clone()
    }

    /// Returns the place in which a replica of the system shard keeps the routing log.
    #[must_use]
    pub fn routing_log(&self) -> watch::Sender<RoutingLog> {
        self.routing_log.clone()
    }

    /// Answers a question from this node's replica, after the wait that it allows.
    pub(crate) async fn answer_pages(&self, question: &PageQuestion) -> PageAnswer {
        let mut all = self.pages.subscribe();
        let has_news = async { all.wait_for(|pages| question.has_news(pages)).await.is_ok() };
        if question.wait_ms > 0 {
            let _ = tokio::time::timeout(Duration::from_millis(question.wait_ms.into()), has_news)
                .await;
        }
        PageAnswer::of(&self.pages.borrow(), question)
    }

    fn ages(&self) -> MutexGuard<'_, MemberAges> {
        // The guarded value is complete after every statement.
        self.ages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how long each member has had its state, as this node saw it.
    pub(crate) fn member_ages(&self) -> Vec<MemberAge> {
        let now = boot_now();
        let age = |(id, (state, since, seen)): (&NodeId, &(MemberState, Time, bool))| MemberAge {
            node: *id,
            state: *state,
            for_ms: now.since_ns(*since) / 1_000_000,
            is_exact: *seen,
        };
        self.ages().since.iter().map(age).collect()
    }

    /// Returns a receiver that is notified of new maps.
    #[must_use]
    pub fn follow(&self) -> watch::Receiver<Arc<Map>> {
        self.map.subscribe()
    }

    /// Wakes the placement loops.
    pub(crate) fn notify_loops(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Returns the number of changes so far.
    pub(crate) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    /// Ends all waits, for good.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Resolves when [`SystemView::stop`] is called.
    pub(crate) async fn stopped(&self) {
        // This view has the sender, so this cannot fail before a stop.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
    }

    /// Asks this node to end in order.
    pub(crate) fn ask_to_end(&self) {
        self.end.send_replace(true);
    }

    /// Resolves when [`SystemView::ask_to_end`] is called.
    pub(crate) async fn asked_to_end(&self) {
        // This view has the sender, so this cannot fail before the request.
        let _ = self.end.subscribe().wait_for(|end| *end).await;
    }

    /// Waits until there have been more than `seen` changes, for `at_most_ms` at most.
    pub(crate) async fn wait(&self, seen: u64, at_most_ms: u64) -> Wake {
        let mut changes = self.changes.subscribe();
        tokio::select! {
            biased;
            () = self.stopped() => Wake::Stop,
            _ = changes.wait_for(|count| *count > seen) => Wake::Changed,
            () = tokio::time::sleep(on_beat(Duration::from_millis(at_most_ms))) => Wake::Tick,
        }
    }

    /// Returns the first map newer than `known`, or `None` after the timeout.
    pub(crate) async fn newer_than(&self, known: Epoch, wait_ms: u32) -> Option<Arc<Map>> {
        let mut maps = self.map.subscribe();
        let newer = maps.wait_for(|map| map.epoch > known);
        let patience = Duration::from_millis(u64::from(wait_ms));
        let found = tokio::time::timeout(patience, newer).await.ok()?.ok()?;
        Some(found.clone())
    }
}
