//! Stores the credentials of tenants. Each tenant has one record, its shelf.
//!
//! Shelves have their own prefix and form, so a server that does not know tenants finds no
//! credential in them. The name of a credential is `TENANT/NAME`, which no other one can have.

use super::caller::Caller;
use super::credentials::{AccessError, Credential, CredentialKind, Issued, change};
use super::role::Role;
use super::secret::SecretHash;
use super::tenants::Binding;
use crate::audit::AuditEntry;
use crate::clock::now_ms;
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::tenant::Roster;
use nearstate_placement::system::records::{RecordChange, Records, WRITES_MAX};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "api/shelves/";
/// Valid tokens, login links and sessions of one tenant.
pub(super) const ITEMS_MAX: usize = 32;
/// Bytes of all shelves. That is room for 500 tenants with four tokens each.
const BYTES_MAX: usize = 288 << 10;
/// Bytes that the records count for a shelf beside its name and its text.
const FRAMING_BYTES: usize = PREFIX.len() + 50;

/// Name, kind, role, time of creation, expiry and hash. Keys would take a third of the room.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Item(String, CredentialKind, Role, u64, u64, SecretHash);

impl Item {
    fn of(Issued { credential, secret }: &Issued) -> Self {
        let Credential { name, kind, role, created_ms, expires_ms, .. } = credential;
        let name = name.split_once('/').map_or(&**name, |(_, own)| own).to_owned();
        Self(name, *kind, *role, *created_ms, *expires_ms, SecretHash::of(secret))
    }

    fn name(&self) -> &str {
        &self.0
    }

