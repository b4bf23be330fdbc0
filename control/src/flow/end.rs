//! Ends the entries of a flow, an endpoint or a host, also while hosts use them.
//!
//! Firewall rules decide about new flows only, so operators end existing flows after a change of
//! rules or to cut a host off. The owners end the entries as if they had expired: the port of a
//! mapping rests before another host gets it. They reset both ends of TCP connections. Any other
//! next packet is judged as the first packet of a flow.

use super::companions::{Companion, DeniedFlows};
use super::entries::FlowEntries;
use super::external_names::ExternalNames;
use super::named_flow::{NamedFlow, without_ip_version};
use super::{FlowError, TCP};
use crate::client::{ClusterClient, Owners, To};
use crate::numbers;
use crate::store::requests::{OwnedShard, Survey, flow_shards};
use crate::store::scan::{EntryFilter, EntryPages};
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::extension::OWN_KINDS;
use nearstate_nf_node::nf::firewall;
use nearstate_nf_node::nf::mapping::is_apart;
use nearstate_nf_node::nf::nat44::Mapping;
use nearstate_nf_node::nf::rules::RuleSet;
use nearstate_nf_node::nf::state_key::{self, KeyKind};
use nearstate_nf_node::{DropReason, LimitUnit};
use nearstate_placement::Member;
use nearstate_placement::limits::{END_KEYS_MAX, GET_KEYS_MAX};
use nearstate_placement::messages::store_api::{HeldEntry, StoreRequest, StoreResponse};
use nearstate_store::{Endpoint, Key, ShardId, TenantId};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use utoipa::ToSchema;

/// How often entries are ended. Hosts may open new flows between two searches.
const ROUNDS_MAX: usize = 4;

/// The entries that are to end.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FlowSelection {
    /// All entries of an address. For an external address of a NAT: all its mappings.
    Host {
        /// The address.
        address: IpAddr,
        /// The tenant that the address belongs to.
        tenant: TenantId,
    },
    /// The entries of a flow without its NAT mapping, or all entries of one endpoint.
    Flow(NamedFlow),
    /// The flows that these firewall rules deny, with their entries at the load balancer. They are
    /// those of the client's tenant, or else of the cluster's own chain.
    Denied(RuleSet),
    /// The same, and the flows that no rule allows any longer.
    #[doc(hidden)]
    Refused(Box<NewRules>),
}

/// The rules by which open flows are judged like new ones.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct NewRules {
    pub(crate) rules: RuleSet,
    pub(crate) without_rule: WithoutRule,
}

/// Which flows end if they need a rule that allows them, and have none.
#[derive(Clone, Debug)]
pub(crate) enum WithoutRule {
    All,
    /// Those that these earlier rules have allowed. PCP, a helper or adoption may have let the
    /// others in, which their entries do not say.
    AllowedBy(RuleSet),
    None,
}

impl NewRules {
    fn refuse(&self, held: &HeldEntry) -> bool {
        match (refusal(&self.rules, held), &self.without_rule) {
            (None, _) => false,
            (Some(DropReason::RuleDenied), _) | (_, WithoutRule::All) => true,
            (_, WithoutRule::AllowedBy(earlier)) => refusal(earlier, held).is_none(),
            (_, WithoutRule::None) => false,
        }
    }
}

/// The entries that would end, each in words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EndPreview {
    /// The entries.
    pub would_end: Vec<String>,
    /// Shards that were not searched, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
}

/// What became of the selected entries, each in words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct EndReport {
    /// Entries that have ended.
    pub ended: Vec<String>,
    /// Entries that have not ended, or that hosts have opened again.
    pub still_there: Vec<String>,
    /// Entries that were told to end, in shards that did not answer afterwards.
    pub not_known: Vec<String>,
    /// Shards that the last search missed, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
    /// Number of the firewall's flows among the entries that were told to end.
    #[serde(skip)]
    pub(crate) flows: usize,
}

impl EndReport {
    /// Number of the entries that were found.
    #[must_use]
    pub const fn found(&self) -> usize {
        self.ended.len() + self.still_there.len() + self.not_known.len()
    }

