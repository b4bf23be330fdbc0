//! Reads an UPDATE, and treats its errors as RFC 7606 says.
//!
//! An error ends the session only if the prefixes of the message cannot all be found.

use super::attributes::{AsPath, Attributes};
use super::prefixes::DISTINGUISHER_BYTES;
use super::{AS_TRANS, Notification, Prefixes, decode, family_of, take_field};
use crate::neighbour::Family;
use arrayvec::ArrayVec;
use ipnet::IpNet;
use netgauze_bgp_pkt::path_attribute::{Aggregator, PathAttribute, PathAttributeValue as Value};
use netgauze_bgp_pkt::wire::deserializer::BgpParsingContext;
use netgauze_parse_utils::reader::SliceReader;
use netgauze_parse_utils::traits::ParseFromWithOneInput;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(super) const OPTIONAL: u8 = 0x80;
pub(super) const TRANSITIVE: u8 = 0x40;
const PARTIAL: u8 = 0x20;
pub(super) const BOTH: u8 = OPTIONAL | TRANSITIVE;
pub(super) const LONG: u8 = 0x10;

pub(super) const ORIGIN: u8 = 1;
pub(super) const AS_PATH: u8 = 2;
pub(super) const NEXT_HOP: u8 = 3;
pub(super) const MED: u8 = 4;
pub(super) const LOCAL_PREF: u8 = 5;
const ATOMIC_AGGREGATE: u8 = 6;
const AGGREGATOR: u8 = 7;
pub(super) const COMMUNITIES: u8 = 8;
const ORIGINATOR_ID: u8 = 9;
const CLUSTER_LIST: u8 = 10;
pub(super) const MP_REACH: u8 = 14;
pub(super) const MP_UNREACH: u8 = 15;
pub(super) const EXTENDED_COMMUNITIES: u8 = 16;
pub(super) const AS4_PATH: u8 = 17;
const AS4_AGGREGATOR: u8 = 18;
pub(super) const LARGE_COMMUNITIES: u8 = 32;

/// The form of a known attribute.
struct Rule {
    name: &'static str,
    flags: u8,
    /// For a list, the bytes of each item. A list is never empty.
    item_bytes: Option<usize>,
}

fn rule(code: u8) -> Option<Rule> {
    let (name, flags, item_bytes) = match code {
        ORIGIN => ("ORIGIN", TRANSITIVE, None),
        AS_PATH => ("AS_PATH", TRANSITIVE, None),
        NEXT_HOP => ("NEXT_HOP", TRANSITIVE, None),
        MED => ("MULTI_EXIT_DISC", OPTIONAL, None),
        LOCAL_PREF => ("LOCAL_PREF", TRANSITIVE, None),
        ATOMIC_AGGREGATE => ("ATOMIC_AGGREGATE", TRANSITIVE, None),
        AGGREGATOR => ("AGGREGATOR", BOTH, None),
        COMMUNITIES => ("COMMUNITIES", BOTH, Some(4)),
        ORIGINATOR_ID => ("ORIGINATOR_ID", OPTIONAL, None),
        CLUSTER_LIST => ("CLUSTER_LIST", OPTIONAL, Some(4)),
        EXTENDED_COMMUNITIES => ("EXTENDED_COMMUNITIES", BOTH, Some(8)),
        AS4_PATH => ("AS4_PATH", BOTH, None),
        AS4_AGGREGATOR => ("AS4_AGGREGATOR", BOTH, None),
        25 => ("IPV6_EXTENDED_COMMUNITIES", BOTH, Some(20)),
        LARGE_COMMUNITIES => ("LARGE_COMMUNITIES", BOTH, Some(12)),
        _ => return None,
    };
    Some(Rule { name, flags, item_bytes })
}

/// What a session has agreed on, as far as updates depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Dialect {
    pub(crate) has_long_as: bool,
    pub(crate) is_internal: bool,
    /// Whether the session is one of an edge, which reads labels and passes routes on.
    pub(crate) is_of_edge: bool,
}

/// A next hop, with the second address of RFC 2545.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) address: IpAddr,
    pub(crate) link_local: Option<Ipv6Addr>,
}

