//! Finds the entries of one flow on every node that holds them.

use super::direction::partner_keys;
use super::named_flow::NamedFlow;
use crate::client::{ClusterClient, RequestError};
use crate::store::StoreError;
use crate::store::entry::Entry;
use crate::store::requests::Survey;
use crate::store::stopped::StoppedStore;
use nearstate_nf_node::service::live::{FlowEnds, LiveAnswer, LiveQuestion};
use nearstate_placement::limits::GET_KEYS_MAX;
use nearstate_placement::messages::store_api::{HeldEntry, StoreRequest, StoreResponse};
use nearstate_store::Key;
use serde::Serialize;
use utoipa::ToSchema;

/// The entries of a flow, each once for every node that holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct FlowEntries {
    /// The entries, in the order of the answers.
    pub entries: Vec<NodeEntry>,
    /// Names and ids of the members that did not answer.
    pub no_answer: Vec<String>,
    /// The keys that were looked up.
    #[serde(skip)]
    keys: Vec<Key>,
}

/// An entry at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodeEntry {
    /// Name and id of the node.
    pub node: String,
    /// The entry.
    #[serde(flatten)]
    pub entry: Entry,
    /// Time from the last packet to the end of the entry; 0 means no end. Only the owner knows it.
    pub ttl_s: Option<u32>,
    /// Time since the last packet. Only the owner knows it, and only of entries with an end.
    pub idle_ms: Option<u64>,
    #[serde(skip)]
    held: HeldEntry,
}

impl NodeEntry {
    fn new(node: String, held: HeldEntry) -> Self {
        let ttl_s = held.timer.map(|timer| timer.ttl_s);
        let idle_ms = held.timer.filter(|timer| timer.ttl_s > 0).map(|timer| timer.idle_ms);
        Self { node, entry: Entry::from(&held), ttl_s, idle_ms, held }
    }

    /// Returns the rest of its own lifetime.
    fn left_ms(&self) -> Option<u64> {
        Some((u64::from(self.ttl_s?) * 1000).saturating_sub(self.idle_ms?))
    }
}

/// One entry with all its copies.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EntryCopies<'a> {
    /// The entry at its owner, or else the copy with the highest version.
    pub newest: &'a NodeEntry,
    /// The entry at each node, the owner first.
    pub all: Vec<&'a NodeEntry>,
    /// Time until it ends without another packet. Entries of one connection may end only together.
    pub left_ms: Option<u64>,
}

impl FlowEntries {
    /// Whether an owner holds an entry of the flow.
    #[must_use]
    pub fn is_owned(&self) -> bool {
        self.entries.iter().any(|one| one.entry.is_current)
    }

    /// Groups the entries by key.
    pub fn by_key(&self) -> impl Iterator<Item = EntryCopies<'_>> {
        self.keys.iter().filter_map(|key| {
            let mut all: Vec<_> = self.entries.iter().filter(|one| one.held.key == *key).collect();
            all.sort_by_key(|one| !one.entry.is_current);
            let newest = *all.iter().max_by_key(|one| (one.entry.is_current, one.entry.version))?;
            let keys = partner_keys(&[newest.held]);
            let partners = self.entries.iter().filter(|one| keys.contains(&one.held.key));
            let longest = |own| partners.filter_map(NodeEntry::left_ms).fold(own, u64::max);
            Some(EntryCopies { newest, all, left_ms: newest.left_ms().map(longest) })
        })
    }

    /// The entries as the nodes sent them.
    pub(super) fn held(&self) -> Vec<HeldEntry> {
        self.entries.iter().map(|one| one.held).collect()
    }

    /// Looks keys up at every member of a survey.
    pub(super) async fn read(survey: &mut Survey<'_>, keys: Vec<Key>) -> Self {
        let mut found = Self { entries: Vec::new(), no_answer: Vec::new(), keys: Vec::new() };
        found.read_more(survey, keys).await;
        found
    }

    /// Adds the entries of other than the built-in functions. Only the nodes know all their kinds.
    pub(super) async fn read_of_functions(&mut self, survey: &mut Survey<'_>, ends: FlowEnds) {
        let mut keys = Vec::new();
        for (_, answer) in survey.ask_newer(&LiveQuestion::FunctionKeys(ends)).await {
            if let LiveAnswer::FunctionKeys(held) = answer {
                keys.extend(held.into_iter().map(Key));
            }
        }
        self.read_more(survey, keys).await;
    }

    /// Adds the entries of those keys that were not looked up yet.
    pub(super) async fn read_more(&mut self, survey: &mut Survey<'_>, keys: Vec<Key>) {
        let known = self.keys.len();
        for key in keys {
            if !self.keys.contains(&key) {
                self.keys.push(key);
            }
        }
        // A flow may have more keys than nodes accept in one request.
        for keys in self.keys[known..].chunks(GET_KEYS_MAX) {
            for (member, answer) in survey.ask(&StoreRequest::Get(keys.to_vec())).await {
                let StoreResponse::Get(held) = answer else { continue };
                let asked = held.into_iter().filter(|held| keys.contains(&held.key));
                self.entries.extend(asked.map(|held| NodeEntry::new(member.label(), held)));
            }
        }
        self.no_answer = survey.silent();
    }
}