    const fn expires_ms(&self) -> u64 {
        self.4
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Shelf {
    id: u16,
    after: u64,
    items: Vec<Item>,
}

/// A credential of a tenant.
pub(super) struct Shelved {
    pub(super) credential: Credential,
    pub(super) hash: SecretHash,
    pub(super) binding: Binding,
}

fn key_of(tenant: &str) -> String {
    format!("{PREFIX}{tenant}")
}

impl Shelf {
    /// Returns the shelf of a tenant. That of an earlier tenant of its name does not count.
    fn of(records: &Records, binding: &Binding) -> Self {
        let found = records.get::<Self>(&key_of(&binding.name));
        let empty = || Self { id: binding.id, after: binding.added_after, items: Vec::new() };
        found.filter(|shelf| shelf.binding(&binding.name) == *binding).unwrap_or_else(empty)
    }

    fn binding(&self, tenant: &str) -> Binding {
        Binding { name: tenant.to_owned(), id: self.id, added_after: self.after }
    }

    fn bytes(&self, tenant: &str) -> usize {
        serde_json::to_vec(self).map_or(0, |text| text.len()) + tenant.len() + FRAMING_BYTES
    }

    /// Adds the write of this shelf to a change, in place of the one that `records` have.
    fn stored(&self, tenant: &str, records: &Records, change: RecordChange) -> RecordChange {
        let key = key_of(tenant);
        let change = change.expect(&key, records.revision_of(&key));
        if self.items.is_empty() { change.delete(&key) } else { change.put(&key, self) }
    }
}

impl Binding {
    /// Whether the tenant exists. One that this program cannot read may be it.
    pub(super) fn is_in(&self, roster: &Roster) -> bool {
        roster.unreadable.contains_key(&*self.name)
            || roster.tenants.get(&*self.name).is_some_and(|tenant| Self::of(tenant) == *self)
    }
}

/// Returns the credentials of all tenants, also those that have ended.
pub(super) fn all(records: &Records) -> impl Iterator<Item = Shelved> {
    records.under::<Shelf>(PREFIX).flat_map(|(tenant, shelf)| {
        let binding = shelf.binding(tenant);
        shelf.items.into_iter().map(move |Item(name, kind, role, created_ms, expires_ms, hash)| {
            let name = format!("{tenant}/{name}");
            let tenant = Some(tenant.to_owned());
            let credential = Credential { name, kind, role, created_ms, expires_ms, tenant };
            Shelved { credential, hash, binding: binding.clone() }
        })
    })
}

/// Returns the change that adds a credential, and removes the tenant's expired ones.
fn adding(records: &Records, to: &Binding, issued: &Issued) -> Result<RecordChange, AccessError> {
    let mut shelf = Shelf::of(records, to);
    let item = Item::of(issued);
    shelf.items.retain(|other| other.expires_ms() > issued.credential.created_ms);
    if shelf.items.iter().any(|other| other.name() == item.name()) {
        return Err(AccessError::Taken(issued.credential.name.clone()));
    }
    if shelf.items.len() >= ITEMS_MAX {
        return Err(AccessError::TenantFull);
    }
    shelf.items.push(item);
    let others = records.under::<Shelf>(PREFIX).filter(|(tenant, _)| *tenant != to.name);
    let used: usize = others.map(|(tenant, other)| other.bytes(tenant)).sum();
    if used + shelf.bytes(&to.name) > BYTES_MAX {
        return Err(AccessError::TenantsFull);
    }
    Ok(shelf.stored(&to.name, records, RecordChange::new()))
}

/// Binds a new credential to a tenant, and stores it.
pub(super) async fn add(
    client: &ClusterClient,
    to: &Binding,
    mut issued: Issued,
    by: Option<&Caller>,
) -> Result<Issued, AccessError> {
    issued.credential.name = format!("{}/{}", to.name, issued.credential.name);
    issued.credential.tenant = Some(to.name.clone());
    let entry = issued.audit_entry(by);
    let plan = |records: &Records| Ok(entry.append_to(adding(records, to, &issued)?));
    let is_done = |records: &Records| issued.is_in(records);
    match change(client, &plan, &is_done).await {
        Err(AccessError::TenantsFull) => {
            forget_ended_tokens(client).await?;
            change(client, &plan, &is_done).await
        }
        result => result,
    }?;
    entry.log_unless_kept();
    Ok(issued)
}

/// Returns the kind of a credential and the change that removes it, if there is one of the name.
pub(super) fn removing(
    records: &Records,
    tenant: &str,
    name: &str,
) -> Option<(CredentialKind, RecordChange)> {
    let mut shelf = records.get::<Shelf>(&key_of(tenant))?;
    let at = shelf.items.iter().position(|item| item.name() == name)?;
    let Item(_, kind, ..) = shelf.items.remove(at);
    Some((kind, shelf.stored(tenant, records, RecordChange::new())))
}

/// Returns the change that puts a session in place of a login link, if `records` have the link.
pub(super) fn replacing(
    records: &Records,
    binding: &Binding,
    link: &SecretHash,
    session: &Issued,
) -> Option<RecordChange> {
    let mut shelf = Shelf::of(records, binding);
    *shelf.items.iter_mut().find(|Item(.., hash)| hash == link)? = Item::of(session);
    Some(shelf.stored(&binding.name, records, RecordChange::new()))
}

/// Frees the room of the tenants' credentials that have expired, or that have lost their tenant.
/// They open nothing in any case.
///
/// # Errors
/// If the cluster has no majority, or other clients keep changing the credentials.
pub async fn forget_ended_tokens(client: &ClusterClient) -> Result<(), AccessError> {
    // In this order the roster has each tenant that has a shelf and still exists.
    let records = client.records().await?;
    if all(&records).next().is_none() {
        return Ok(());
    }
    let roster = client.roster().await?;
    let now_ms = now_ms();
    let mut changed = Vec::new();
    for (tenant, mut shelf) in records.under::<Shelf>(PREFIX) {
        let exists = shelf.binding(tenant).is_in(&roster);
        let before = shelf.items.len();
        shelf.items.retain(|item| exists && item.expires_ms() > now_ms);
        if shelf.items.len() < before {
            changed.push((tenant, shelf));
        }
    }
    for some in changed.chunks(WRITES_MAX) {
        let mut change = RecordChange::new();
        for (tenant, shelf) in some {
            change = shelf.stored(tenant, &records, change);
        }
        client.change_records(&change).await?;
    }
    Ok(())
}

impl Issued {
    pub(super) fn audit_entry(&self, by: Option<&Caller>) -> AuditEntry {
        let Credential { name, kind, role, .. } = &self.credential;
        AuditEntry::done(by, &format!("create the {kind} {name} with the role {role}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn tenant(id: u16, name: &str) -> Binding {
        Binding { name: name.to_owned(), id, added_after: id.into() }
    }

    fn token(name: &str) -> Issued {
        Issued::new(
            name.to_owned(),
            CredentialKind::Token,
            Role::Operator,
            Duration::from_secs(999),
        )
    }

    fn add(records: &mut Records, to: &Binding, name: &str) -> Result<(), AccessError> {
        records.apply(&adding(records, to, &token(name))?).unwrap();
        Ok(())
    }

    #[test]
    fn a_later_tenant_of_the_same_name_begins_with_an_empty_shelf() {
        let mut records = Records::default();
        let first = tenant(1, "a");
        let later = tenant(2, "a");
        add(&mut records, &first, "ci").unwrap();
        assert!(matches!(add(&mut records, &first, "ci"), Err(AccessError::Taken(_))));
        add(&mut records, &later, "web").unwrap();
        let found: Vec<_> = all(&records).map(|it| (it.credential.name, it.binding)).collect();
        assert_eq!(found, [("a/web".to_owned(), later)]);
        assert_eq!(records.under::<serde_json::Value>("api/credentials/").count(), 0);
    }

    #[test]
    fn five_hundred_tenants_have_room_for_four_tokens_each_and_the_limits_hold() {
        let mut records = Records::default();
        let items = ["ci", "fail2ban", "billing", "ann"].map(|name| Item::of(&token(name)));
        for ids in Vec::from_iter(1..500).chunks(WRITES_MAX) {
            let mut change = RecordChange::new();
            for id in ids {
                let shelf = Shelf { id: *id, after: 9999, items: items.to_vec() };
                change = shelf.stored(&format!("customer-{id}"), &records, change);
            }
            records.apply(&change).unwrap();
        }
        let last = tenant(500, "last");
        (0..ITEMS_MAX).for_each(|at| add(&mut records, &last, &format!("t{at}")).unwrap());
        assert!(matches!(add(&mut records, &last, "more"), Err(AccessError::TenantFull)));

        let large = Shelf { id: 1, after: 1, items: vec![items[0].clone(); 150] };
        for name in ["x", "y", "z"] {
            records.apply(&large.stored(name, &records, RecordChange::new())).unwrap();
        }
        assert!(matches!(add(&mut records, &tenant(7, "new"), "a"), Err(AccessError::TenantsFull)));
    }
}
