//! Decides whether a cluster can take a customer, or a file for its edge. Pure.
//!
//! **Invariant:** A distinguisher belongs to at most one customer, and the edge outlives its
//! customers. Test: `a_customer_needs_an_edge_a_distinguisher_and_labels`.

use super::admission::{Surroundings, check_size, version_after};
use crate::config::cluster_document::ClusterDocument;
use crate::config::edge::{
    EdgeFile, EdgePeer, EdgeSettings, check_plan_size, next_labels, own_table, table_of,
};
use crate::config::tenant::{Roster, Tenant, TenantError, require};
use crate::packet::prefix::Prefix;
use crate::service::messages::tenants::TenantChange;
use nearstate_routing::edge::Label;
use std::collections::BTreeSet;

/// The key of the error that no label is free.
pub(super) const NO_LABELS: &str = "vpn.labels";
/// Most warnings about leaks for one file.
const LEAKS_MAX: usize = 8;

/// A valid file for the edge.
#[derive(Debug)]
pub(super) struct AdmittedEdge {
    pub(super) edge: EdgeSettings,
    pub(super) is_unchanged: bool,
    pub(super) effects: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Surroundings<'_> {
    fn others<'a>(&'a self, tenant: &'a Tenant) -> impl Iterator<Item = &'a Tenant> {
        self.roster.tenants.values().map(|it| &**it).filter(|it| it.file.name != tenant.file.name)
    }

    /// Gives a customer its labels, and checks that a tenant fits the edge.
    pub(super) fn place_at_edge(&self, tenant: &mut Tenant) -> Result<(), TenantError> {
        tenant.record.labels.take_if(|_| !tenant.file.has_vpn());
        let Some(edge) = self.roster.edge.as_ref().map(|it| &it.file) else {
            let key = if tenant.file.has_vpn() { "vpn" } else { "peer" };
            return require(!tenant.file.is_customer(), key, || {
                match self.roster.unreadable_edge {
                    Some(_) => {
                        "needs the edge's file, which this node cannot read: ask another".into()
                    }
                    None => "needs an edge: first run `nearstate edge apply edge.toml`".into(),
                }
            });
        };
        // Only the operator may learn about other tenants, and only its keys can touch them.
        if !tenant.record.version.is_by_tenant {
            self.check_beside_customers(edge, tenant)?;
        }
        if tenant.file.has_vpn() && tenant.record.labels.is_none() {
            let (range, held) = (edge.label_range(), self.roster.labels().collect::<BTreeSet<_>>());
            let labels =
                next_labels(range, self.roster.index.last_label, &held).ok_or_else(|| {
                    let message = format!(
                        "customers hold {} of the edge's {} labels, and this one needs two: widen \
                     `labels` in the edge's file",
                        held.len(),
                        range.count()
                    );
                    TenantError::at(NO_LABELS, message)
                })?;
            tenant.record.labels = Some(labels);
        }
        if tenant.file.is_customer() { check_plan_size(&table_of(edge, tenant)) } else { Ok(()) }
    }

    fn check_beside_customers(&self, edge: &EdgeFile, tenant: &Tenant) -> Result<(), TenantError> {
        let distinguisher = |it: &Tenant| it.file.vpn.as_ref().map(|vpn| vpn.distinguisher);
        if let Some(own) = distinguisher(tenant)
            && let Some(other) = self.others(tenant).find(|it| distinguisher(it) == Some(own))
        {
            return require(false, "vpn.distinguisher", || {
                format!("is {own}, which the customer {} has: choose another", other.file.name)
            });
        }
        let claims = tenant.claims();
        let address = Prefix::alone(edge.address.into());
        require(!claims.iter().any(|it| it.overlaps(&address)), "addresses", || {
            format!("has {address}, the address of the edge: choose other addresses")
        })?;
        if tenant.shared_claims().is_empty() {
            return Ok(());
        }
        check_plan_size(&own_table(edge, self.others(tenant).chain([tenant]), self.own))
    }

    /// Returns the probable mistakes of a customer, for the operator.
    pub(super) fn customer_warnings(&self, tenant: &Tenant) -> Vec<String> {
        let Some(edge) = &self.roster.edge else { return Vec::new() };
        let mut all = self.peer_warnings(&edge.file, &tenant.file.peers);
        all.extend(self.roster.leaks_of(&tenant.file).take(LEAKS_MAX));
        all
    }

    fn peer_warnings(&self, edge: &EdgeFile, peers: &[EdgePeer]) -> Vec<String> {
        peers.iter().flat_map(|peer| peer.warnings(edge.asn, self.failover_ms)).collect()
    }