impl ClusterClient {
    /// Returns the entries of a flow, its endpoints and their hosts at all live members.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn flow_entries(&self, flow: NamedFlow) -> Result<FlowEntries, RequestError> {
        self.until_settled(
            || self.flow_entries_once(flow),
            |it| it.entries.is_empty() || it.is_owned(),
        )
        .await
    }

    async fn flow_entries_once(&self, flow: NamedFlow) -> Result<FlowEntries, RequestError> {
        let map = self.map().await?;
        let mut survey = Survey::new(self, &map);
        let mut found = FlowEntries::read(&mut survey, flow.keys()).await;
        found.read_of_functions(&mut survey, flow.ends(None)).await;
        Ok(found)
    }
}

impl StoppedStore {
    /// Returns the entries of a flow. A stopped node owns no shard, so all of them are copies.
    ///
    /// # Errors
    /// If the files cannot be used, or a running node uses them.
    pub fn flow_entries(&self, flow: NamedFlow) -> Result<FlowEntries, StoreError> {
        let keys = [flow.keys(), flow.ends(None).keys()].concat();
        let held = self.node.get(&keys)?.into_iter();
        let entries = held.map(|held| NodeEntry::new(self.node.label(), held)).collect();
        Ok(FlowEntries { entries, no_answer: Vec::new(), keys })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;
    use nearstate_nf_node::nf::state_key;
    use nearstate_placement::messages::store_api::HeldTimer;
    use nearstate_store::{Endpoint, TenantId, Version};

    fn key(port: u16) -> Key {
        state_key::nat_out(TenantId(0), 17, Endpoint::v4([10, 0, 0, 1], port))
    }

    #[test]
    fn the_owner_has_the_newest_entry_or_else_the_highest_version() {
        let at = |node: &str, port, version, is_current| {
            let held = held(key(port), Endpoint::default());
            NodeEntry::new(node.into(), HeldEntry { version: Version(version), is_current, ..held })
        };
        let entries = vec![
            at("n1", 3, 9, false),
            at("n1", 1, 7, false),
            at("n2", 1, 8, true),
            at("n3", 1, 9, false),
            at("n3", 3, 7, false),
        ];
        let found = FlowEntries { entries, no_answer: vec![], keys: [1, 2, 3].map(key).to_vec() };
        let nodes = |copies: EntryCopies<'_>| {
            let all: Vec<&str> = copies.all.iter().map(|one| one.node.as_str()).collect();
            format!("{} of {}", copies.newest.node, all.join(" "))
        };
        assert_eq!(
            found.by_key().map(nodes).collect::<Vec<_>>(),
            ["n2 of n2 n1 n3", "n1 of n1 n3"]
        );
    }

    #[test]
    fn an_entry_lives_as_long_as_its_partner() {
        let [client, service, backend] = [1, 2, 3].map(|host| Endpoint::v4([10, 0, 0, host], 80));
        let choice = state_key::balance(TenantId(0), 6, client, service);
        let reply = state_key::balance_reply(TenantId(0), 6, client, backend);
        let at = |key, to, ttl_s| {
            let timer = Some(HeldTimer { ttl_s, idle_ms: 250_000 });
            NodeEntry::new("n1".to_owned(), HeldEntry { timer, ..held(key, to) })
        };
        let entries =
            vec![at(choice, backend, 240), at(reply, service, 7440), at(key(1), client, 300)];
        let found = FlowEntries { entries, no_answer: vec![], keys: vec![choice, reply, key(1)] };
        let left = Vec::from_iter(found.by_key().map(|copies| copies.left_ms));
        assert_eq!(left, [7_190_000, 7_190_000, 50_000].map(Some));
    }

    #[test]
    fn an_entry_without_an_end_has_no_idle_time() {
        for (ttl_s, idle_ms) in [(300, Some(9)), (0, None)] {
            let timer = Some(HeldTimer { ttl_s, idle_ms: 9 });
            let held = HeldEntry { timer, ..held(key(1), Endpoint::default()) };
            let entry = NodeEntry::new("n1".to_owned(), held);
            assert_eq!((entry.ttl_s, entry.idle_ms), (Some(ttl_s), idle_ms));
        }
    }
}
