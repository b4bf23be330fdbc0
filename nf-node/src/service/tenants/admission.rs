//! Decides whether a cluster can take a tenant's file, and what it then stores. Pure.
//!
//! **Invariant:** A VLAN and an external address belong to at most one tenant. Test:
//! `a_tenant_cannot_take_what_another_has`.

use super::customers::peer_effects;
use super::rollback;
use super::room::Room;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::edge::OwnSide;
use crate::config::static_mapping::check_single_ports;
use crate::config::tenant::{
    Index, NatRow, Rollback, Roster, TENANT_BYTES_MAX, TENANTS_MAX, Tenant, TenantError,
    TenantFile, TenantRecord, TenantVersion, addresses_in,
};
use crate::config::{settings_change, warnings};
use crate::functions::ips::settings::engine_of;
use crate::nf::topology::OUTSIDE;
use crate::packet::prefix::Prefix;
use crate::router::layout::Layout;
use crate::service::alerts::signatures::signatures_of;
use crate::service::changes::new_functions::{lacks_level, needs_level_3};
use crate::service::messages::tenants::{TenantChange, TenantRoom};
use nearstate_placement::Map;
use nearstate_store::flow::tenants::{decode_terms, encode_terms};
use std::collections::BTreeMap;

/// The slots of a tenant, unless its file names them.
const SLOTS: u16 = 4;
/// The entries that a tenant reserves, unless its file names its quota.
const RESERVED_ENTRIES: u32 = 500;
/// The level from which tenants have all abilities, rollbacks, and entries that are not reserved.
const LEVEL_3: u32 = 3;
/// Most memory for the signatures of a tenant, and most bytes of the texts in one alert.
const SIGNATURES_BYTES_MAX: usize = 8 << 20;
const ALERT_BYTES_MAX: usize = 1 << 10;
/// Most characters of a note.
const NOTE_CHARS_MAX: usize = 200;

/// All that a new file must fit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surroundings<'a> {
    pub(super) roster: &'a Roster,
    pub(super) map: &'a Map,
    /// The layout of the node that checks the file.
    pub(super) layout: &'a Layout,
    /// The cluster's own chain, and its closing addresses.
    pub(super) chain: &'a ChainConfig,
    pub(super) closing: &'a [Prefix],
    /// Largest number of entries of a shard.
    pub(super) capacity: u32,
    pub(super) now_s: u64,
    pub(super) level: u32,
    /// The cluster's own router and chain, as the edge sees them.
    pub(super) own: &'a OwnSide,
    /// The longest time until a silent owner of a shard is replaced.
    pub(super) failover_ms: u64,
}

/// A valid change.
#[derive(Debug)]
pub(super) struct Admitted {
    pub(super) tenant: Tenant,
    pub(super) index: Index,
    pub(super) is_unchanged: bool,
    pub(super) effects: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) room: Option<TenantRoom>,
}

fn refused(message: impl ToString) -> TenantError {
    TenantError::at("", message)
}

fn restored_by<'a>(change: &TenantChange, old: Option<&'a Tenant>) -> Option<&'a Rollback> {
    old?.record.rollback.as_ref().filter(|_| change.is_rollback)
}

/// Returns the version that follows the one with a number.
pub(super) fn version_after(
    number: u64,
    document: String,
    change: &TenantChange,
    applied_s: u64,
) -> TenantVersion {
    let mut version = TenantVersion::default();
    version.number = number + 1;
    version.applied_s = applied_s;
    version.is_by_tenant = change.by_tenant.is_some();
    version.note = change.note.chars().filter(|it| !it.is_control()).take(NOTE_CHARS_MAX).collect();
    version.document = document;
    version.restores = change.restores;
    version
}