    /// Whether all owners have confirmed that no selected entry is left.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.still_there.is_empty() && self.no_answer.is_empty()
    }

    /// Compares the entries that were told to end with the last search.
    fn new(requested: &BTreeMap<Key, ShardId>, last: Search) -> Self {
        let left: BTreeSet<&Key> = last.keys().collect();
        let mut report = Self::default();
        for (key, shard) in requested.iter().filter(|(key, _)| !left.contains(key)) {
            let is_silent = last.silent.contains(shard);
            let list = if is_silent { &mut report.not_known } else { &mut report.ended };
            list.push(state_key::words(key));
        }
        let still_there = left.into_iter().map(state_key::words).collect();
        let flows =
            requested.keys().filter(|it| KeyKind::of(it) == Some(KeyKind::Firewall)).count();
        Self { still_there, flows, no_answer: last.silent, ..report }
    }
}

/// Result of one search at all owners.
#[derive(Default)]
struct Search {
    /// The shards that have selected entries.
    found: Vec<ShardKeys>,
    /// Shards without an answer from their owner.
    silent: Vec<ShardId>,
}

impl Search {
    fn keys(&self) -> impl Iterator<Item = &Key> {
        self.found.iter().flat_map(|shard| &shard.keys)
    }
}

/// The selected entries of one shard.
struct ShardKeys {
    shard: ShardId,
    owner: SocketAddr,
    keys: Vec<Key>,
    /// Entries that are selected if their flow is denied, which another shard may show.
    companions: Vec<Companion>,
}

/// A selection, with what the chain adds to it.
struct Query<'a> {
    selection: &'a FlowSelection,
    tenant: TenantId,
    /// All keys that the selection can have, if it is one flow.
    known: Option<Vec<Key>>,
    names: ExternalNames,
}

impl Query<'_> {
    fn holds(&self, held: &HeldEntry) -> bool {
        let flow = flow_of(held);
        let mut outside = self.names.outside(&flow.key);
        self.selection.holds(held)
            || outside.any(|key| self.selection.holds(&HeldEntry { key, ..flow }))
    }

    /// Returns the flows of a mapping that is selected by its external address.
    fn behind(&self, held: &HeldEntry) -> Option<MappedFlows> {
        let FlowSelection::Host { address, .. } = self.selection else { return None };
        let is_mapping = KeyKind::of(&held.key) == Some(KeyKind::NatOut);
        (is_mapping && Mapping::decode(&held.value).to.ip() == *address).then(|| MappedFlows {
            protocol: held.key.protocol(),
            inside: held.key.ends().0,
            remote: state_key::remote_of(&held.key),
        })
    }
}

/// The flows that use one mapping.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MappedFlows {
    protocol: u8,
    inside: Endpoint,
    /// The only remote end, if the mapping has one.
    remote: Option<Endpoint>,
}

impl MappedFlows {
    /// Returns all that may contain the flow of an entry.
    fn around(flow: &HeldEntry) -> impl Iterator<Item = Self> {
        let protocol = without_ip_version(flow.key.protocol());
        let orders =
            ends_of(flow).into_iter().flat_map(|[one, other]| [[one, other], [other, one]]);
        orders.flat_map(move |[inside, remote]| {
            let remotes = [None, Some(remote), Some(Endpoint { port: 0, ..remote })];
            remotes.map(|remote| Self { protocol, inside, remote })
        })
    }
}

impl ClusterClient {
    /// Returns the entries that [`Self::end_flows`] would end, and changes nothing.
    ///
    /// # Errors
    /// If the ports of a flow do not fit its protocol, or no node answers.
    pub async fn preview_end(&self, mut selection: FlowSelection) -> Result<EndPreview, FlowError> {
        let mut owners = self.prepare(&mut selection).await?;
        let search = self.search(&mut owners, &selection, &mut DeniedFlows::default()).await;
        let would_end = search.keys().map(state_key::words).collect();
        Ok(EndPreview { would_end, no_answer: search.silent })
    }

