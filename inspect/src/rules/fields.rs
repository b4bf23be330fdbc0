//! The keywords that test the headers of a packet.

use super::draft::Draft;
use super::problem::{Parsed, Problem, quoted};
use super::rule::{Field, FieldTest, Interval, traits};
use super::values::{interval, negation, number};

const FRAGMENT_OFFSET: u32 = 0x1FFF;
const FRAGMENT_FLAGS: u32 = 0xE000;

/// Applies the keyword. Returns false if it is of another kind.
pub(super) fn apply(draft: &mut Draft<'_>, keyword: &str, value: &str) -> Parsed<bool> {
    let value = value.trim_matches('"');
    let whole = |field, interval| FieldTest { field, mask: u32::MAX, interval };
    let compared = |field| interval(value).map(|interval| whole(field, interval));
    let (test, transports) = match keyword {
        "dsize" => (compared(Field::PayloadBytes)?, traits::TRANSPORTS),
        "ttl" => (compared(Field::Ttl)?, traits::TRANSPORTS),
        "id" => (compared(Field::IpId)?, traits::TRANSPORTS),
        "tos" => (whole(Field::Tos, tos(value)?), traits::TRANSPORTS),
        "ip_proto" => (whole(Field::Protocol, protocol(value)?), traits::TRANSPORTS),
        "sameip" => (whole(Field::SameAddress, Interval::only(1)), traits::TRANSPORTS),
        "fragbits" => (bits(Field::Fragment, value, FRAGMENT_FLAGS)?, traits::TRANSPORTS),
        "fragoffset" => (fragment_offset(value)?, traits::TRANSPORTS),
        "flags" | "tcp.flags" => (tcp_flags(value)?, traits::TCP),
        "seq" | "tcp.seq" => (compared(Field::TcpSeq)?, traits::TCP),
        "ack" | "tcp.ack" => (compared(Field::TcpAck)?, traits::TCP),
        "window" | "tcp.window" => (compared(Field::TcpWindow)?, traits::TCP),
        "itype" => (compared(Field::IcmpType)?, traits::ICMP),
        "icode" => (compared(Field::IcmpCode)?, traits::ICMP),
        "icmp_id" => (compared(Field::IcmpId)?, traits::ICMP),
        "icmp_seq" => (compared(Field::IcmpSeq)?, traits::ICMP),
        _ => return Ok(false),
    };
    draft.allow(traits::TRANSPORTS, transports);
    draft.fields.push(test);
    Ok(true)
}

fn tos(value: &str) -> Parsed<Interval> {
    let (is_negated, digits) = negation(value);
    let tos: u8 = match digits.strip_prefix(['x', 'X']) {
        Some(digits) => number(&format!("0x{digits}"))?,
        None => number(digits)?,
    };
    Ok(Interval { is_negated, ..Interval::only(tos.into()) })
}

fn protocol(value: &str) -> Parsed<Interval> {
    let (is_negated, name) = negation(value);
    let number = match &*name.to_ascii_lowercase() {
        "icmp" => 1,
        "igmp" => 2,
        "tcp" => 6,
        "udp" => 17,
        "ipv6" => 41,
        "gre" => 47,
        "esp" => 50,
        "ah" => 51,
        "ipv6-icmp" => 58,
        "ospf" => 89,
        "pim" => 103,
        "sctp" => 132,
        _ if name.starts_with(char::is_alphabetic) => {
            return Err(Problem::unsupported(format!("the protocol {}", quoted(name))));
        }
        _ => return interval(value),
    };
    Ok(Interval { is_negated, ..Interval::only(number) })
}

/// Rules count the offset in bytes, and the header in units of 8.
fn fragment_offset(value: &str) -> Parsed<FieldTest> {
    let bytes = interval(value)?;
    let interval = Interval { low: bytes.low.div_ceil(8), high: bytes.high / 8, ..bytes };
    Ok(FieldTest { field: Field::Fragment, mask: FRAGMENT_OFFSET, interval })
}

fn tcp_flags(value: &str) -> Parsed<FieldTest> {
    let (tested, ignored) = value.split_once(',').unwrap_or((value, ""));
    bits(Field::TcpFlags, tested, 0xFF & !letters(Field::TcpFlags, ignored)?)
}

/// Reads flags that must be exact, or all set (`+`), or partly set (`*`), or not all set (`!`).
fn bits(field: Field, value: &str, known: u32) -> Parsed<FieldTest> {
    const MODIFIERS: [char; 3] = ['+', '*', '!'];
    let names = value.trim().trim_matches(MODIFIERS);
    if names.is_empty() {
        return Err(Problem::expected("flags", value));
    }
    let bits = letters(field, names)?;
    let (mask, number, is_negated) = match value.chars().find(|char| MODIFIERS.contains(char)) {
        None => (known, bits, false),
        Some('+') => (bits, bits, false),
        Some('*') => (bits, 0, true),
        Some(_) => (bits, bits, true),
    };
    Ok(FieldTest { field, mask, interval: Interval { is_negated, ..Interval::only(number) } })
}

fn letters(field: Field, names: &str) -> Parsed<u32> {
    names.trim().chars().try_fold(0, |bits, letter| {
        let bit = match (field, letter.to_ascii_uppercase()) {
            (Field::Fragment, 'M') => 0x2000,
            (Field::Fragment, 'D') => 0x4000,
            (Field::Fragment, 'R') => 0x8000,
            (Field::TcpFlags, '0') => 0,
            (Field::TcpFlags, 'F') => 1,
            (Field::TcpFlags, 'S') => 2,
            (Field::TcpFlags, 'R') => 4,
            (Field::TcpFlags, 'P') => 8,
            (Field::TcpFlags, 'A') => 0x10,
            (Field::TcpFlags, 'U') => 0x20,
            (Field::TcpFlags, 'E' | '2') => 0x40,
            (Field::TcpFlags, 'C' | '1') => 0x80,
            _ => return Err(Problem::expected("the letters of flags", names)),
        };
        Ok(bits | bit)
    })
}
