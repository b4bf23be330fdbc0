//! The part of a rule before its options: action, protocol, addresses, ports and arrow.

use super::draft::Draft;
use super::problem::{Parsed, Placed, Problem, quoted};
use super::rule::{End, Field, Interval, Scope, application_bit, traits};
use super::sets::{Kind, Sets};
use crate::alert::Action;
use crate::buffer::Application;

/// Reads the header into the draft, and returns the text behind it.
pub(super) fn parse<'a>(
    rule: &'a str,
    draft: &mut Draft<'_>,
    sets: &mut Sets<'_>,
) -> Result<&'a str, Placed> {
    let mut words = Words { rule, rest: rule };
    draft.info.action = words.read(action)?;
    draft.is_silent = draft.info.action == Action::Pass;
    words.read(|word| protocol(word, draft))?;
    draft.gate.source = words.end(sets, draft)?;
    draft.gate.is_symmetric = words.read(|word| match word {
        "->" => Ok(false),
        "<>" => Ok(true),
        "=>" => Err(Problem::unsupported("the arrow `=>`")),
        _ => Err(Problem::expected("`->` or `<>`", word)),
    })?;
    draft.gate.destination = words.end(sets, draft)?;
    Ok(words.rest.trim())
}

struct Words<'a> {
    rule: &'a str,
    rest: &'a str,
}

impl Words<'_> {
    /// Reads the next word. Spaces in brackets do not end it.
    fn read<T>(&mut self, parse: impl FnOnce(&str) -> Parsed<T>) -> Result<T, Placed> {
        let text = self.rest.trim_start();
        let mut depth = 0;
        let end = text.bytes().position(|byte| {
            depth += i32::from(byte == b'[') - i32::from(byte == b']');
            byte == b'(' || (depth <= 0 && byte.is_ascii_whitespace())
        });
        let word;
        (word, self.rest) = text.split_at(end.unwrap_or(text.len()));
        parse(word).map_err(|problem| problem.at(word, self.rule))
    }

    fn end(&mut self, sets: &mut Sets<'_>, draft: &mut Draft<'_>) -> Result<End, Placed> {
        let list = self.read(|word| sets.parse(word, Kind::Addresses))?;
        draft.negates_addresses |= list.has_negation;
        let releases = draft.info.action == Action::Pass
            || self.rule.split([';', '(']).any(|option| option.trim() == "bypass");
        let addresses = if releases { list.exact } else { list.wide };
        Ok(End { addresses, ports: self.read(|word| sets.parse(word, Kind::Ports))?.wide })
    }
}

pub(super) fn action(word: &str) -> Parsed<Action> {
    match &*word.to_ascii_lowercase() {
        "alert" => Ok(Action::Alert),
        "drop" => Ok(Action::Drop),
        "reject" | "rejectsrc" | "rejectdst" | "rejectboth" => Ok(Action::Reject),
        "pass" => Ok(Action::Pass),
        "config" => Err(Problem::unsupported("the action `config`")),
        _ => Err(Problem::expected("alert, drop, reject or pass", word)),
    }
}

fn protocol(word: &str, draft: &mut Draft<'_>) -> Parsed<()> {
    let name = word.to_ascii_lowercase();
    let mut test = |field, number| draft.test(field, Interval::only(number));
    match &*name {
        "ip" | "pkthdr" => {}
        "ip4" | "ipv4" => test(Field::IpVersion, 4),
        "ip6" | "ipv6" => test(Field::IpVersion, 6),
        "icmpv4" => test(Field::Protocol, 1),
        "icmpv6" => test(Field::Protocol, 58),
        "sctp" => test(Field::Protocol, 132),
        "icmp" => draft.allow(traits::TRANSPORTS, traits::ICMP),
        "udp" => draft.allow(traits::TRANSPORTS, traits::UDP),
        "tcp" => draft.allow(traits::TRANSPORTS, traits::TCP),
        "tcp-pkt" | "tcp-stream" => {
            draft.allow(traits::TRANSPORTS, traits::TCP);
            draft.scope = Some(if name == "tcp-pkt" { Scope::Packet } else { Scope::Stream });
        }
        "" => return Err(Problem::expected("a protocol", word)),
        _ => draft.gate.applications &= applications(&name)?,
    }
    Ok(())
}

/// Returns the bits of the applications that have this name.
pub(super) fn applications(name: &str) -> Parsed<u32> {
    let application = match name {
        "http" => return Ok(applications("http1")? | applications("http2")?),
        "http1" => Application::Http,
        "http2" => Application::Http2,
        "tls" | "ssl" => Application::Tls,
        "quic" => Application::Quic,
        "dns" => Application::Dns,
        "ssh" => Application::Ssh,
        "smtp" => Application::Smtp,
        "ftp" => Application::Ftp,
        "imap" => Application::Imap,
        "pop3" => Application::Pop3,
        "smb" => Application::Smb,
        "dcerpc" => Application::Dcerpc,
        "rdp" => Application::Rdp,
        "sip" => Application::Sip,
        "dhcp" => Application::Dhcp,
        "ntp" => Application::Ntp,
        "snmp" => Application::Snmp,
        "tftp" => Application::Tftp,
        _ => return Err(Problem::unsupported(format!("the protocol {}", quoted(name)))),
    };
    Ok(application_bit(Some(application)))
}