impl NextHop {
    /// In a VPN family each address follows a distinguisher (RFC 4364, 4659).
    fn parse(family: Family, bytes: &[u8]) -> Option<Self> {
        let skipped = if family.is_vpn() { DISTINGUISHER_BYTES } else { 0 };
        let (first, second) = bytes.split_at(bytes.len().min(skipped + 16));
        let address = match *first.get(skipped..)? {
            [a, b, c, d] if !family.is_ipv6() => IpAddr::from([a, b, c, d]),
            ref long => <[u8; 16]>::try_from(long).ok()?.into(),
        };
        let link_local = match second {
            [] => None,
            _ => Some(<[u8; 16]>::try_from(second.get(skipped..)?).ok()?.into()),
        };
        Some(Self { address, link_local })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach<'a> {
    pub(crate) next_hop: NextHop,
    pub(crate) prefixes: Prefixes<'a>,
}

/// What is wrong with an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Malformed(u8),
    Missing(u8),
    Repeated(u8),
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (code, state) = match *self {
            Self::Malformed(code) => (code, "malformed"),
            Self::Missing(code) => (code, "missing"),
            Self::Repeated(code) => (code, "repeated"),
        };
        match rule(code) {
            Some(rule) => write!(f, "{} is {state}", rule.name),
            None => write!(f, "attribute {code} is {state}"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Update<'a> {
    /// With a flaw, this also has the prefixes that the peer meant to announce.
    pub(crate) withdrawn: ArrayVec<Prefixes<'a>, 4>,
    pub(crate) reached: ArrayVec<Reach<'a>, 2>,
    pub(crate) attributes: Attributes,
    pub(crate) originator: Option<Ipv4Addr>,
    /// Why the routes count as withdrawn.
    pub(crate) flaw: Option<Flaw>,
    /// The first flaw that cost only its attribute.
    pub(crate) minor_flaw: Option<Flaw>,
    /// The first prefix that the peer meant to announce.
    pub(crate) first_prefix: Option<IpNet>,
    /// The number of attributes that were ignored for an error.
    pub(crate) discarded: u64,
    /// The family of an End-of-RIB marker (RFC 4724).
    pub(crate) ends: Option<Family>,
}

impl<'a> Update<'a> {
    pub(crate) fn parse(mut body: &'a [u8], dialect: Dialect) -> Result<Self, Notification> {
        let is_empty = body == [0; 4];
        let withdrawn = take_field(&mut body, true).ok_or(Notification::BAD_ATTRIBUTE_LIST)?;
        let attributes = take_field(&mut body, true).ok_or(Notification::BAD_ATTRIBUTE_LIST)?;
        let withdrawn = Prefixes::new(Family::Ipv4, withdrawn).ok_or(Notification::BAD_PREFIX)?;
        let prefixes = Prefixes::new(Family::Ipv4, body).ok_or(Notification::BAD_PREFIX)?;
        let mut reader = Reader::new(dialect, !body.is_empty());
        reader.read_all(attributes)?;
        let mut update = reader.finish(prefixes)?;
        update.withdrawn.push(withdrawn);
        let is_bare = update.first_prefix.is_none() && withdrawn.iter().next().is_none();
        update.ends = if is_empty { Some(Family::Ipv4) } else { update.ends.filter(|_| is_bare) };
        Ok(update)
    }
}

/// The state while the attributes of one update are read.
struct Reader<'a> {
    update: Update<'a>,
    dialect: Dialect,
    context: BgpParsingContext,
    /// Whether the message has prefixes outside of multiprotocol attributes.
    has_plain_prefixes: bool,
    seen: [bool; 256],
    next_hop: Ipv4Addr,
    long_path: Option<AsPath>,
    /// Whether a router without long AS numbers has aggregated the route.
    has_short_aggregator: bool,
    has_long_aggregator: bool,
}

impl<'a> Reader<'a> {
    fn new(dialect: Dialect, has_plain_prefixes: bool) -> Self {
        let mut context = BgpParsingContext::default();
        context.set_asn4(dialect.has_long_as);
        Self {
            update: Update::default(),
            dialect,
            context,
            has_plain_prefixes,
            seen: [false; 256],
            next_hop: Ipv4Addr::UNSPECIFIED,
            long_path: None,
            has_short_aggregator: false,
            has_long_aggregator: false,
        }
    }