impl Surroundings<'_> {
    pub(super) fn admit(&self, change: &TenantChange) -> Result<Admitted, TenantError> {
        let bytes = change.document.len() + change.files.values().map(String::len).sum::<usize>();
        check_size(bytes)?;
        let file = TenantFile::parse(&change.document)?;
        check_single_ports(&change.document).map_err(refused)?;
        self.admit_file(file, change).map_err(|error| error.in_text(&change.document))
    }

    fn admit_file(
        &self,
        mut file: TenantFile,
        change: &TenantChange,
    ) -> Result<Admitted, TenantError> {
        let old = self.roster.tenants.get(&*file.name).map(|old| &**old);
        self.check_author(&file, old, change)?;
        let mut record =
            old.map_or_else(|| self.new_record(&file), |old| Ok(old.record.clone()))?;
        record.files = files_of(&file, change, &record)?;
        file.supply(&record.files);
        record.version.document = ClusterDocument::clean(&change.document);
        let is_ban = change.is_of_set && old.is_some();
        let restored = restored_by(change, old);
        self.set_grant(&mut record, &file, old, change)?;
        let last_id = if old.is_some() { self.roster.index.last_id } else { record.id };
        let is_unchanged = old.is_some_and(|old| old.record == record) && change.restores.is_none();
        let mut warnings = Vec::new();
        if change.confirm_within_s.is_some() {
            self.check_level("a rollback of a tenant", change.by_tenant.is_some())?;
        }
        if !is_unchanged {
            record.rollback = rollback::after_change(old, &record, change, self.now_s)?;
            warnings.extend(rollback::cancelled(old, change));
        } else if change.confirm_within_s.is_some() {
            warnings.push("the file is unchanged, so it gets no new deadline".to_owned());
        }
        let mut tenant = Tenant::new(self.roster.revision + 1, record, file);
        let mut effects = Vec::new();
        if !is_unchanged {
            let TenantVersion { number, document, .. } = tenant.record.version;
            tenant.record.version = version_after(number, document, change, self.now_s);
            let keeps = |old| has_own_chain(old) && (is_ban || !erases(old, &tenant.file));
            tenant.record.version.keeps_tenants_chain = change.by_tenant.is_none()
                && restored.map_or_else(|| old.is_some_and(keeps), |it| it.has_own_chain);
            effects = old.map_or(Ok(Vec::new()), |old| effects_of(old, &tenant))?;
            tenant.record.follow_addresses(&tenant.file.chain)?;
            old.filter(|_| restored.is_none()).map_or(Ok(()), |old| check_closing(old, &tenant))?;
            self.place(&mut tenant, old)?;
        }
        warnings.extend(warnings::of_router(&tenant.file.router(), &tenant.file.chain));
        warnings.extend(lost_family(&tenant));
        warnings.extend(signatures_of(&tenant.file.chain).iter().flat_map(|it| it.warnings()));
        if change.by_tenant.is_none() {
            warnings.extend(self.customer_warnings(&tenant));
        }
        let given =
            tenant.record.labels.filter(|_| old.is_none_or(|it| it.record.labels.is_none()));
        let last_label = given.map_or(self.roster.index.last_label, |[_, last]| last.get());
        let room = || Room::beside(self, &tenant.file.name).left_with(&tenant);
        Ok(Admitted {
            room: change.by_tenant.is_none().then(room),
            tenant,
            index: Index { last_id, last_label },
            is_unchanged,
            effects,
            warnings,
        })
    }

    /// Gives a record what the operator grants, or checks that a tenant stays within that.
    fn set_grant(
        &self,
        record: &mut TenantRecord,
        file: &TenantFile,
        old: Option<&Tenant>,
        change: &TenantChange,
    ) -> Result<(), TenantError> {
        match (&change.by_tenant, restored_by(change, old)) {
            (Some(_), _) => record.grant.check(&file.chain)?,
            // A ban leaves the tenant its chain, and the functions that it does not use now.
            (None, _) if change.is_of_set && old.is_some() => {}
            (None, Some(earlier)) => {
                record.grant = earlier.grant.clone();
                record.reserved_entries = earlier.reserved_entries;
            }
            (None, None) => {
                record.grant = file.grant();
                record.reserved_entries = self.reserved_entries(old, &change.document);
            }
        }
        Ok(())
    }

    /// Returns the reserved part of a tenant's entries. One that has reserved all keeps them.
    fn reserved_entries(&self, old: Option<&Tenant>, document: &str) -> Option<u32> {
        match old {
            _ if TenantFile::names_entries(document) => None,
            Some(old) if !TenantFile::names_entries(&old.record.version.document) => {
                old.record.reserved_entries
            }
            _ => (self.level >= LEVEL_3).then_some(RESERVED_ENTRIES),
        }
    }

    pub(super) fn check_level(&self, novelty: &str, is_by_tenant: bool) -> Result<(), TenantError> {
        match self.level {
            LEVEL_3.. => Ok(()),
            _ if is_by_tenant => {
                Err(refused(format!("{novelty} is not available: tell the operator")))
            }
            level => Err(refused(lacks_level(novelty, LEVEL_3, level))),
        }
    }

    fn check_author(
        &self,
        file: &TenantFile,
        old: Option<&Tenant>,
        change: &TenantChange,
    ) -> Result<(), TenantError> {
        if let Some(author) = &change.by_tenant {
            let Some(old) = old.filter(|_| *author == file.name) else {
                return Err(TenantError::at("name", format!("`name` must be {author:?}")));
            };
            // To name the default is to reserve it.
            let texts = [&old.record.version.document, &change.document];
            let [before, now] = texts.map(|text| TenantFile::names_entries(text));
            let entries = (before != now && self.level >= LEVEL_3).then_some("quota");
            if let Some(key) = old.file.operators_key_changed_in(file).or(entries) {
                let why = "only the operator changes it; a tenant changes its [chain]";
                return Err(TenantError::at(key, format!("`{key}` must stay: {why}")));
            }
        }
        if let Some((name, why)) = self.roster.unreadable.first_key_value() {
            return Err(refused(match change.by_tenant {
                Some(_) => "this node cannot change tenants now: tell the operator".to_owned(),
                None => format!("this node cannot read the tenant {name}: ask another node. {why}"),
            }));
        }
        let present = old.map_or(0, |old| old.record.version.number);
        match change.after {
            Some(after) if after != present => Err(refused(format!(
                "the tenant is at version {present}, not {after}: make your change to that version"
            ))),
            None if change.by_tenant.is_none() && old.is_some_and(|old| erases(old, file)) => {
                Err(refused(format!(
                    "the tenant has changed its [chain] up to version {present}, and this file has \
                     another one: keep the one that `nearstate tenant show {} --file` prints, or \
                     replace that chain with `--after {present}` or `If-Match`",
                    file.name
                )))
            }
            _ => Ok(()),
        }
    }

    fn new_record(&self, file: &TenantFile) -> Result<TenantRecord, TenantError> {
        let Roster { tenants, index, revision, .. } = self.roster;
        if tenants.len() >= TENANTS_MAX {
            return Err(refused(format!(
                "the cluster has {TENANTS_MAX} tenants: remove one first"
            )));
        }
        let slots = file.slots.unwrap_or(u32::from(SLOTS).min(self.map.slots) as u16);
        if u32::from(slots) > self.map.slots {
            let message = format!("`slots` is {slots}, and the cluster has {}", self.map.slots);
            return Err(TenantError::at("slots", message));
        }
        let is_free = |id: &u16| {
            ![0, self.chain.tenant].contains(id) && tenants.values().all(|it| it.record.id != *id)
        };
        let mut ids = (1..=u16::MAX).map(|step| index.last_id.wrapping_add(step));
        let id = ids.find(is_free).expect("there are more ids than tenants");
        let mut record = TenantRecord::default();
        record.id = id;
        record.slots = slots;
        record.added_after = *revision;
        record.added_s = self.now_s;
        Ok(record)
    }

    /// Gives a tenant its slots, and checks that it fits beside the others.
    fn place(&self, tenant: &mut Tenant, old: Option<&Tenant>) -> Result<(), TenantError> {
        // Only the operator may learn about other tenants, and only its keys can touch them.
        if !tenant.record.version.is_by_tenant {
            self.check_vlans(&tenant.file)?;
            self.check_addresses(tenant)?;
            let room = Room::beside(self, &tenant.file.name);
            if old.is_none() {
                tenant.record.first_slot = room.best_first_slot(tenant);
            }
            room.check(tenant, old)?;
        }
        self.place_at_edge(tenant)?;
        if let Some(edge) = &self.roster.edge {
            tenant
                .file
                .peers
                .iter()
                .enumerate()
                .try_for_each(|(at, peer)| peer.check_policy(at, edge.file.asn))?;
        }
        let chain = tenant.chain(self.map.slots)?;
        let novelty =
            needs_level_3(&tenant.file.chain, &chain).or(tenant.file.ability_of_level_3());
        novelty.map_or(Ok(()), |it| self.check_level(it, tenant.record.version.is_by_tenant))?;
        check_signatures(&tenant.file.chain)?;
        let layout = self.layout.of_tenant(&tenant.file.router(), None);
        let own = layout.check_external(&chain.external_addresses());
        own.map_err(|error| TenantError::at("router", error))?;
        let entries = encode_terms(vec![&tenant.terms(self.map.slots)?]);
        if entries.iter().any(|entry| decode_terms(entry).is_err()) {
            let message = "forwards take too many port blocks: give large ranges their own address";
            return Err(TenantError::at("chain.nat.static", message));
        }
        Ok(())
    }

    fn check_vlans(&self, file: &TenantFile) -> Result<(), TenantError> {
        let layout = self.layout;
        let router = file.router();
        let mut own = Vec::new();
        for named in router.named() {
            let Some(vlan) = named.config.vlan else { continue };
            let wrong =
                |why| TenantError::at("router", format!("VLAN {vlan} of {}: {why}", named.name));
            let link = layout.link_named(named).ok_or_else(|| {
                wrong("the nodes lack its interface: first give them an attachment on it".into())
            })?;
            if let Some(id) = layout.attachment_at(link, vlan) {
                let name = layout.name_of(id);
                return Err(wrong(format!("the nodes use it for their attachment {name}")));
            }
            if own.contains(&(link, vlan)) {
                return Err(wrong("the tenant has it twice on one interface".into()));
            }
            own.push((link, vlan));
        }
        for (name, other) in self.roster.tenants.iter().filter(|(name, _)| ***name != file.name) {
            let router = other.file.router();
            let mut wires =
                router.named().filter_map(|it| layout.link_named(it).zip(it.config.vlan));
            if let Some((_, vlan)) = wires.find(|wire| own.contains(wire)) {
                let message = format!("VLAN {vlan} belongs to the tenant {name}: choose another");
                return Err(TenantError::at("router", message));
            }
        }
        Ok(())
    }

    fn check_addresses(&self, tenant: &Tenant) -> Result<(), TenantError> {
        let claims = tenant.claims();
        let key = if tenant.file.addresses.is_some() { "addresses" } else { "chain" };
        let taken = |prefix: Prefix, by: &str| {
            Err(TenantError::at(key, format!("{prefix} overlaps {by}: choose other addresses")))
        };
        if let Some((name, prefix)) = self.roster.claimant(&claims, &tenant.file.name) {
            let is_granted = self.roster.tenants[name]
                .record
                .grant
                .addresses
                .iter()
                .any(|it| it.overlaps(&prefix));
            let wait = ", which closes until its last port has rested for `port_hold_down_s`";
            return taken(
                prefix,
                &format!("an address of the tenant {name}{}", if is_granted { "" } else { wait }),
            );
        }
        let mut of_router = Vec::new();
        for it in self.layout.attachments() {
            let config = &it.config;
            let own = config.addresses.iter().map(|own| own.address);
            let hosts = own.chain(config.routes.iter().map(|route| route.via));
            of_router.extend(hosts.chain(config.node_addresses.clone()).map(Prefix::alone));
            of_router.extend(
                config.addresses.iter().map(|own| own.network).filter(|_| it.zone != OUTSIDE),
            );
        }
        let of_chain = [&addresses_in(self.chain), &self.chain.inside, self.closing].concat();
        for (others, by) in
            [(of_chain, "of the cluster's own chain"), (of_router, "of [router] at the nodes")]
        {
            for claim in &claims {
                if let Some(other) = others.iter().find(|other| other.overlaps(claim)) {
                    return taken(*claim, &format!("{other} {by}"));
                }
            }
        }
        Ok(())
    }
}

