//! The messages of BGP-4.
//!
//! The codec reads and writes single capabilities and attributes. This module finds their
//! boundaries, since RFC 7606 treats each one apart. It also handles prefixes and multiprotocol
//! attributes, which it reads without a copy.

mod attributes;
mod export;
mod import;
mod notification;
mod open;
mod prefixes;
#[cfg(test)]
pub(crate) mod tests;
mod update;

use crate::neighbour::Family;

pub(crate) use attributes::Attributes;
pub(crate) use export::{Export, PREFIXES_PER_UPDATE, withdrawal, withdrawals};
pub(crate) use notification::Notification;
pub(crate) use open::{Exceptions, Open, Restart};
pub(crate) use prefixes::{Prefixes, Route};
pub(crate) use update::{Dialect, NextHop, Reach, Update};

pub(crate) const HEADER_BYTES: usize = 19;
const MESSAGE_BYTES_MAX: usize = 4096;
const MARKER: [u8; 16] = [0xff; 16];
/// Stands for an AS that needs four bytes, where only two fit (RFC 6793).
const AS_TRANS: u16 = 23456;
const UNICAST: u8 = 1;
/// The local preference of a route, unless the settings or the peer give one.
pub(crate) const DEFAULT_PREFERENCE: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Open = 1,
    Update,
    Notification,
    Keepalive,
    RouteRefresh,
}

/// A message without its header.
pub(crate) struct Message<'a> {
    pub(crate) kind: Kind,
    pub(crate) body: &'a [u8],
}

/// Returns the first message of a stream, if it is complete.
pub(crate) fn first_message(stream: &[u8]) -> Result<Option<Message<'_>>, Notification> {
    let Some(&[ref marker @ .., high, low, code]) = stream.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    if *marker != MARKER {
        return Err(Notification::NOT_SYNCHRONIZED);
    }
    let (kind, lengths) = match code {
        1 => (Kind::Open, 29..=MESSAGE_BYTES_MAX),
        2 => (Kind::Update, 23..=MESSAGE_BYTES_MAX),
        3 => (Kind::Notification, 21..=MESSAGE_BYTES_MAX),
        4 => (Kind::Keepalive, HEADER_BYTES..=HEADER_BYTES),
        5 => (Kind::RouteRefresh, 23..=MESSAGE_BYTES_MAX),
        _ => return Err(Notification::BAD_TYPE.with(&[code])),
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if !lengths.contains(&length) {
        return Err(Notification::BAD_LENGTH.with(&[high, low]));
    }
    Ok(stream.get(HEADER_BYTES..length).map(|body| Message { kind, body }))
}

/// Returns a whole message.
pub(crate) fn message(kind: Kind, body: &[u8]) -> Vec<u8> {
    let length = HEADER_BYTES + body.len();
    assert!(length <= MESSAGE_BYTES_MAX, "a BGP message is too long");
    [&MARKER[..], &(length as u16).to_be_bytes(), &[kind as u8], body].concat()
}

/// Returns the message that asks for all routes of a family again (RFC 2918).
pub(crate) fn route_refresh(family: Family) -> Vec<u8> {
    message(Kind::RouteRefresh, &[0, afi(family), 0, safi(family)])
}

/// Returns the family that a ROUTE-REFRESH asks for. Other uses of that message are ignored.
pub(crate) fn refreshed_family(body: &[u8]) -> Option<Family> {
    match *body {
        [high, low, 0, safi, ..] => family_of([high, low, safi]),
        _ => None,
    }
}

fn afi(family: Family) -> u8 {
    1 + u8::from(family.is_ipv6())
}

fn safi(family: Family) -> u8 {
    match family {
        Family::Ipv4 | Family::Ipv6 => UNICAST,
        Family::Ipv4Labelled => 4,
        Family::Vpnv4 | Family::Vpnv6 => 128,
    }
}

fn family_of(afi_and_safi: [u8; 3]) -> Option<Family> {
    Family::ALL.into_iter().find(|family| afi_and_safi == [0, afi(*family), safi(*family)])
}

/// Splits off a field that follows its length of one or two bytes. Returns the field.
fn take_field<'a>(bytes: &mut &'a [u8], has_long_length: bool) -> Option<&'a [u8]> {
    let length = bytes.split_off(..1 + usize::from(has_long_length))?;
    bytes.split_off(..length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

/// Runs the codec on bytes of a peer. A panic counts as a refusal.
fn decode<T, E>(parse: impl FnOnce() -> Result<T, E>) -> Option<T> {
    crate::guarded(parse)?.ok()
}