    /// Ends the selected entries, and searches again to confirm that they are gone.
    ///
    /// # Errors
    /// If the ports of a flow do not fit its protocol, or no node answers.
    pub async fn end_flows(&self, mut selection: FlowSelection) -> Result<EndReport, FlowError> {
        let mut owners = self.prepare(&mut selection).await?;
        let mut requested = BTreeMap::new();
        let mut denied = DeniedFlows::default();
        let mut search = self.search(&mut owners, &selection, &mut denied).await;
        for _ in 0..ROUNDS_MAX {
            if search.found.is_empty() {
                break;
            }
            for ShardKeys { shard, owner, mut keys, .. } in search.found {
                // The owner needs a mapping to reset the outside hosts of its connections.
                keys.sort_by_key(|key| KeyKind::of(key) == Some(KeyKind::NatOut));
                requested.extend(keys.iter().map(|key| (*key, shard)));
                for keys in keys.chunks(END_KEYS_MAX) {
                    // The next search shows whether this request took effect.
                    self.end_keys(owner, shard, keys).await;
                }
            }
            // Ownership of a shard may have changed.
            owners.refresh().await;
            search = self.search(&mut owners, &selection, &mut denied).await;
        }
        Ok(EndReport::new(&requested, search))
    }

    /// Checks a flow, and replaces its external endpoint by the inside one.
    async fn prepare(&self, selection: &mut FlowSelection) -> Result<Owners<'_>, FlowError> {
        let FlowSelection::Flow(flow) = selection else { return Ok(self.owners().await?) };
        flow.check()?;
        let owners = self.owners().await?;
        let found = FlowEntries::read(&mut Survey::new(self, owners.map()), flow.keys()).await;
        let held = found.held();
        // The server of a hairpin knows its client by the external endpoint, as a firewall does.
        let is_flow = |it: &HeldEntry| KeyKind::of(&it.key) == Some(KeyKind::Firewall);
        if flow.protocol != TCP || !held.iter().any(is_flow) {
            *flow = flow.behind_nat(&held).unwrap_or(*flow);
        }
        Ok(owners)
    }

    /// Tells a node to end entries of a shard. Returns whether it answers as the shard's owner.
    async fn end_keys(&self, owner: SocketAddr, shard: ShardId, keys: &[Key]) -> bool {
        let request = StoreRequest::End { shard, keys: keys.to_vec() };
        let reply = self.send(To::Node(owner), &request).await;
        reply.is_ok_and(|reply| reply.answer == StoreResponse::Ended(true))
    }

    async fn search(
        &self,
        owners: &mut Owners<'_>,
        selection: &FlowSelection,
        denied: &mut DeniedFlows,
    ) -> Search {
        let mut search = Search::default();
        let tenant = match selection {
            FlowSelection::Host { tenant, .. } => *tenant,
            FlowSelection::Flow(flow) => flow.tenant,
            FlowSelection::Denied(_) | FlowSelection::Refused(_) => {
                self.tenant_id().await.unwrap_or(TenantId(0))
            }
        };
        let chain = self.chain_of(selection).await;
        let names = chain.as_ref().map(ExternalNames::of).unwrap_or_default();
        let known = known_keys(selection, chain, &names);
        let query = Query { selection, tenant, known, names };
        for OwnedShard { shard, .. } in flow_shards(owners.map()) {
            let at = |owner: Member| self.search_shard(shard, owner.address, &query);
            match owners.ask(shard, at).await {
                Some(found) => search.found.push(found),
                None => search.silent.push(shard),
            }
        }
        denied.add(search.keys(), &search.found.iter().flat_map(|shard| &shard.companions));
        for ShardKeys { keys, companions, .. } in &mut search.found {
            // They end last, because a flow that still passes the firewall would write them again.
            keys.extend(companions.drain(..).filter(|it| denied.have(it)).map(|it| it.key));
        }
        search.found.retain(|shard| !shard.keys.is_empty());
        search
    }

    /// Returns the chain, unless rules select the flows.
    async fn chain_of(&self, selection: &FlowSelection) -> Option<ChainConfig> {
        match (selection, &self.tenant) {
            (FlowSelection::Denied(_) | FlowSelection::Refused(_), _) => None,
            (_, Some(tenant)) => Some(tenant.file.chain.clone()),
            // A cluster without versions of its settings has no limits.
            (_, None) => {
                let settings = self.settings(None).await.ok()?;
                Some(ClusterDocument::parse(&settings.document).ok()?.chain)
            }
        }
    }

    /// Finds the selected entries of a shard. Returns `None` if its owner does not answer.
    async fn search_shard(
        &self,
        shard: ShardId,
        owner: SocketAddr,
        query: &Query<'_>,
    ) -> Option<ShardKeys> {
        let mut keys = Vec::new();
        let mut companions = Vec::new();
        let mut behind = BTreeSet::new();
        let by_rules =
            matches!(query.selection, FlowSelection::Denied(_) | FlowSelection::Refused(_));
        let select = |held: &HeldEntry| {
            if query.holds(held) {
                keys.push(held.key);
                behind.extend(query.behind(held));
            } else if by_rules {
                companions.extend(Companion::of(held));
            }
        };
        self.visit_shard(shard, owner, query, select).await?;
        if !behind.is_empty() {
            // The flows of a mapping know only its inside endpoint.
            let select = |held: &HeldEntry| {
                if !query.holds(held)
                    && MappedFlows::around(&flow_of(held)).any(|it| behind.contains(&it))
                {
                    keys.push(held.key);
                }
            };
            self.visit_shard(shard, owner, query, select).await?;
        }
        // An empty result counts only if the node owns the shard.
        let is_owner = self.end_keys(owner, shard, &[]).await;
        is_owner.then_some(ShardKeys { shard, owner, keys, companions })
    }

    /// Visits the entries of a shard that a query may select.
    async fn visit_shard(
        &self,
        shard: ShardId,
        owner: SocketAddr,
        query: &Query<'_>,
        mut visit: impl FnMut(&HeldEntry),
    ) -> Option<()> {
        let is_its = |it: &&HeldEntry| it.shard == shard && it.key.tenant() == query.tenant;
        // The keys of one flow are known. For everything else the whole shard is listed.
        if let Some(known) = &query.known {
            for keys in known.chunks(GET_KEYS_MAX) {
                let request = StoreRequest::Get(keys.to_vec());
                let reply = self.send(To::Node(owner), &request).await.ok()?;
                let StoreResponse::Get(held) = reply.answer else { return None };
                held.iter().filter(is_its).for_each(&mut visit);
            }
        } else {
            let mut pages = EntryPages::new(self, self.peer(owner), EntryFilter::shard(shard));
            while let Some(held) = pages.next_held().await.ok()? {
                held.iter().filter(is_its).for_each(&mut visit);
            }
        }
        Some(())
    }
}