    pub(super) fn admit_edge(&self, change: &TenantChange) -> Result<AdmittedEdge, TenantError> {
        let refused = |message| Err(TenantError::at("", message));
        let old = self.roster.edge.as_deref();
        let present = old.map_or(0, |old| old.version.number);
        if change.by_tenant.is_some() {
            return refused("only the operator changes the edge".to_owned());
        }
        if let Some((name, why)) = self.roster.unreadable.first_key_value() {
            return refused(format!("this node cannot read the tenant {name}: ask another. {why}"));
        }
        if let Some(after) = change.after.filter(|after| *after != present) {
            let advice = "make your change to that version";
            return refused(format!("the edge is at version {present}, not {after}: {advice}"));
        }
        check_size(change.document.len())?;
        let file = EdgeFile::parse(&change.document)?;
        self.check_edge(&file).map_err(|error| EdgeFile::locate(error, &change.document))?;
        let warnings = self.peer_warnings(&file, &file.peers);
        let effects = old.map_or_else(Vec::new, |old| effects_of(&old.file, &file));
        let document = ClusterDocument::clean(&change.document);
        let is_unchanged = old.is_some_and(|old| old.version.document == document);
        let version = version_after(present, document, change, self.now_s);
        Ok(AdmittedEdge { edge: EdgeSettings::new(version, file), is_unchanged, effects, warnings })
    }

    fn check_edge(&self, file: &EdgeFile) -> Result<(), TenantError> {
        let tenants = || self.roster.tenants.values().map(|it| &**it);
        for tenant in tenants() {
            let is_lost = |label: &Label| !file.label_range().holds(*label);
            if let Some(label) = tenant.record.labels.into_iter().flatten().find(is_lost) {
                let name = &tenant.file.name;
                return require(false, "labels", || {
                    format!("must still cover the label {label}, which the customer {name} holds")
                });
            }
        }
        if let Some((name, _)) = self.roster.claimant(&[Prefix::alone(file.address.into())], "") {
            return require(false, "address", || format!("belongs to the tenant {name}"));
        }
        file.peers
            .iter()
            .find_map(EdgePeer::needs_level_3)
            .map_or(Ok(()), |it| self.check_level(it, false))?;
        if self.own.has_router() {
            file.check_beside(self.own)?;
        }
        check_plan_size(&own_table(file, tenants(), self.own))
    }
}

/// Returns why the edge must stay.
pub(super) fn obstacle_to_removal(roster: &Roster) -> Option<String> {
    if roster.edge.is_none() && roster.unreadable_edge.is_none() {
        return Some("the cluster has no edge".to_owned());
    }
    let customers = roster.tenants.iter().filter(|it| it.1.file.is_customer()).map(|it| it.0);
    let mut customers = customers.chain(roster.unreadable.keys());
    let first = customers.next()?;
    let more = match customers.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        "the edge still has the customer {first}{more}: remove each with `nearstate tenant \
         remove`, or take [vpn] and [[peer]] out of its file"
    ))
}

fn effects_of(old: &EdgeFile, new: &EdgeFile) -> Vec<String> {
    let id = |it: &EdgeFile| (it.asn, it.router_id.unwrap_or(it.address));
    let mut effects = Vec::new();
    for (differs, effect) in [
        (id(old) != id(new), "as or router-id: all sessions start again, also those of customers"),
        (old.address != new.address, "address: all VPN routes get another next hop"),
        (old.labels != new.labels, "labels: apply to new customers"),
        (old.restart_time_s != new.restart_time_s, "restart-time-s: applies to new sessions"),
        (old.transports != new.transports, "transport: packets to other edges take the new ways"),
    ] {
        effects.extend(differs.then(|| effect.to_owned()));
    }
    effects.extend(peer_effects(&old.peers, &new.peers));
    effects
}

/// Explains a change of the peers of one table.
pub(super) fn peer_effects(old: &[EdgePeer], new: &[EdgePeer]) -> Vec<String> {
    let all: BTreeSet<_> = old.iter().chain(new).map(|peer| peer.address).collect();
    let effect = |address| {
        let [old, new] = [old, new].map(|peers| peers.iter().find(|it| it.address == address));
        let effect = match (old, new) {
            (None, _) => "a session begins",
            (_, None) => "its session ends, and its routes go",
            _ if old != new => "has new settings; its session may start again",
            _ => return None,
        };
        Some(format!("peer {address}: {effect}"))
    };
    all.into_iter().filter_map(effect).collect()
}
