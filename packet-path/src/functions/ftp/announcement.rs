//! Parses the lines that name the endpoint of a data connection (RFC 959 and RFC 2428).

use core::net::{IpAddr, Ipv6Addr};
use core::ops::Range;
use core::str::FromStr;
use nearstate_store::Address;

/// The longest such line, with its end.
pub(super) const LINE_BYTES_MAX: usize = 255;
/// Bytes of a reply's code.
pub(super) const CODE_BYTES: usize = 3;

/// An end of a control connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

/// How a line writes an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    /// `10,0,0,1,4,1`, in `PORT` and reply 227.
    Bytes,
    /// `10.0.0.1|1025` with this delimiter, in `EPRT`.
    Delimited(u8),
    /// `1025`, in reply 229.
    Port,
}

/// The endpoint at which the sender of a line waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Announcement {
    /// `None` stands for the address of the control connection.
    pub(super) address: Option<Address>,
    pub(super) port: u16,
    pub(super) notation: Notation,
    /// The place of the endpoint in the line.
    pub(super) span: Range<usize>,
}

/// A line begins like an announcement, but is invalid, incomplete or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// Parses a line with its end. Returns `None` for other commands and replies.
pub(super) fn parse(sender: Role, line: &[u8]) -> Option<Result<Announcement, Malformed>> {
    let begins =
        |word: &[u8]| line.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
    let parser = match sender {
        Role::Client if begins(b"PORT ") => port,
        Role::Client if begins(b"EPRT ") => extended_port,
        Role::Server if begins(b"227 ") => passive,
        Role::Server if begins(b"229 ") => extended_passive,
        _ => return None,
    };
    if line.len() > LINE_BYTES_MAX || !line.ends_with(b"\n") {
        return Some(Err(Malformed));
    }
    let mut cursor = Cursor { line: line.trim_ascii_end(), at: 0 };
    cursor.take_while(|byte| byte != b' ');
    cursor.take_while(|byte| byte == b' ');
    let found = parser(&mut cursor);
    // Only replies have further text.
    Some(found.filter(|_| sender == Role::Server || cursor.byte().is_none()).ok_or(Malformed))
}

fn port(cursor: &mut Cursor<'_>) -> Option<Announcement> {
    let start = cursor.at;
    let mut bytes = [cursor.number::<u8>()?; 6];
    for byte in &mut bytes[1..] {
        cursor.skip(b",")?;
        *byte = cursor.number()?;
    }
    let [address @ .., high, low] = bytes;
    let announcement = Announcement {
        address: Some(Address::v4(address)),
        port: u16::from_be_bytes([high, low]),
        notation: Notation::Bytes,
        span: start..cursor.at,
    };
    cursor.skip(b",").is_none().then_some(announcement)
}

/// Parentheses are optional, so the endpoint begins at the first digit (RFC 1123 section 4.1.2.6).
fn passive(cursor: &mut Cursor<'_>) -> Option<Announcement> {
    cursor.take_while(|byte| !byte.is_ascii_digit());
    port(cursor)
}

fn extended_port(cursor: &mut Cursor<'_>) -> Option<Announcement> {
    let delimiter = cursor.delimiter()?;
    let family = cursor.byte()?;
    cursor.skip(&[delimiter])?;
    let start = cursor.at;
    let text = cursor.take_while(|byte| byte != delimiter);
    let address = match family {
        b'1' => IpAddr::V4(read(text)?),
        b'2' => IpAddr::V6(read(text).filter(|it: &Ipv6Addr| it.to_ipv4_mapped().is_none())?),
        _ => return None,
    };
    cursor.skip(&[delimiter])?;
    let port = cursor.number()?;
    let span = start..cursor.at;
    cursor.skip(&[delimiter])?;
    let notation = Notation::Delimited(delimiter);
    Some(Announcement { address: Some(address.into()), port, notation, span })
}