    fn has_seen(&self, code: u8) -> bool {
        self.seen[usize::from(code)]
    }

    fn read_all(&mut self, mut rest: &'a [u8]) -> Result<(), Notification> {
        while let Some(&flags) = rest.first() {
            let start = rest;
            let code = rest.split_off(..2).map(|head| head[1]);
            let value = code.and_then(|_| take_field(&mut rest, flags & LONG != 0));
            let code = code.unwrap_or(0);
            let is_repeated = std::mem::replace(&mut self.seen[usize::from(code)], true);
            let is_multiprotocol = matches!(code, MP_REACH | MP_UNREACH);
            if is_multiprotocol && (is_repeated || value.is_none()) {
                return Err(Notification::BAD_ATTRIBUTE_LIST);
            }
            let Some(value) = value else {
                self.update.flaw.get_or_insert(Flaw::Malformed(code));
                break;
            };
            if is_multiprotocol {
                let whole = &start[..start.len() - rest.len()];
                let read = self.read_multiprotocol(code, value);
                let read = read.filter(|()| flags & BOTH == OPTIONAL);
                read.ok_or_else(|| Notification::BAD_OPTIONAL_ATTRIBUTE.with(whole))?;
            } else if self.is_out_of_place(code) {
                self.update.discarded += 1;
            } else if is_repeated {
                self.discard(Flaw::Repeated(code));
            } else if self.read(flags, code, value).is_none() {
                if matches!(code, ATOMIC_AGGREGATE | AGGREGATOR | AS4_PATH | AS4_AGGREGATOR) {
                    self.discard(Flaw::Malformed(code));
                } else {
                    self.update.flaw.get_or_insert(Flaw::Malformed(code));
                }
            }
        }
        Ok(())
    }

    fn discard(&mut self, flaw: Flaw) {
        self.update.discarded += 1;
        self.update.minor_flaw.get_or_insert(flaw);
    }

    fn is_out_of_place(&self, code: u8) -> bool {
        match code {
            LOCAL_PREF | ORIGINATOR_ID | CLUSTER_LIST => !self.dialect.is_internal,
            AS4_PATH | AS4_AGGREGATOR => self.dialect.has_long_as,
            _ => false,
        }
    }

    /// Reads one attribute. Returns nothing if it is malformed.
    fn read(&mut self, flags: u8, code: u8, value: &[u8]) -> Option<()> {
        let Some(rule) = rule(code) else {
            // A reflector may know the attribute, and end its session if a customer has forged it.
            if self.dialect.is_of_edge && self.dialect.is_internal && flags & BOTH == BOTH {
                self.update.attributes.pass_on(BOTH | PARTIAL, code, value);
            }
            return (flags & OPTIONAL != 0).then_some(());
        };
        if code == NEXT_HOP && !self.has_plain_prefixes {
            return Some(());
        }
        let is_whole = |item| !value.is_empty() && value.len().is_multiple_of(item);
        if flags & BOTH != rule.flags || !rule.item_bytes.is_none_or(is_whole) {
            return None;
        }
        match code {
            EXTENDED_COMMUNITIES if self.dialect.is_of_edge => {
                self.update.attributes.read_extended_communities(value.as_chunks().0);
                return Some(());
            }
            ATOMIC_AGGREGATE if self.dialect.is_of_edge && value.is_empty() => {
                self.update.attributes.pass_on(TRANSITIVE, code, value);
            }
            // The speaker has no use for the items, and unknown kinds of them are no error.
            CLUSTER_LIST | EXTENDED_COMMUNITIES | 25 => return Some(()),
            AS4_AGGREGATOR => {
                self.has_long_aggregator = value.len() == 8 && value[..4] != [0; 4];
                return self.has_long_aggregator.then_some(());
            }
            _ => {}
        }
        // The codec would refuse a needless Partial flag, which RFC 7606 allows.
        let [high, low] = (value.len() as u16).to_be_bytes();
        let whole = [&[rule.flags | LONG, code, high, low], value].concat();
        let parse = || PathAttribute::parse(&mut SliceReader::new(&whole), &mut self.context);
        let attribute = decode(parse)?;
        self.keep(attribute.value())
    }

