//! The OPEN message and its capabilities (RFC 4271, 5492, 6286, 9072).

use super::{AS_TRANS, Notification, UNICAST, afi, decode, safi, take_field};
use crate::neighbour::{Families, Family};
use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::capabilities::{
    BgpCapability, ExtendedNextHopEncoding, ExtendedNextHopEncodingCapability,
    FourOctetAsCapability, MultiProtocolExtensionsCapability, UnrecognizedCapability,
};
use netgauze_bgp_pkt::open::{BgpOpenMessage, BgpOpenMessageParameter};
use netgauze_iana::address_family::{AddressFamily, AddressType};
use netgauze_parse_utils::WritablePdu;
use netgauze_parse_utils::reader::SliceReader;
use netgauze_parse_utils::traits::ParseFrom;
use std::net::Ipv4Addr;

const VERSION: u8 = 4;
const CAPABILITIES: u8 = 2;
const LONG_PARAMETERS: u8 = 255;

const MULTIPROTOCOL: u8 = 1;
const ROUTE_REFRESH: u8 = 2;
const EXTENDED_NEXT_HOP: u8 = 5;
const GRACEFUL_RESTART: u8 = 64;
const LONG_AS: u8 = 65;

const HAS_RESTARTED: u16 = 0x8000;
const COVERS_NOTIFICATIONS: u16 = 0x4000;
const RESTART_TIME_MAX_S: u16 = 0xfff;
const KEEPS_FORWARDING: u8 = 0x80;

/// What a sender says about graceful restart (RFC 4724).
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Restart {
    /// How long its routes should stay after the session has failed.
    pub(crate) time_s: u16,
    /// Whether it forwards meanwhile. Otherwise it only keeps the routes of its peer.
    pub(crate) forwards: bool,
    /// Whether routes also stay after a notification that is no hard reset (RFC 8538).
    pub(crate) covers_notifications: bool,
    /// The released format of an edge's sessions lacks this, so it has a change of its own.
    #[serde(skip)]
    pub(crate) exceptions: Exceptions,
}

/// The families in which a sender that forwards during its restarts does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Exceptions {
    /// It will not during its next restart.
    pub(crate) unlisted: Families,
    /// It has not during its last one: the Forwarding State bit is clear.
    pub(crate) lost: Families,
}

impl Restart {
    /// Returns the words of a sender that forwards all families.
    pub(crate) fn of_all(time_s: u16, covers_notifications: bool) -> Self {
        Self { time_s, forwards: true, covers_notifications, exceptions: Exceptions::default() }
    }

    fn parse(value: &[u8]) -> Option<Self> {
        let (head, families) = value.split_first_chunk()?;
        let head = u16::from_be_bytes(*head);
        let time_s = head & RESTART_TIME_MAX_S;
        let covers_notifications = head & COVERS_NOTIFICATIONS != 0;
        let flags = |family: Family| {
            let mut listed = families.as_chunks::<4>().0.iter();
            listed.find(|it| it[..3] == [0, afi(family), safi(family)]).map(|it| it[3])
        };
        let exceptions = Exceptions {
            unlisted: Families::with(|it| flags(it).is_none()),
            lost: Families::with(|it| flags(it).is_some_and(|it| it & KEEPS_FORWARDING == 0)),
        };
        Some(Self { time_s, forwards: !families.is_empty(), covers_notifications, exceptions })
    }

    fn to_value(self, families: &[Family]) -> Vec<u8> {
        let Exceptions { unlisted, lost } = self.exceptions;
        let flags = if self.covers_notifications { COVERS_NOTIFICATIONS } else { 0 }
            | if lost.is_empty() { 0 } else { HAS_RESTARTED };
        let head = (flags | self.time_s.min(RESTART_TIME_MAX_S)).to_be_bytes();
        let listed = families.iter().filter(|it| self.forwards && !unlisted.contains(**it));
        let state = |family| if lost.contains(family) { 0 } else { KEEPS_FORWARDING };
        let listed = listed.flat_map(|it| [0, afi(*it), safi(*it), state(*it)]);
        head.into_iter().chain(listed).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) asn: u32,
    pub(crate) hold_time_s: u16,
    pub(crate) router_id: Ipv4Addr,
    pub(crate) families: Vec<Family>,
    pub(crate) has_long_as: bool,
    pub(crate) has_refresh: bool,
    /// Whether the sender takes IPv4 routes with IPv6 next hops (RFC 8950).
    pub(crate) has_extended_next_hop: bool,
    pub(crate) restart: Option<Restart>,
}

fn address_type(family: Family) -> AddressType {
    match family {
        Family::Ipv4 => AddressType::Ipv4Unicast,
        Family::Ipv6 => AddressType::Ipv6Unicast,
        Family::Vpnv4 => AddressType::Ipv4MplsLabeledVpn,
        Family::Vpnv6 => AddressType::Ipv6MplsLabeledVpn,
        Family::Ipv4Labelled => AddressType::Ipv4NlriMplsLabels,
    }
}