/// Returns all keys that the selection can have, if it is one flow.
fn known_keys(
    selection: &FlowSelection,
    chain: Option<ChainConfig>,
    names: &ExternalNames,
) -> Option<Vec<Key>> {
    let FlowSelection::Flow(flow @ NamedFlow { other: Some(_), .. }) = selection else {
        return None;
    };
    let firewall = chain.and_then(|it| it.firewall).unwrap_or_default();
    let keys = BTreeSet::from_iter(names.inside(flow).chain([*flow]).flat_map(|it| it.keys()));
    let units = keys.iter().flat_map(|key| LimitUnit::possible_keys(&firewall, key));
    let own = flow.ends(None).keys().into_iter().filter(|key| OWN_KINDS.contains(&key.kind()));
    Some(keys.iter().copied().chain(own).chain(units).collect())
}

/// Returns the firewall's entry for the unit of a limit, and any other entry as it is.
fn flow_of(held: &HeldEntry) -> HeldEntry {
    let of_unit =
        |unit: LimitUnit| HeldEntry { key: unit.flow_key(), value: unit.flow().encode(), ..*held };
    LimitUnit::decode(&held.key, &held.value).map_or(*held, of_unit)
}

impl FlowSelection {
    fn names(&self, end: Endpoint) -> bool {
        match self {
            Self::Host { address, .. } => end.ip() == *address,
            Self::Flow(flow) => flow.endpoints().any(|it| it == end),
            Self::Denied(_) | Self::Refused(_) => false,
        }
    }

