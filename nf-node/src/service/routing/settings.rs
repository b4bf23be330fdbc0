//! Turns the configuration into the settings of the speaker, and reads the keys of its peers.

use super::offer::network;
use crate::config::node::{NodeConfig, NodeConfigError};
use crate::config::router::{BgpConfig, BgpPeer, MTU_MIN, RouterConfig};
use crate::packet::headers::neighbour;
use crate::router::layout::Layout;
use crate::router::neighbours::Station;
use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;
use nearstate_routing::{Md5Key, Neighbour, PeerConfig, SpeakerConfig};
use nearstate_store::fnv::fnv;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Bytes that are read of a file with a key. A key has at most 80.
const KEY_FILE_BYTES_MAX: u64 = 1024;
/// The MTU of links that do not report one.
const MTU_USUAL: usize = 1500;

/// The key of each peer, in the order of the configuration.
#[derive(Clone)]
pub(super) struct Keys(Vec<Option<Md5Key>>);

/// Checks that the node can read the keys of its BGP peers.
pub(crate) fn check_keys(router: &RouterConfig) -> Result<(), NodeConfigError> {
    read_keys(router).map(drop)
}

pub(super) fn read_keys(router: &RouterConfig) -> Result<Keys, NodeConfigError> {
    let keys = router.peers().iter().map(|peer| peer.key_file.as_deref().map(read_key).transpose());
    keys.collect::<Result<_, _>>().map(Keys)
}

pub(crate) fn read_key(path: &Path) -> Result<Md5Key, NodeConfigError> {
    let wrong = |reason: String| NodeConfigError::Range {
        key: "router.bgp.peer.key-file",
        found: path.display().to_string(),
        expected: format!("a file with the key on one line: {reason}"),
    };
    let mut text = Vec::new();
    let read = File::open(path).and_then(|it| it.take(KEY_FILE_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|error| wrong(error.to_string()))?;
    while text.pop_if(|last| matches!(last, b'\n' | b'\r')).is_some() {}
    Md5Key::new(&text).map_err(wrong)
}

/// Everything that the speaker's thread takes from the configuration.
pub(super) struct SpeakerSettings {
    pub(super) speaker: SpeakerConfig,
    /// The peers that the node needs routes from.
    pub(super) needed: Vec<Neighbour>,
    pub(super) drain: Duration,
    pub(super) withdraws_dead_services: bool,
}

impl Default for SpeakerSettings {
    /// Returns settings without peers. The numbers then do not count.
    fn default() -> Self {
        Self {
            speaker: SpeakerConfig::new(1, Ipv4Addr::LOCALHOST),
            needed: Vec::new(),
            drain: Duration::ZERO,
            withdraws_dead_services: false,
        }
    }
}

impl SpeakerSettings {
    pub(super) fn new(
        config: &NodeConfig,
        router: &RouterConfig,
        layout: &Layout,
        keys: Keys,
    ) -> Self {
        let Some(bgp) = &router.bgp else { return Self::default() };
        let mut speaker = SpeakerConfig::new(bgp.asn, router_id(config, router, bgp));
        let mut needed = Vec::new();
        for (peer, key) in bgp.peers.iter().zip(keys.0) {
            let Some(mut settings) = peer_settings(peer, router, layout) else { continue };
            needed.extend(peer.is_needed().then_some(settings.neighbour));
            settings.key = key;
            speaker.peers.push(settings);
        }
        let drain = Duration::from_millis(bgp.drain_ms);
        Self { speaker, needed, drain, withdraws_dead_services: bgp.withdraw_dead_services }
    }
}

/// Another identifier resets all sessions, so further attachments never change the default.
fn router_id(config: &NodeConfig, router: &RouterConfig, bgp: &BgpConfig) -> Ipv4Addr {
    let own = router.outside.node_addresses.iter().chain(&router.inside.node_addresses);
    let own = own.copied().find_map(|own| match own {
        IpAddr::V4(own) => Some(own),
        IpAddr::V6(_) => None,
    });
    // Some routers accept only identifiers that a host could have as its address.
    let hash = fnv(format!("{}/{}", config.cluster, config.name));
    let drawn = Ipv4Addr::from_bits(10 << 24 | (hash ^ hash >> 24 ^ hash >> 48) as u32 >> 8);
    bgp.router_id.or(own).unwrap_or(drawn)
}

/// Returns `None` only for a peer that the checks of the configuration refuse.
fn peer_settings(peer: &BgpPeer, router: &RouterConfig, layout: &Layout) -> Option<PeerConfig> {
    let attachment = layout.named(router.attachment_of(peer)?.name)?;
    let station = Station::new(attachment.id, peer.address.into());
    let far = layout.far_peers.iter().find(|it| it.station == station);
    let local = far.map(|it| it.local).or(layout.node_address_towards(station))?.ip();
    let config = &attachment.config;
    let mut settings = PeerConfig::new(station.into(), peer.asn, local);
    for own in config.node_addresses.iter().chain(far.and(Some(&local))) {
        match own {
            IpAddr::V4(own) => settings.next_hop_v4 = Some(*own),
            IpAddr::V6(own) => settings.next_hop_v6 = Some(*own),
        }
    }
    let link_mtu = layout.board.link(attachment.link).mtu.unwrap_or(MTU_USUAL);
    let node_mac = layout.link(attachment.link)?.node_mac;
    let shared = config.addresses.iter().map(|own| own.address);
    settings.next_hop_link_local = Some(neighbour::link_local(node_mac));
    settings.families = peer.families();
    settings.hold_time = Duration::from_secs(peer.hold_time_s.into());
    settings.is_passive = peer.passive || peer.is_unnumbered();
    settings.has_bfd = peer.bfd;
    settings.checks_ttl = peer.check_ttl;
    settings.mtu = config.mtu.unwrap_or(link_mtu).min(link_mtu).min(MTU_USUAL);
    settings.announce.clone_from(&peer.announce);
    settings.communities.clone_from(&peer.communities);
    settings.prepend = peer.prepend;
    settings.med = peer.med;
    settings.local_preference = peer.local_preference;
    settings.accept.clone_from(&peer.accept);
    settings.prefixes_max = peer.prefixes_max.unwrap_or(settings.prefixes_max);
    settings.on_link = config.addresses.iter().map(|own| network(&own.network)).collect();
    settings.own_addresses = shared.chain(config.node_addresses.iter().copied()).collect();
    settings.export.clone_from(&peer.export);
    settings.allowas_in = peer.allowas_in.unwrap_or(0);
    settings.local_as = peer.local_as;
    settings.helps_restart = peer.graceful_restart != Some(false);
    settings.loopbacks = layout.far_peers.iter().map(|it| it.local.ip().into()).collect();
    if let Some(far) = far {
        // The session hears no ICMP errors, so its packets stay below all usual MTUs.
        (settings.neighbour, settings.next_hop_link_local, settings.mtu) =
            (far.neighbour(), None, MTU_MIN);
    }
    Some(settings)
}
