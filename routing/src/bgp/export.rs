//! Writes the updates for the speaker's own routes.

use super::update::{Dialect, LONG, MP_REACH, MP_UNREACH, NextHop, OPTIONAL};
use super::{AS_TRANS, Kind, UNICAST, afi, message};
use crate::config::{COMMUNITIES_MAX, PeerConfig};
use crate::neighbour::{Family, is_link_local};
use crate::policy::Community;
use ipnet::IpNet;
use netgauze_bgp_pkt::community::{self, LargeCommunity};
use netgauze_bgp_pkt::path_attribute::{
    self as codec, As2PathSegment, As4Path, As4PathSegment, AsPath, AsPathSegmentType, Communities,
    LargeCommunities, LocalPreference, MultiExitDiscriminator, Origin, PathAttribute,
    PathAttributeValue as Value,
};
use netgauze_parse_utils::WritablePdu;
use std::net::{IpAddr, Ipv6Addr};

/// This many prefixes fit into a message beside the longest attributes.
pub(crate) const PREFIXES_PER_UPDATE: usize = 48;
const SEGMENT_NUMBERS_MAX: usize = 255;

/// The attributes of all announced routes of one family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Export {
    family: Family,
    next_hop: NextHop,
    /// The written attributes, except for the multiprotocol one.
    attributes: Vec<u8>,
}

impl Export {
    /// Returns nothing if the settings have no next hop that the peer can use for the family.
    pub(crate) fn new(
        asn: u32,
        config: &PeerConfig,
        dialect: Dialect,
        family: Family,
        has_extended_next_hop: bool,
    ) -> Option<Self> {
        let own_v4 = config.next_hop_v4.map(IpAddr::V4);
        let next_hop = match (family, own_v4.or(Some(config.local).filter(IpAddr::is_ipv4))) {
            (Family::Ipv4, Some(address)) => NextHop { address, link_local: None },
            (Family::Ipv4, None) if !has_extended_next_hop => return None,
            _ => next_hop_v6(config)?,
        };
        let mut attributes = Vec::new();
        for value in values(asn, config, dialect, next_hop.address) {
            let is_optional = value.can_be_optional().unwrap_or(true);
            let is_transitive = value.can_be_transitive().unwrap_or(true);
            let is_long = is_list(&value);
            let attribute = PathAttribute::from(is_optional, is_transitive, false, is_long, value);
            let attribute = attribute.expect("the flags are the codec's own");
            attribute.write(&mut attributes).expect("a vector takes all bytes");
        }
        Some(Self { family, next_hop, attributes })
    }

    /// Returns the update that announces these prefixes.
    pub(crate) fn announcement(&self, prefixes: &[IpNet]) -> Vec<u8> {
        let IpAddr::V6(address) = self.next_hop.address else {
            return update(&[], &self.attributes, &written(prefixes));
        };
        let addresses = [address].into_iter().chain(self.next_hop.link_local);
        let hop: Vec<u8> = addresses.flat_map(|address| address.octets()).collect();
        let value = [&[hop.len() as u8], &hop[..], &[0], &written(prefixes)].concat();
        // The prefixes come first, so that a flaw cannot hide them (RFC 7606, 5.1).
        let reach = multiprotocol(MP_REACH, self.family, &value);
        update(&[], &[&reach[..], &self.attributes].concat(), &[])
    }
}

/// Returns the update that withdraws these prefixes. Without any, it is the End-of-RIB marker.
pub(crate) fn withdrawal(family: Family, prefixes: &[IpNet]) -> Vec<u8> {
    match family {
        Family::Ipv4 => update(&written(prefixes), &[], &[]),
        _ => update(&[], &multiprotocol(MP_UNREACH, family, &written(prefixes)), &[]),
    }
}

