//! The settings of a BGP session that belongs to the cluster.

use super::{OwnSide, is_routable};
use crate::config::router::{PREPEND_MAX, PeerPolicy, check_asn, peer_as};
use crate::config::tenant::{TenantError, require};
use crate::config::text::Table;
use crate::duration;
use core::net::{IpAddr, Ipv4Addr};
use nearstate_routing::{ANY_EXTERNAL_AS, COMMUNITIES_MAX, Community, Family, PrefixRule};
use serde::Deserialize;
use std::path::Path;

/// Most rules of a prefix list.
pub(super) const RULES_MAX: usize = 256;
/// Most bytes of the path of a key's file.
const PATH_BYTES_MAX: usize = 255;
/// Shortest and longest time between two packets of BFD. They pass the speaker's thread.
const BFD_INTERVALS_MS: core::ops::RangeInclusive<u32> = 50..=60_000;

pub(crate) const PEER_TABLE: Table = (
    "peer",
    &[
        "address",
        "as",
        "local",
        "families",
        "key-file",
        "bfd",
        "bfd-interval-ms",
        "bfd-multiplier",
        "hold-time-s",
        "passive",
        "check-ttl",
        "accept",
        "announce",
        "as-override",
        "communities",
        "prepend",
        "med",
        "local-preference",
        "prefixes-max",
        "allowas-in",
        "local-as",
    ],
);

/// A line of a peer's `announce`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Offered {
    pub(super) subject: Subject,
    pub(super) rule: PrefixRule,
}

/// The routes that a line is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Pools,
    Services,
    /// A default route, whether or not the table has one.
    Default,
    /// Those of the table that the rule matches.
    Table,
}

impl TryFrom<String> for Offered {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (first, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        let of_all = || format!("all {rest}").parse();
        let (subject, rule): (_, PrefixRule) = match first {
            "pools" => (Subject::Pools, of_all()?),
            "services" => (Subject::Services, of_all()?),
            _ => (Subject::Table, text.trim().parse()?),
        };
        let is_default = first == "default" && !rule.has_conditions();
        Ok(Self { subject: if is_default { Subject::Default } else { subject }, rule })
    }
}

/// A router with which the cluster as a whole has a session.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EdgePeer {
    /// The router's address.
    pub address: IpAddr,
    /// The number of its autonomous system; 0 for any external one.
    #[serde(rename = "as", alias = "asn", deserialize_with = "peer_as::deserialize")]
    pub asn: u32,
    /// The own address. The default is the shared one in the peer's network, or else the edge's.
    pub local: Option<IpAddr>,
    families: Option<Vec<Family>>,
    /// The file on each node with the key for TCP MD5 signatures.
    pub key_file: Option<String>,
    /// Whether a BFD session watches the router.
    #[serde(default)]
    pub bfd: bool,
    #[serde(default = "default_bfd_interval_ms", deserialize_with = "duration::milliseconds")]
    pub(super) bfd_interval_ms: u32,
    #[serde(default = "default_bfd_multiplier")]
    pub(super) bfd_multiplier: u8,
    #[serde(default = "default_hold_time_s", deserialize_with = "duration::seconds")]
    pub(super) hold_time_s: u16,
    #[serde(default)]
    pub(super) passive: bool,
    #[serde(default)]
    pub(super) check_ttl: bool,
    pub(super) accept: Option<Vec<PrefixRule>>,
    pub(super) announce: Option<Vec<Offered>>,
    #[serde(default)]
    pub(super) as_override: bool,
    #[serde(default)]
    pub(super) communities: Vec<Community>,
    #[serde(default)]
    pub(super) prepend: u8,
    pub(super) med: Option<u32>,
    pub(super) local_preference: Option<u32>,
    pub(super) prefixes_max: Option<u32>,
    pub(super) allowas_in: Option<u8>,
    pub(super) local_as: Option<u32>,
}

const fn default_bfd_interval_ms() -> u32 {
    500
}

const fn default_bfd_multiplier() -> u8 {
    3
}

const fn default_hold_time_s() -> u16 {
    90
}

/// Checks the peers of one table, each by itself.
pub(super) fn check_all(peers: &[EdgePeer], most: usize) -> Result<(), TenantError> {
    require(peers.len() <= most, "peer", || format!("stands more than {most} times"))?;
    for (at, peer) in peers.iter().enumerate() {
        let address = peer.address;
        let is_new = peers[..at].iter().all(|other| other.address != address);
        require(is_new, &format!("peer.{at}.address"), || {
            format!("is {address}, like that of an earlier peer: keep one of the two")
        })?;
        peer.check(at)?;
    }
    Ok(())
}

impl EdgePeer {
    /// Returns the families of routes to exchange.
    #[must_use]
    pub fn families(&self) -> Vec<Family> {
        let mut families = self.families.clone().unwrap_or_else(|| vec![Family::of(self.address)]);
        families.sort_unstable();
        families.dedup();
        families
    }

    /// Returns the own address of the session. `loopback` serves peers beyond the links.
    pub(super) fn local_in(&self, own: &OwnSide, loopback: Option<Ipv4Addr>) -> Option<IpAddr> {
        let far = loopback.filter(|_| self.address.is_ipv4()).map(IpAddr::from);
        self.local.or_else(|| own.address_towards(self.address)).or(far)
    }