    /// Whether this entry is to end. Entries that end together with another entry are left out.
    fn holds(&self, held: &HeldEntry) -> bool {
        let held = &flow_of(held);
        let key = &held.key;
        let is_mapping = matches!(KeyKind::of(key), Some(KeyKind::NatOut | KeyKind::NatIn));
        let remote = state_key::remote_of(key).filter(|_| is_mapping);
        match self {
            // A backend has other entries, with which these end.
            _ if key.kind() == state_key::SOURCE_PORT && !self.names(key.ends().0) => false,
            Self::Denied(rules) => refusal(rules, held) == Some(DropReason::RuleDenied),
            Self::Refused(rules) => rules.refuse(held),
            Self::Host { address, tenant } => {
                key.tenant() == *tenant
                    && ends_of(held).is_some_and(|ends| {
                        ends.iter().chain(&remote).any(|it| it.ip() == *address)
                    })
            }
            Self::Flow(flow) => {
                let Some([first, second]) = ends_of(held) else { return false };
                // A NAT's permission without a port is for all ports of the remote host.
                let has_all_ports =
                    KeyKind::of(key) == Some(KeyKind::NatFilter) && second.port == 0;
                let has = |end: Endpoint| {
                    remote.is_some() && state_key::with_remote(*key, end) == *key
                        || end == first
                        || end == second
                        || has_all_ports && end.address == second.address
                };
                key.tenant() == flow.tenant
                    && without_ip_version(key.protocol()) == without_ip_version(flow.protocol)
                    && flow.endpoints().all(has)
            }
        }
    }
}

/// The endpoints by which an entry is selected. `None` for entries that end with another one.
fn ends_of(held: &HeldEntry) -> Option<[Endpoint; 2]> {
    use KeyKind::{Balance, BalanceReply, Firewall, HairpinIn, HairpinOut, NatFilter, NatOut};
    use state_key::{ALIAS_OF_CLIENT, FORWARD_CALL, SOURCE_PORT};
    let (first, second) = held.key.ends();
    let kind = held.key.kind();
    if OWN_KINDS.contains(&kind) || matches!(kind, ALIAS_OF_CLIENT | FORWARD_CALL | SOURCE_PORT) {
        return Some([first, second]);
    }
    match KeyKind::of(&held.key)? {
        NatOut => Some([first, Mapping::decode(&held.value).to]),
        KeyKind::NatIn if is_apart(&held.value) => Some([first, Mapping::decode(&held.value).to]),
        NatFilter | Firewall | Balance | BalanceReply | HairpinOut | HairpinIn => {
            Some([first, second])
        }
        _ => None,
    }
}