    fn keep(&mut self, value: &Value) -> Option<()> {
        let attributes = &mut self.update.attributes;
        match value {
            Value::Origin(origin) => attributes.origin = *origin as u8,
            Value::AsPath(path) => attributes.path = AsPath::from_codec(path)?,
            Value::As4Path(path) => self.long_path = Some(AsPath::from_segments(path.segments())?),
            Value::NextHop(hop) => self.next_hop = hop.next_hop(),
            Value::MultiExitDiscriminator(med) => attributes.med = Some(med.metric()),
            Value::LocalPreference(it) => attributes.local_preference = Some(it.metric()),
            Value::Originator(originator) => self.update.originator = Some(originator.id()),
            Value::Aggregator(aggregator) => {
                let asn = match aggregator {
                    Aggregator::As2Aggregator(short) => u32::from(*short.asn()),
                    Aggregator::As4Aggregator(long) => *long.asn(),
                };
                self.has_short_aggregator = Some(asn).filter(|asn| *asn != 0)? != AS_TRANS.into();
            }
            Value::Communities(list) => {
                attributes.standard_communities =
                    list.communities().iter().map(|community| community.value()).collect();
            }
            Value::LargeCommunities(list) => {
                attributes.large_communities = (list.communities().iter())
                    .map(|it| [it.global_admin(), it.local_data1(), it.local_data2()])
                    .collect();
            }
            _ => {}
        }
        Some(())
    }

    /// Reads MP_REACH_NLRI or MP_UNREACH_NLRI. Returns nothing if it is malformed.
    fn read_multiprotocol(&mut self, code: u8, value: &'a [u8]) -> Option<()> {
        let (head, mut rest) = value.split_first_chunk()?;
        let is_known = |family: &Family| self.dialect.is_of_edge || !family.has_labels();
        let Some(family) = family_of(*head).filter(is_known) else {
            self.update.discarded += 1;
            return Some(());
        };
        if code == MP_UNREACH {
            self.update.withdrawn.push(Prefixes::new(family, rest)?);
            self.update.ends = rest.is_empty().then_some(family);
            return Some(());
        }
        let next_hop = NextHop::parse(family, take_field(&mut rest, false)?)?;
        let prefixes = Prefixes::new(family, rest.get(1..)?)?;
        self.update.reached.push(Reach { next_hop, prefixes });
        Some(())
    }

    fn finish(mut self, prefixes: Prefixes<'a>) -> Result<Update<'a>, Notification> {
        if !self.has_plain_prefixes && !self.has_seen(MP_REACH) {
            // The flaw may hide prefixes (RFC 7606, 5.2).
            return match self.update.flaw {
                Some(_) => Err(Notification::BAD_ATTRIBUTE_LIST),
                None => Ok(self.update),
            };
        }
        let mut needed =
            [ORIGIN, AS_PATH].into_iter().chain(self.has_plain_prefixes.then_some(NEXT_HOP));
        let missing = needed.find(|code| !self.has_seen(*code)).map(Flaw::Missing);
        let is_long_path_stale = self.has_short_aggregator && self.has_long_aggregator;
        let update = &mut self.update;
        if let Some(long) = self.long_path.filter(|_| !is_long_path_stale) {
            update.attributes.path.merge(&long);
        }
        if self.has_plain_prefixes {
            let next_hop = NextHop { address: self.next_hop.into(), link_local: None };
            update.reached.push(Reach { next_hop, prefixes });
        }
        update.first_prefix = update.reached.iter().find_map(|reach| reach.prefixes.iter().next());
        update.flaw = update.flaw.or(missing);
        if update.flaw.is_some() {
            update.withdrawn.extend(update.reached.drain(..).map(|reach| reach.prefixes));
        }
        Ok(self.update)
    }
}