impl Open {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Notification> {
        let malformed = || Notification::MALFORMED_OPEN;
        let (head, mut rest) = body.split_first_chunk::<9>().ok_or_else(malformed)?;
        let [version, as_high, as_low, hold_high, hold_low, router_id @ ..] = *head;
        if version != VERSION {
            return Err(Notification::BAD_VERSION.with(&[0, VERSION]));
        }
        let mut open = Self {
            asn: u16::from_be_bytes([as_high, as_low]).into(),
            hold_time_s: u16::from_be_bytes([hold_high, hold_low]),
            router_id: router_id.into(),
            families: Vec::new(),
            has_long_as: false,
            has_refresh: false,
            has_extended_next_hop: false,
            restart: None,
        };
        let is_long = matches!(rest, [1..=255, LONG_PARAMETERS, ..]);
        rest = &rest[if is_long { 2 } else { 0 }..];
        let parameters = take_field(&mut rest, is_long).filter(|_| rest.is_empty());
        let mut parameters = parameters.ok_or_else(malformed)?;
        let mut names_families = false;
        while let Some(kind) = parameters.split_off_first() {
            let mut list = take_field(&mut parameters, is_long).ok_or_else(malformed)?;
            if *kind != CAPABILITIES {
                return Err(Notification::BAD_PARAMETER);
            }
            while let Some(&code) = list.split_off_first() {
                let value = take_field(&mut list, false).ok_or_else(malformed)?;
                names_families |= code == MULTIPROTOCOL;
                open.read_capability(code, value)?;
            }
        }
        if !names_families {
            open.families.push(Family::Ipv4);
        }
        match open {
            Self { hold_time_s: 1 | 2, .. } => Err(Notification::BAD_HOLD_TIME),
            Self { router_id: Ipv4Addr::UNSPECIFIED, .. } => Err(Notification::BAD_IDENTIFIER),
            open => Ok(open),
        }
    }

    /// Notes a capability. The codec sees only those that matter, so it cannot refuse others.
    fn read_capability(&mut self, code: u8, value: &[u8]) -> Result<(), Notification> {
        if code == EXTENDED_NEXT_HOP {
            // The codec would refuse the whole list for one family that it does not know.
            let wanted = [0, afi(Family::Ipv4), 0, UNICAST, 0, afi(Family::Ipv6)];
            self.has_extended_next_hop |= value.as_chunks().0.contains(&wanted);
        }
        if code == GRACEFUL_RESTART {
            self.restart = Restart::parse(value);
        }
        if ![MULTIPROTOCOL, ROUTE_REFRESH, LONG_AS].contains(&code) {
            return Ok(());
        }
        let whole = [&[code, value.len() as u8], value].concat();
        match decode(|| BgpCapability::parse(&mut SliceReader::new(&whole))) {
            Some(BgpCapability::MultiProtocolExtensions(found)) => {
                let is_found = |family: &Family| address_type(*family) == found.address_type();
                self.families.extend(Family::ALL.into_iter().find(is_found));
            }
            Some(BgpCapability::RouteRefresh) => self.has_refresh = true,
            Some(BgpCapability::FourOctetAs(found)) => {
                (self.asn, self.has_long_as) = (found.asn4(), true);
            }
            None if code == LONG_AS => return Err(Notification::MALFORMED_OPEN),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn to_message(&self) -> Vec<u8> {
        let families = self.families.iter().map(|family| address_type(*family));
        let mut list: Vec<_> = families
            .map(MultiProtocolExtensionsCapability::new)
            .map(BgpCapability::MultiProtocolExtensions)
            .collect();
        list.extend(self.has_refresh.then_some(BgpCapability::RouteRefresh));
        if self.has_long_as {
            list.push(BgpCapability::FourOctetAs(FourOctetAsCapability::new(self.asn)));
        }
        if self.has_extended_next_hop {
            let kind = ExtendedNextHopEncoding::new(AddressType::Ipv4Unicast, AddressFamily::IPv6);
            let kinds = ExtendedNextHopEncodingCapability::new([kind]);
            list.push(BgpCapability::ExtendedNextHopEncoding(kinds));
        }
        if let Some(restart) = self.restart {
            let value = restart.to_value(&self.families);
            list.push(BgpCapability::Unrecognized(UnrecognizedCapability::new(
                GRACEFUL_RESTART,
                value,
            )));
        }
        let parameters = [BgpOpenMessageParameter::new_capabilities(list)];
        let short_as = u16::try_from(self.asn).unwrap_or(AS_TRANS);
        let open = BgpOpenMessage::new(short_as, self.hold_time_s, self.router_id, parameters);
        let mut bytes = Vec::new();
        BgpMessage::Open(open).write(&mut bytes).expect("an OPEN is short");
        bytes
    }

    /// Returns the notification for a peer that has none of this sender's families.
    pub(crate) fn missing_families(&self) -> Notification {
        let capability = |family: &Family| [MULTIPROTOCOL, 4, 0, afi(*family), 0, safi(*family)];
        let data: Vec<u8> = self.families.iter().flat_map(capability).collect();
        Notification::BAD_CAPABILITY.with(&data)
    }
}