fn extended_passive(cursor: &mut Cursor<'_>) -> Option<Announcement> {
    cursor.take_while(|byte| byte != b'(');
    cursor.skip(b"(")?;
    let delimiter = cursor.delimiter()?;
    cursor.skip(&[delimiter; 2])?;
    let start = cursor.at;
    let port = cursor.number()?;
    let span = start..cursor.at;
    cursor.skip(&[delimiter, b')'])?;
    Some(Announcement { address: None, port, notation: Notation::Port, span })
}

fn read<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

struct Cursor<'a> {
    line: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.line.get(self.at).copied().inspect(|_| self.at += 1)
    }

    fn skip(&mut self, text: &[u8]) -> Option<()> {
        self.line[self.at..].starts_with(text).then(|| self.at += text.len())
    }

    fn take_while(&mut self, fits: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.line[start..].iter().take_while(|byte| fits(**byte)).count();
        &self.line[start..self.at]
    }

    fn number<T: FromStr>(&mut self) -> Option<T> {
        read(self.take_while(|byte| byte.is_ascii_digit()))
    }

    fn delimiter(&mut self) -> Option<u8> {
        self.byte().filter(|byte| byte.is_ascii_graphic() && !byte.is_ascii_digit())
    }
}

#[cfg(test)]
mod tests {
    use super::Role::{Client, Server};
    use super::*;

    #[test]
    fn all_notations_give_their_endpoint_and_its_place() {
        for (role, [before, endpoint, after], address) in [
            (Client, ["PORT ", "10,0,0,1,4,1", "\r\n"], "10.0.0.1"),
            (Client, ["port  ", "010,000,000,001,004,001", " \n"], "10.0.0.1"),
            (Client, ["EPRT |1|", "10.0.0.1|1025", "|\r\n"], "10.0.0.1"),
            (Client, ["Eprt !2!", "2001:DB8::1!1025", "!\r\n"], "2001:db8::1"),
            (Server, ["227 Passive (", "10,0,0,1,4,1", ").\r\n"], "10.0.0.1"),
            (Server, ["227 =", "10,0,0,1,4,1", "\r\n"], "10.0.0.1"),
            (Server, ["229 Prêt (|||", "1025", "|)\r\n"], ""),
        ] {
            let line = [before, endpoint, after].concat();
            let found = parse(role, line.as_bytes()).unwrap().unwrap();
            assert_eq!(found.address.map(|it| it.to_string()).unwrap_or_default(), address);
            assert_eq!((found.port, &line[found.span]), (1025, endpoint));
            let other = if role == Client { Server } else { Client };
            assert_eq!(parse(other, line.as_bytes()), None);
        }
    }

    #[test]
    fn invalid_lines_name_no_endpoint() {
        let long = format!("227 {}(10,0,0,1,4,1)", " ".repeat(LINE_BYTES_MAX));
        for (role, line) in [
            (Client, "PORT "),
            (Client, "PORT 10,0,0,1,4"),
            (Client, "PORT 10,0,0,1,4,1,"),
            (Client, "PORT 10,0,0,1,4,1 x"),
            (Client, "PORT 10,0,0,257,4,1"),
            (Client, "PORT 10,0,,1,4,1"),
            (Client, "PORT 10,0,0,1,+4,1"),
            (Client, "EPRT |1|10.0.0.1|66561|"),
            (Client, "EPRT |1|10.0.0.1|1025"),
            (Client, "EPRT |2|10.0.0.1|1025|"),
            (Client, "EPRT |2|::ffff:10.0.0.1|1025|"),
            (Client, "EPRT |3|10.0.0.1|1025|"),
            (Server, "227 (10,0,0,1,4,1,1)"),
            (Server, "229 (|1|10.0.0.1|1025|)"),
            (Server, "229 (77710257)"),
            (Server, "229 |||1025|"),
            (Server, &long),
        ] {
            assert_eq!(
                parse(role, format!("{line}\r\n").as_bytes()),
                Some(Err(Malformed)),
                "{line}"
            );
        }
    }
}