/// Warns of IPv6 hosts that the shared outside would not let out.
fn lost_family(Tenant { file, record, .. }: &Tenant) -> Option<String> {
    let has_hosts = file.router().inside.addresses.iter().any(|own| !own.network.is_ipv4());
    let has_way =
        file.chain.nat64.is_some() || record.grant.addresses.iter().any(|it| !it.is_ipv4());
    let why =
        "IPv6 packets to the outside are dropped: add the tenant's IPv6 networks to `addresses`";
    (file.shares_outside() && !file.is_customer() && has_hosts && !has_way).then(|| why.to_owned())
}

/// Keeps a tenant from collecting ports beyond its quota on closing addresses.
fn check_closing(old: &Tenant, new: &Tenant) -> Result<(), TenantError> {
    let was_closing = |row: &&NatRow| old.record.rows.contains(row);
    let (earlier, further): (Vec<&NatRow>, Vec<_>) =
        new.record.rows.iter().filter(|row| row.is_closing).partition(was_closing);
    let is_limited = new.record.version.is_by_tenant && new.file.quota.ports.is_some();
    match earlier.first().filter(|_| is_limited && !further.is_empty()) {
        Some(NatRow { address, .. }) => Err(TenantError::at(
            "chain.nat.addresses",
            format!("{address} is still closing: wait until its mappings have ended"),
        )),
        None => Ok(()),
    }
}