    fn check(&self, at: usize) -> Result<(), TenantError> {
        let (key, address) = (|key| format!("peer.{at}.{key}"), self.address);
        require(is_routable(address), &key("address"), || {
            format!(
                "is {address}: give the router's address in a network; sessions of the cluster \
                 use no link-local addresses"
            )
        })?;
        if self.asn != ANY_EXTERNAL_AS {
            check_asn(self.asn)
                .or_else(|it| require(false, &key("as"), || format!("must be {it}")))?;
        }
        require(!self.as_override || self.asn != ANY_EXTERNAL_AS, &key("as-override"), || {
            "needs the number of the peer's AS in `as`".into()
        })?;
        let is_alike = self.local.is_none_or(|local| local.is_ipv4() == address.is_ipv4());
        require(is_alike, &key("local"), || format!("must have the IP version of {address}"))?;
        require(!self.families().is_empty(), &key("families"), || {
            "is empty: name ipv4, ipv6, vpnv4, vpnv6 or ipv4-labelled".into()
        })?;
        let is_path = |path: &str| Path::new(path).is_absolute() && path.len() <= PATH_BYTES_MAX;
        require(self.key_file.as_deref().is_none_or(is_path), &key("key-file"), || {
            format!(
                "must be an absolute path of at most {PATH_BYTES_MAX} bytes: each node reads it"
            )
        })?;
        require(!matches!(self.hold_time_s, 1 | 2), &key("hold-time-s"), || {
            "must be 0 or at least 3".into()
        })?;
        require(BFD_INTERVALS_MS.contains(&self.bfd_interval_ms), &key("bfd-interval-ms"), || {
            format!("must be from {} to {}", BFD_INTERVALS_MS.start(), BFD_INTERVALS_MS.end())
        })?;
        require(self.bfd_multiplier > 0, &key("bfd-multiplier"), || "must be at least 1".into())?;
        require(self.prefixes_max != Some(0), &key("prefixes-max"), || {
            "is 0, so the first route would end the session: raise it".into()
        })?;
        require(self.prepend <= PREPEND_MAX, &key("prepend"), || {
            format!("must be at most {PREPEND_MAX}")
        })?;
        for (name, count, most) in [
            ("communities", self.communities.len(), COMMUNITIES_MAX),
            ("accept", self.accept.as_ref().map_or(0, Vec::len), RULES_MAX),
            ("announce", self.announce.as_ref().map_or(0, Vec::len), RULES_MAX),
        ] {
            require(count <= most, &key(name), || {
                format!("has {count} entries of {most} at most")
            })?;
        }
        Ok(())
    }

    /// Names a setting that release 0.3.0 cannot read.
    #[doc(hidden)]
    pub fn needs_level_3(&self) -> Option<&'static str> {
        let announced = self.announce.iter().flatten().map(|it| &it.rule);
        let has_clauses =
            self.accept.iter().flatten().chain(announced).any(PrefixRule::has_clauses);
        let settings = [
            ("a rule with `community`, `path` or `set`", has_clauses),
            ("`allowas-in`", self.allowas_in.is_some()),
            ("`local-as`", self.local_as.is_some()),
            ("any external AS", self.asn == ANY_EXTERNAL_AS),
        ];
        settings.into_iter().find_map(|(name, is_used)| is_used.then_some(name))
    }

    /// Checks that BGP can carry out the policy of the peer with this index, for an edge's AS.
    #[doc(hidden)]
    pub fn check_policy(&self, at: usize, own_as: u32) -> Result<(), TenantError> {
        let policy = PeerPolicy {
            own_as,
            peer_as: self.asn,
            local_as: self.local_as,
            allowas_in: self.allowas_in.unwrap_or(0),
            accept: self.accept.as_deref().unwrap_or_default(),
            export_key: "announce",
            export: &Vec::from_iter(self.announce.iter().flatten().map(|it| it.rule.clone())),
        };
        policy.check().or_else(|it| {
            require(false, &format!("peer.{at}.{}", it.key), || {
                format!("has {}; it must be {}", it.found, it.expected)
            })
        })
    }

    /// Returns the probable mistakes. A silent speaker is replaced within `failover_ms`.
    #[doc(hidden)]
    pub fn warnings(&self, own_asn: u32, failover_ms: u64) -> Vec<String> {
        let address = self.address;
        let mut all = Vec::new();
        for (key, is_missing, effect) in [
            ("accept", self.accept.is_none(), "takes no route from"),
            ("announce", self.announce.is_none(), "gives no route to"),
        ] {
            all.extend((is_missing && self.asn != own_asn).then(|| {
                format!(
                    "without `{key}` the edge {effect} the external peer {address} (RFC 8212): \
                     write {key} = [\"all\"], or {key} = [] if that is intended"
                )
            }));
        }
        all.extend(
            (self.prepend > 0 && self.asn == own_asn).then(|| PeerPolicy::unsent_prepend(address)),
        );
        // The speaker may fall silent just before its next packet is due.
        let spare_ms = u64::from(self.bfd_interval_ms) * u64::from(self.bfd_multiplier - 1);
        all.extend((self.bfd && spare_ms < failover_ms).then(|| {
            format!(
                "BFD lets the peer {address} end the session after a silence of {spare_ms} ms, and \
                 replacing a silent speaker takes up to {failover_ms} ms: raise `bfd-interval-ms` \
                 or `bfd-multiplier`"
            )
        }));
        all
    }
}
