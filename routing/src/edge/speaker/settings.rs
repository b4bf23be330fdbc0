//! Turns the plan into the settings of peers, and into hashes that tell sessions what has changed.

use crate::config::{Md5Key, PeerConfig, SpeakerConfig};
use crate::edge::change::{PeerId, hash_of};
use crate::edge::plan::{CorePlan, PeerOptions, PeerPlan, Plan, TablePlan};
use crate::neighbour::is_link_local;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

/// The keys of peers, by the names of their files. A peer without its key gets no session.
pub type Keys = BTreeMap<String, Md5Key>;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hashes {
    /// Only a new session can follow a change.
    pub(super) identity: u64,
    /// After a change the peer must send its routes again.
    pub(super) import: u64,
    /// After a change the peer must get its routes again.
    pub(super) export: u64,
}

/// The bits of [`Hashes::import`] for changes that are not worth a new session. An upgrade or a
/// static route may allow further next hops, although no setting of the peer has changed.
pub(super) const OPTIONAL_IMPORT: u64 = 0xff_ffff;

impl Hashes {
    /// Without options the hashes stay those of release 0.3.0, so an upgrade keeps its sessions.
    fn with(self, options: &PeerOptions) -> Self {
        fn mix<T: Default + PartialEq + serde::Serialize>(hash: u64, more: T) -> u64 {
            if more == T::default() { hash } else { hash_of(&(hash, more)) }
        }
        let PeerOptions { allowas_in, local_as, link, returning, foreign, beyond_link } = options;
        Self {
            identity: mix(self.identity, *local_as),
            import: mix(self.import, *allowas_in) ^ mix(0, &beyond_link[..]) & OPTIONAL_IMPORT,
            export: mix(self.export, [&link[..], returning, foreign]),
        }
    }
}

fn all_peers(plan: &Plan) -> impl Iterator<Item = (PeerId, &TablePlan, &PeerPlan)> {
    let tables = plan.tables.iter().filter(|_| plan.core.is_some());
    tables.flat_map(|(&id, table)| {
        table
            .peers
            .iter()
            .map(move |peer| (PeerId { table: id, address: peer.address }, table, peer))
    })
}

pub(super) fn hashes(plan: &Plan) -> BTreeMap<PeerId, Hashes> {
    let Some(core) = &plan.core else { return BTreeMap::new() };
    let imports =
        plan.tables.iter().filter_map(|(id, table)| Some((id, &table.vpn.as_ref()?.import)));
    let imports = hash_of(&imports.collect::<Vec<_>>());
    let hashes = |(id, table, peer): (PeerId, &TablePlan, &PeerPlan)| {
        let has_labels = peer.families.iter().any(|family| family.has_labels());
        let own = (core.asn, core.router_id, has_labels.then_some(core.address));
        let families: std::collections::BTreeSet<_> = peer.families.iter().collect();
        let links = (&table.networks, &table.addresses);
        let imports = peer.families.iter().any(|family| family.is_vpn()).then_some(imports);
        let filters = (&peer.announce, peer.announces_default, peer.overrides_as);
        let hashes = Hashes {
            identity: hash_of(&(own, peer.asn, peer.local, families, peer.key_file.is_some())),
            import: hash_of(&(&peer.accept, peer.local_preference, links, imports)),
            export: hash_of(&(filters, &peer.communities, peer.prepend, peer.med, links))
                ^ peer.local_preference.map_or(0, |it| hash_of(&it)),
        };
        (id, hashes.with(&peer.options))
    };
    all_peers(plan).map(hashes).collect()
}

/// `no_key` stands for each key that is missing, so that no segment goes without a signature.
pub(super) fn config(plan: &Plan, keys: &Keys, no_key: &Md5Key) -> SpeakerConfig {
    let Some(CorePlan { asn, router_id, .. }) = plan.core else {
        return SpeakerConfig::new(0, Ipv4Addr::UNSPECIFIED);
    };
    let peer = |(id, table, peer): (PeerId, &TablePlan, &PeerPlan)| {
        let mut config = PeerConfig::new(id.into(), peer.asn, peer.local);
        let PeerOptions { allowas_in, local_as, link, beyond_link, .. } = peer.options.clone();
        let on_link = if link.is_empty() { table.networks.clone() } else { link };
        let own = table.addresses.iter().filter(|own| on_link.iter().any(|it| it.contains(*own)));
        set_next_hops(&mut config, &on_link, &Vec::from_iter(own.copied()));
        PeerConfig {
            families: peer.families.clone(),
            key: peer.key_file.as_ref().map(|file| keys.get(file).unwrap_or(no_key).clone()),
            hold_time: Duration::from_secs(peer.hold_time_s.into()),
            is_passive: peer.is_passive,
            has_bfd: peer.bfd.is_some(),
            checks_ttl: peer.checks_ttl,
            mtu: peer.mtu.into(),
            communities: peer.communities.clone(),
            prepend: peer.prepend,
            med: peer.med,
            local_preference: peer.local_preference,
            accept: peer.accept.clone(),
            prefixes_max: peer.prefixes_max,
            on_link,
            beyond_link,
            allowas_in,
            local_as,
            own_addresses: table.addresses.clone(),
            ..config
        }
    };
    SpeakerConfig { asn, router_id, peers: all_peers(plan).map(peer).collect() }
}

/// In the family that the session does not use, the next hop is the own address that the settings
/// list nearest to the session's. They list the addresses of one attachment together.
fn set_next_hops(config: &mut PeerConfig, networks: &[ipnet::IpNet], addresses: &[IpAddr]) {
    let is_on_link = |own: &&IpAddr| {
        let is_shared =
            |it: &ipnet::IpNet| it.contains(*own) && it.contains(&config.neighbour.address);
        networks.iter().any(is_shared)
    };
    let is_listed = addresses.contains(&config.local);
    let near = addresses.iter().find(is_on_link).filter(|_| !is_listed).unwrap_or(&config.local);
    let at = addresses.iter().position(|own| own == near).unwrap_or(0);
    let others = addresses.iter().enumerate();
    let others = others.filter(|(_, own)| own.is_ipv4() != near.is_ipv4() && !is_link_local(**own));
    // An attachment usually lists its IPv4 address first.
    let is_behind = |other: usize| (other > at) != near.is_ipv4();
    let other = others.min_by_key(|(other, _)| (other.abs_diff(at), is_behind(*other)));
    for own in other.map(|(_, own)| *own).into_iter().chain([*near]) {
        match own {
            IpAddr::V4(own) => config.next_hop_v4 = Some(own),
            IpAddr::V6(own) => config.next_hop_v6 = Some(own),
        }
    }
}