/// Returns why rules would refuse the first packet, if the entry is a flow of the firewall.
fn refusal(rules: &RuleSet, HeldEntry { key, value, .. }: &HeldEntry) -> Option<DropReason> {
    let is_flow = KeyKind::of(key) == Some(KeyKind::Firewall);
    is_flow.then(|| firewall::refusal_of_open_flow(rules, key, value)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;
    use crate::store::entry::socket_address;
    use nearstate_placement::FlowTuple;

    const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
    const EXTERNAL: Endpoint = Endpoint::v4([198, 19, 0, 1], 1024);

    #[test]
    fn the_mapping_of_a_connection_ends_with_its_flow_and_no_other() {
        let tenant = TenantId(0);
        let key = state_key::with_remote(state_key::nat_out(tenant, 6, HOST), WEB);
        let mapping = held(key, EXTERNAL);
        assert!(FlowSelection::Host { address: WEB.ip(), tenant }.holds(&mapping));
        for (destination, is_own) in [(WEB, true), (Endpoint { port: 81, ..WEB }, false)] {
            let named = NamedFlow::new(6, socket_address(HOST), Some(socket_address(destination)));
            assert_eq!(FlowSelection::Flow(named).holds(&mapping), is_own);
            let tuple = FlowTuple { protocol: 6, source: HOST, destination };
            let flow = held(state_key::firewall(tenant, &tuple), EXTERNAL);
            let behind = MappedFlows { protocol: 6, inside: HOST, remote: Some(WEB) };
            assert_eq!(MappedFlows::around(&flow).any(|it| it == behind), is_own);
        }
    }

    #[test]
    fn the_port_of_an_adopted_connection_ends_with_its_host() {
        let tenant = TenantId(0);
        let key = state_key::with_remote(state_key::nat_in(tenant, 6, EXTERNAL), WEB);
        let beside = held(key, HOST);
        let value = nearstate_nf_node::nf::mapping::set_apart(beside.value);
        let host = FlowSelection::Host { address: HOST.ip(), tenant };
        assert!(!host.holds(&beside) && host.holds(&HeldEntry { value, ..beside }));
    }

    #[test]
    fn a_flow_ends_alone_and_an_endpoint_with_all_its_entries() {
        let tenant = TenantId(0);
        let to_web = |source| FlowTuple { protocol: 6, source, destination: WEB };
        let keys = [
            state_key::nat_out(tenant, 6, HOST),
            state_key::nat_in(tenant, 6, EXTERNAL),
            state_key::firewall(tenant, &to_web(HOST)),
            state_key::nat_filter(tenant, 6, HOST, Endpoint { port: 0, ..WEB }),
            state_key::firewall(tenant, &to_web(Endpoint { port: 4001, ..HOST })),
            state_key::nat_out(tenant, 17, HOST),
        ];
        let flow = |one, other: Option<Endpoint>| {
            FlowSelection::Flow(NamedFlow::new(6, socket_address(one), other.map(socket_address)))
        };
        let host = |text: &str| FlowSelection::Host { address: text.parse().unwrap(), tenant };
        let rows = [
            (flow(HOST, Some(WEB)), vec![2, 3]),
            (flow(WEB, Some(HOST)), vec![2, 3]),
            (flow(HOST, None), vec![0, 2, 3]),
            (host("10.0.0.1"), vec![0, 2, 3, 4, 5]),
            (host("192.0.2.1"), vec![2, 3, 4]),
            (host("10.0.0.2"), vec![]),
            (host("198.19.0.1"), vec![0, 5]),
            (host("::"), vec![]),
        ];
        for (selection, expected) in rows {
            let is_selected = |at: &usize| selection.holds(&held(keys[*at], EXTERNAL));
            let found: Vec<usize> = (0..keys.len()).filter(is_selected).collect();
            assert_eq!(found, expected, "{selection:?}");
        }
    }

    #[test]
    fn an_entry_has_ended_only_if_its_owner_no_longer_lists_it() {
        let keys =
            [1, 2, 3].map(|port| state_key::nat_out(TenantId(0), 6, Endpoint { port, ..HOST }));
        let requested = keys.into_iter().zip([1, 1, 2].map(ShardId)).collect();
        let owner = socket_address(WEB);
        let found = vec![ShardKeys {
            shard: ShardId(1),
            owner,
            keys: vec![keys[1]],
            companions: Vec::new(),
        }];
        let report = EndReport::new(&requested, Search { found, silent: vec![ShardId(2)] });
        assert!(report.found() == 3 && !report.is_complete());
        let words = keys.map(|key| vec![state_key::words(&key)]);
        assert_eq!([report.ended, report.still_there, report.not_known], words);
    }

    #[test]
    fn a_flow_from_outside_ends_with_the_rule_that_has_let_it_in() {
        let [client, server] = [[192, 0, 2, 1], [10, 0, 0, 1]].map(|ip| Endpoint::v4(ip, 22));
        let tuple = FlowTuple { protocol: 17, source: client, destination: server };
        let flow = firewall::Flow {
            state: firewall::FlowState::Open,
            opened_by_high: true,
            opened_from: nearstate_placement::Side::Outside,
            by_own_address: true,
            rule_epoch: 1,
        };
        let key = state_key::firewall(TenantId(0), &tuple);
        let entry = HeldEntry { value: flow.encode(), ..held(key, server) };
        let rules = |rule: &str| RuleSet::parse(&[rule]).unwrap();
        let ends =
            |rule, without_rule| NewRules { rules: rules(rule), without_rule }.refuse(&entry);
        assert!(!ends("allow in udp", WithoutRule::All) && ends("allow in tcp", WithoutRule::All));
        assert!(ends("allow in tcp", WithoutRule::AllowedBy(rules("allow in udp"))));
        assert!(!ends("allow in tcp", WithoutRule::AllowedBy(rules("allow in tcp"))), "invited");
        assert!(ends("deny in udp", WithoutRule::None));
    }
}