fn next_hop_v6(config: &PeerConfig) -> Option<NextHop> {
    let local = |is_wanted_link_local| match config.local {
        IpAddr::V6(local) if is_link_local(config.local) == is_wanted_link_local => Some(local),
        _ => None,
    };
    let link_local = config.next_hop_link_local.or(local(true));
    let global = config.next_hop_v6.or(local(false));
    let address = global.or(link_local.and(Some(Ipv6Addr::UNSPECIFIED)))?.into();
    Some(NextHop { address, link_local })
}

/// Tells whether a value can have more than 255 bytes.
fn is_list(value: &Value) -> bool {
    matches!(
        value,
        Value::AsPath(_) | Value::As4Path(_) | Value::Communities(_) | Value::LargeCommunities(_)
    )
}

/// Returns the attributes in the order of their codes.
fn values(asn: u32, config: &PeerConfig, dialect: Dialect, next_hop: IpAddr) -> Vec<Value> {
    let length = if dialect.is_internal { 0 } else { 1 + usize::from(config.prepend) };
    let runs = vec![asn; length];
    let runs = || runs.chunks(SEGMENT_NUMBERS_MAX);
    let kind = AsPathSegmentType::AsSequence;
    let long: Vec<_> = runs().map(|run| As4PathSegment::new(kind, run)).collect();
    let short_as = u16::try_from(asn).ok();
    let short =
        |run: &[u32]| As2PathSegment::new(kind, vec![short_as.unwrap_or(AS_TRANS); run.len()]);
    let path = match dialect.has_long_as {
        true => AsPath::as4_path_segments(long.clone()),
        false => AsPath::as2_path_segments(runs().map(short).collect::<Vec<_>>()),
    };
    let mut values = vec![Value::Origin(Origin::IGP), Value::AsPath(path)];
    if let IpAddr::V4(address) = next_hop {
        values.push(Value::NextHop(codec::NextHop::new(address)));
    }
    values.extend(config.med.map(MultiExitDiscriminator::new).map(Value::MultiExitDiscriminator));
    if dialect.is_internal {
        let preference = config.local_preference.unwrap_or(super::DEFAULT_PREFERENCE);
        values.push(Value::LocalPreference(LocalPreference::new(preference)));
    }
    let (mut standard, mut large) = (Vec::new(), Vec::new());
    for (at, community) in config.communities.iter().enumerate().take(COMMUNITIES_MAX) {
        match *community {
            // RFC 8092 forbids repetitions.
            _ if config.communities[..at].contains(community) => {}
            Community::Standard(value) => standard.push(community::Community::new(value)),
            Community::Large([a, b, c]) => large.push(LargeCommunity::new(a, b, c)),
        }
    }
    if !standard.is_empty() {
        values.push(Value::Communities(Communities::new(standard)));
    }
    if !dialect.has_long_as && short_as.is_none() && length > 0 {
        values.push(Value::As4Path(As4Path::new(long)));
    }
    if !large.is_empty() {
        values.push(Value::LargeCommunities(LargeCommunities::new(large)));
    }
    values
}

fn written(prefixes: &[IpNet]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for prefix in prefixes {
        let length = usize::from(prefix.prefix_len().div_ceil(8));
        bytes.push(prefix.prefix_len());
        match prefix.addr() {
            IpAddr::V4(address) => bytes.extend(&address.octets()[..length]),
            IpAddr::V6(address) => bytes.extend(&address.octets()[..length]),
        }
    }
    bytes
}

fn multiprotocol(code: u8, family: Family, rest: &[u8]) -> Vec<u8> {
    let [high, low] = (3 + rest.len() as u16).to_be_bytes();
    [&[OPTIONAL | LONG, code, high, low, 0, afi(family), UNICAST], rest].concat()
}

pub(super) fn update(withdrawn: &[u8], attributes: &[u8], prefixes: &[u8]) -> Vec<u8> {
    let length = |field: &[u8]| (field.len() as u16).to_be_bytes();
    let parts = [&length(withdrawn), withdrawn, &length(attributes), attributes, prefixes];
    message(Kind::Update, &parts.concat())
}