/// Keeps a tenant's signatures from taking the nodes' memory, or the room for alerts.
fn check_signatures(chain: &ChainConfig) -> Result<(), TenantError> {
    let Some(engine) = engine_of(chain) else { return Ok(()) };
    let wrong = |message| Err(TenantError::at("chain.ips", message));
    if engine.memory_bytes() > SIGNATURES_BYTES_MAX {
        let why = "bytes of memory: remove large expressions";
        return wrong(format!("the signatures of a tenant may take {SIGNATURES_BYTES_MAX} {why}"));
    }
    for rule in engine.rules() {
        let metadata: usize = rule.metadata.iter().map(|(key, it)| key.len() + it.len()).sum();
        if rule.message.len() + metadata > ALERT_BYTES_MAX {
            let why = format!("may have {ALERT_BYTES_MAX} bytes together: shorten them");
            return wrong(format!("`msg` and `metadata` of the signature {} {why}", rule.sid));
        }
    }
    Ok(())
}

pub(super) fn check_size(bytes: usize) -> Result<(), TenantError> {
    if bytes <= TENANT_BYTES_MAX {
        return Ok(());
    }
    Err(refused(format!(
        "the file has {bytes} bytes with those that it names, and a tenant may have \
         {TENANT_BYTES_MAX}: shorten them"
    )))
}

