//! Lists inside endpoints with their external endpoints, page by page or up to a limit.
//!
//! Packets change the mappings meanwhile, so mappings that begin or end may be missing.

use crate::client::{ClusterClient, RequestError};
use crate::numbers;
use crate::store::entry::{Entry, socket_address};
use crate::store::requests::{OwnedShard, flow_shards};
use crate::store::scan::{EntryFilter, EntryPages};
use nearstate_nf_node::service::live::MappingFilter;
use nearstate_placement::messages::store_api::HeldEntry;
use nearstate_store::{Endpoint, ShardId, TenantId};
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use utoipa::ToSchema;

/// A mapping of a NAT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NatMapping {
    /// The inside endpoint.
    #[schema(value_type = String)]
    pub inside: SocketAddr,
    /// The endpoint under which the outside sees it.
    #[schema(value_type = String)]
    pub external: SocketAddr,
    /// The only remote host that the mapping is for, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub remote: Option<IpAddr>,
    /// The remote port, if the mapping is for one connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_port: Option<u16>,
    /// The entry that holds the mapping.
    #[serde(flatten)]
    pub entry: Entry,
}

/// The first mappings of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MappingList {
    /// The mappings, sorted by their inside endpoints.
    pub mappings: Vec<NatMapping>,
    /// Whether the limit has cut nothing off.
    pub is_all: bool,
    /// Shards that are missing in the list, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    pub no_answer: Vec<ShardId>,
}

impl NatMapping {
    /// Returns the mapping in an entry, if the entry has one that passes the filter.
    pub(crate) fn select(filter: &MappingFilter, held: &HeldEntry) -> Option<Self> {
        let ends = filter.select(&held.key, &held.value)?;
        Some(Self {
            inside: socket_address(ends.inside),
            external: socket_address(ends.external),
            remote: ends.remote,
            remote_port: Some(held.key.ends().1.port).filter(|port| *port != 0),
            entry: held.into(),
        })
    }
}

/// A list of mappings that is read one page at a time, shard after shard.
#[derive(Debug)]
pub struct MappingPages {
    client: ClusterClient,
    filter: MappingFilter,
    /// The tenant of the mappings, if the cluster can have several.
    tenant: Option<TenantId>,
    /// The shards that have not begun.
    shards: std::vec::IntoIter<OwnedShard>,
    /// The shard that is being read.
    current: Option<(ShardId, EntryPages)>,
    silent: Vec<ShardId>,
}

impl MappingPages {
    /// Returns the next page, or `None` after the last one. No page is empty.
    pub async fn next_page(&mut self) -> Option<Vec<NatMapping>> {
        loop {
            let Some((shard, pages)) = &mut self.current else {
                self.begin_shard()?;
                continue;
            };
            match pages.next_held().await {
                Ok(Some(mut held)) => {
                    held.retain(|it| self.tenant.is_none_or(|tenant| it.key.tenant() == tenant));
                    let page: Vec<_> =
                        held.iter().filter_map(|it| NatMapping::select(&self.filter, it)).collect();
                    if !page.is_empty() {
                        return Some(page);
                    }
                }
                Ok(None) => self.current = None,
                Err(_) => {
                    self.silent.push(*shard);
                    self.current = None;
                }
            }
        }
    }

    /// The shards so far that are missing in whole or in part, because their owner did not answer.
    #[must_use]
    pub fn no_answer(&self) -> &[ShardId] {
        &self.silent
    }

    /// Turns to the next shard. Returns `None` after the last one.
    fn begin_shard(&mut self) -> Option<()> {
        let OwnedShard { shard, owner } = self.shards.next()?;
        match owner.map(|owner| self.client.peer(owner)) {
            Some(owner) => {
                let pages = EntryPages::new(&self.client, owner, EntryFilter::shard(shard));
                self.current = Some((shard, pages));
            }
            None => self.silent.push(shard),
        }
        Some(())
    }
}

impl ClusterClient {
    /// Begins a list of mappings at the owners of the shards.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_mapping_pages(
        &self,
        filter: MappingFilter,
    ) -> Result<MappingPages, RequestError> {
        let shards = flow_shards(&self.map().await?).into_iter();
        let client = self.clone();
        let tenant = self.tenant_id().await;
        Ok(MappingPages { client, filter, tenant, shards, current: None, silent: Vec::new() })
    }

    /// Returns up to `limit` mappings of [`Self::nat_mapping_pages`].
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_mappings(
        &self,
        filter: MappingFilter,
        limit: usize,
    ) -> Result<MappingList, RequestError> {
        self.until_settled(|| self.nat_mappings_once(filter, limit), |it| it.no_answer.is_empty())
            .await
    }

    async fn nat_mappings_once(
        &self,
        filter: MappingFilter,
        limit: usize,
    ) -> Result<MappingList, RequestError> {
        let mut pages = self.nat_mapping_pages(filter).await?;
        let mut mappings = Vec::new();
        let mut is_all = true;
        while let Some(page) = pages.next_page().await {
            mappings.extend(page);
            if mappings.len() > limit {
                mappings.truncate(limit);
                is_all = false;
                // The later shards are still asked, so that the report names every silent one.
                pages.current = None;
            }
        }
        mappings.sort_by_key(|mapping| Endpoint::new(mapping.inside.ip(), mapping.inside.port()));
        Ok(MappingList { mappings, is_all, no_answer: pages.silent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::entry::samples::held;
    use nearstate_nf_node::nf::state_key;
    use nearstate_store::TenantId;

    const INSIDE: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const EXTERNAL: Endpoint = Endpoint::v4([198, 19, 0, 1], 2050);

    #[test]
    fn mappings_of_both_nats_and_of_protocols_without_ports_are_listed() {
        let listed = |key| {
            let mapping = NatMapping::select(&MappingFilter::default(), &held(key, EXTERNAL));
            serde_json::to_value(mapping).unwrap()
        };
        let plain = listed(state_key::nat_out(TenantId(0), 17, INSIDE));
        assert_eq!(plain["external"], "198.19.0.1:2050");
        assert!(plain["kind"] == "nat-out" && plain.get("remote").is_none(), "{plain}");
        assert!(plain.get("remote_port").is_none(), "{plain}");
        let server = Endpoint::v4([192, 0, 2, 1], 53);
        let key = state_key::with_remote(state_key::nat_out(TenantId(0), 17, INSIDE), server);
        assert_eq!(listed(key)["remote_port"], 53);
        let six = Endpoint::new("2001:db8::5".parse().unwrap(), 4000);
        assert_eq!(listed(state_key::nat_out(TenantId(0), 1, six))["inside"], "[2001:db8::5]:4000");
        let remote = Endpoint::v4([192, 0, 2, 1], 0);
        let host = Endpoint { port: 0, ..INSIDE };
        let tunnel = listed(state_key::balance_reply(TenantId(0), 50, remote, host));
        assert!(tunnel["inside"] == "10.0.0.1:0" && tunnel["remote"] == "192.0.2.1", "{tunnel}");
        assert!(listed(state_key::balance_reply(TenantId(0), 6, remote, INSIDE)).is_null());
        assert!(listed(state_key::nat_in(TenantId(0), 17, EXTERNAL)).is_null());
    }
}
