//! Joins the files of tenants with what the nodes have of them.

use super::usage::UsageCounts;
use crate::client::{ClusterClient, RequestError, To};
use futures::future::join_all;
use nearstate_nf_node::config::tenant::abilities::KERNEL_PATH;
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Quota, Tenant};
use nearstate_nf_node::service::{TenantAnswer, TenantAtNode, TenantQuestion};
use nearstate_placement::Map;
use nearstate_store::pools::spec::BLOCK_PORTS;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The tenants of a cluster, apart from `default`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TenantList {
    /// The tenants, ordered by name.
    pub tenants: Vec<TenantReport>,
    /// The tenants that this program cannot read, with the reasons.
    pub unreadable: BTreeMap<String, String>,
    /// The nodes that did not answer. The counts lack their parts.
    pub no_answer: Vec<String>,
    /// The flow shards without an owner that has answered. Entries and ports lack their parts.
    pub silent_shards: Vec<u16>,
}

/// The limits of a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TenantQuota {
    /// Entries in the tables.
    pub entries: u32,
    /// The part of them that no other tenant can take. The rest needs free room.
    pub reserved_entries: u32,
    /// External ports of each protocol, if there is a limit.
    pub ports: Option<u32>,
    /// Packets a second, if there is a limit.
    pub packets_per_s: Option<u32>,
    /// New flows a second.
    pub new_flows_per_s: u32,
    /// Bytes of streams in the store.
    pub stream_bytes: u64,
}

/// One tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct TenantReport {
    /// Its name.
    pub name: String,
    /// The number in the keys of its entries.
    pub id: u16,
    /// The version of its file.
    pub version: u64,
    /// When that was applied, in seconds since 1970.
    pub applied_s: u64,
    /// The functions of its chain.
    pub functions: Vec<String>,
    /// The functions that it may use.
    pub allowed_functions: Vec<String>,
    /// The VLANs of its attachments.
    pub vlans: Vec<u16>,
    /// The external addresses that it may use.
    pub addresses: Vec<String>,
    /// The addresses of its NATs that only keep their mappings.
    pub closing_addresses: Vec<String>,
    /// The number of slots with its state.
    pub slots: u16,
    /// Its limits.
    pub quota: TenantQuota,
    /// Its entries now.
    pub entries: u64,
    /// The ports in the blocks that its hosts have now.
    pub ports: u64,
    /// Its bytes of streams now.
    pub stream_bytes: u64,
    /// What has left the running nodes for it, since they serve it.
    pub counts: UsageCounts,
    /// The packets that they have dropped since then, by reason.
    pub drops: BTreeMap<String, u64>,
    /// The route distinguisher of its VPN.
    pub distinguisher: Option<String>,
    /// The labels that lead to it from its VPN: for IPv4, and for IPv6.
    pub labels: Vec<u32>,
    /// The state of the BGP session with each of its peers; `unknown` without a speaker.
    pub sessions: BTreeMap<String, String>,
    /// The key of its file that keeps its flows out of the kernel path, if there is one.
    pub kernel_path_off: Option<String>,
    /// The version that returns unless the last change is confirmed.
    pub rollback_restores: Option<u64>,
    /// When it returns, in milliseconds since 1970.
    pub rollback_at_ms: Option<u64>,
    /// What keeps a node from serving it, each with the node's name.
    pub problems: Vec<String>,
}