/// Returns the contents of the files that a chain names.
fn files_of(
    file: &TenantFile,
    change: &TenantChange,
    old: &TenantRecord,
) -> Result<BTreeMap<String, String>, TenantError> {
    let mut files = BTreeMap::new();
    let mut bytes = change.document.len();
    // Each mention of a file costs the nodes its memory again.
    for named in file.chain.files() {
        let text = change.files.get(named.path()).or_else(|| old.files.get(named.path()));
        let missing =
            || refused(format!("the content of {:?} is missing: send it along", named.path()));
        let text = text.ok_or_else(missing)?;
        bytes += text.len();
        check_size(bytes)?;
        files.insert(named.path().to_owned(), text.clone());
    }
    Ok(files)
}

/// Whether the tenant has written its present chain.
pub(super) fn has_own_chain(tenant: &Tenant) -> bool {
    tenant.record.version.is_by_tenant || tenant.record.version.keeps_tenants_chain
}

/// Whether a file of the operator would replace a chain that the tenant has written.
fn erases(old: &Tenant, new: &TenantFile) -> bool {
    // The chain of the new file may or may not have the contents of its files yet.
    let written = || TenantFile::parse(&old.record.version.document);
    has_own_chain(old)
        && old.file.chain != new.chain
        && written().is_ok_and(|old| old.chain != new.chain)
}

/// Explains a change, unless the tenant cannot take it with its present state.
fn effects_of(old: &Tenant, new: &Tenant) -> Result<Vec<String>, TenantError> {
    let anew = "Remove the tenant and apply the file again, which ends its flows";
    if new.file.slots.is_some_and(|slots| slots != old.record.slots) {
        let message =
            format!("`slots` must stay {}, which hold its state. {anew}", old.record.slots);
        return Err(TenantError::at("slots", message));
    }
    let mut effects = settings_change::effects(&old.chain_config(), &new.chain_config())
        .map_err(|error| error.to_string().replace("a running cluster", "a running tenant"))
        .map_err(|error| {
            refused(if error.contains("tenant") { format!("{error}. {anew}") } else { error })
        })?;
    let of_tenant = format!("nat pools --tenant {}`", new.file.name);
    effects.iter_mut().for_each(|effect| *effect = effect.replace("nat pools`", &of_tenant));
    let had = &old.record.grant;
    let has = &new.record.grant;
    for (differs, effect) in [
        (old.file.quota != new.file.quota, "quota: applies to new packets and flows; state stays"),
        (old.file.router() != new.file.router(), "router: all packets take the new routes"),
        (had.addresses != has.addresses, "addresses: the tenant has other external addresses"),
        (had.functions != has.functions, "functions: the tenant may use other functions"),
        (old.file.vpn != new.file.vpn, "vpn: the customer takes and gives other routes"),
        (
            old.file.access_list != new.file.access_list,
            "access-list: all packets meet the new rules",
        ),
        (old.file.policer != new.file.policer, "policer: the tenant may send at another rate"),
    ] {
        effects.extend(differs.then(|| effect.to_owned()));
    }
    effects.extend(peer_effects(&old.file.peers, &new.file.peers));
    Ok(effects)
}
