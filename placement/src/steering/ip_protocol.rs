//! IP protocols: their names in rules and reports, and which of them have ports.

use core::fmt;

/// Protocols with a name in rules, commands and traces. ICMP for IPv4 and for IPv6 have one name.
const NAMES: [(u8, &str); 10] = [
    (1, "icmp"),
    (4, "ipip"),
    (6, "tcp"),
    (17, "udp"),
    (41, "6in4"),
    (47, "gre"),
    (50, "esp"),
    (51, "ah"),
    (58, "icmp"),
    (132, "sctp"),
];

/// Whether flows of a protocol are distinguished by ports, or by the identifier of an ICMP echo. An
/// IPv6 fragment (44) does not say what it carries, so it may have ports too.
#[must_use]
#[inline]
pub const fn has_ports(protocol: u8) -> bool {
    matches!(protocol, 1 | 6 | 17 | 44 | 58)
}

/// The number of a protocol by its name.
#[must_use]
pub fn number(name: &str) -> Option<u8> {
    NAMES.iter().find(|(_, known)| *known == name).map(|(number, _)| *number)
}

/// Formats a protocol for reports: its name, or `proto` and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Named(pub u8);

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.iter().find(|(number, _)| *number == self.0) {
            Some((_, name)) => f.pad(name),
            None => f.pad(&format!("proto {}", self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_lead_to_each_other() {
        for (protocol, name) in NAMES {
            assert_eq!(Named(protocol).to_string(), name);
            // `icmp` stands for the number of ICMP over IPv4.
            let expected = if protocol == 58 { 1 } else { protocol };
            assert_eq!(number(name), Some(expected));
        }
        assert_eq!((number("ospf"), Named(89).to_string()), (None, "proto 89".to_owned()));
    }
}