impl TenantReport {
    fn of(tenant: &Tenant) -> Self {
        let Tenant { record, file, .. } = tenant;
        let Quota { ports, packets_per_s, new_flows_per_s, .. } = file.quota;
        let entries = tenant.entries();
        let stream_bytes = record.grant.stream_bytes;
        let router = file.router();
        let sides = [&router.inside, &router.outside].into_iter().chain(&router.attachments);
        let closing = record.rows.iter().filter(|row| row.is_closing);
        Self {
            name: file.name.clone(),
            id: record.id,
            version: record.version.number,
            applied_s: record.version.applied_s,
            functions: file.chain.function_names().into_iter().map(str::to_owned).collect(),
            allowed_functions: record.grant.functions.clone(),
            vlans: sides.filter_map(|side| side.vlan).collect(),
            addresses: record.grant.addresses.iter().map(ToString::to_string).collect(),
            closing_addresses: closing.map(|row| row.address.to_string()).collect(),
            slots: record.slots,
            distinguisher: file.vpn.as_ref().map(|vpn| vpn.distinguisher.to_string()),
            labels: record.labels.into_iter().flatten().map(u32::from).collect(),
            sessions: file
                .peers
                .iter()
                .map(|it| (it.address.to_string(), "unknown".into()))
                .collect(),
            quota: TenantQuota {
                entries,
                reserved_entries: tenant.reserved_entries(),
                ports,
                packets_per_s,
                new_flows_per_s,
                stream_bytes,
            },
            kernel_path_off: KERNEL_PATH.conflict_in(file).map(str::to_owned),
            rollback_restores: record.rollback.as_ref().map(|it| it.restores),
            rollback_at_ms: record.rollback.as_ref().map(|it| it.deadline_ms),
            ..Self::default()
        }
    }

    fn add(&mut self, node: &str, at_node: TenantAtNode) {
        let TenantAtNode { version, problem, usage, drops, sessions, .. } = at_node;
        self.sessions.extend(sessions.into_iter().map(|(peer, state)| (peer.to_string(), state)));
        self.entries += at_node.entries;
        self.ports += at_node.port_blocks * u64::from(BLOCK_PORTS);
        self.stream_bytes += at_node.stream_bytes;
        self.counts.add(usage);
        drops.into_iter().for_each(|(reason, sum)| *self.drops.entry(reason).or_default() += sum);
        let is_behind = (version < self.version).then(|| format!("it serves version {version}"));
        self.problems.extend(problem.or(is_behind).map(|problem| format!("{node}: {problem}")));
    }
}

impl ClusterClient {
    /// Describes one tenant or all. The list is empty if there is no tenant of the name.
    ///
    /// # Errors
    /// If no node answers, or the system shard has no owner.
    pub async fn tenants(&self, name: Option<&str>) -> Result<TenantList, RequestError> {
        let mut roster = self.roster_of(name.unwrap_or_default()).await?;
        let is_asked =
            |other: &str| name.is_none_or(|name| name == other) && other != DEFAULT_TENANT;
        roster.tenants.retain(|other, _| is_asked(other));
        let unreadable = roster.unreadable.into_iter().filter(|(other, _)| is_asked(other));
        let list = TenantList {
            tenants: roster.tenants.values().map(|it| TenantReport::of(it)).collect(),
            unreadable: unreadable.map(|(name, why)| (name.to_string(), why)).collect(),
            ..TenantList::default()
        };
        let Some(revision) = roster.tenants.values().map(|it| it.revision).max() else {
            return Ok(list);
        };
        let count = || self.with_counts(list.clone(), name, revision);
        self.until_settled(count, |it| it.silent_shards.is_empty()).await
    }

    /// Describes a tenant that [`Self::tenant`] has returned. The list has only that one.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn describe_tenant(&self, tenant: &Tenant) -> Result<TenantList, RequestError> {
        let list = TenantList { tenants: vec![TenantReport::of(tenant)], ..TenantList::default() };
        self.with_counts(list, Some(&tenant.file.name), tenant.revision).await
    }

    /// Adds what the nodes have of the listed tenants, once they serve a revision.
    async fn with_counts(
        &self,
        mut list: TenantList,
        name: Option<&str>,
        revision: u64,
    ) -> Result<TenantList, RequestError> {
        let question = TenantQuestion::Tenants { name: name.map(str::to_owned), revision };
        let Map { mut members, shards, .. } = self.map().await?;
        list.silent_shards.extend(1..shards.len() as u16);
        members.retain(|member| member.state.is_live());
        let asked: Vec<_> = members.iter().map(|it| self.send(To::member(it), &question)).collect();
        for (member, reply) in members.iter().zip(join_all(asked).await) {
            let Ok(TenantAnswer::Tenants(mut answer)) = reply.map(|reply| reply.answer) else {
                list.no_answer.push(member.name.clone());
                continue;
            };
            list.silent_shards.retain(|shard| !answer.shards.contains(shard));
            for report in &mut list.tenants {
                report.add(&member.name, answer.tenants.remove(&report.name).unwrap_or_default());
            }
        }
        Ok(list)
    }
}
