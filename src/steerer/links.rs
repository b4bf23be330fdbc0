//! Reads the state of the interfaces that `--from` and `--to` name, from sysfs or from a switch.

use std::collections::BTreeMap;
use std::{fmt, io};

/// The values of `type` in sysfs for interfaces with Ethernet headers: Ethernet and loopback.
const ETHERNET_TYPES: [&str; 2] = ["1", "772"];
/// The number of the port `LOCAL` of a switch.
const LOCAL_PORT: u32 = 0xfffe;

/// Why a steerer cannot use an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// No interface has the name, or another one than before.
    Missing,
    /// The interface is down, or has no carrier.
    Down,
    NotEthernet,
    /// The kernel does not take the interface, for this reason.
    Refused(String),
}

/// The fault of each interface that has one, by its name.
pub(super) type Faults = BTreeMap<String, Fault>;

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("is missing"),
            Self::Down => f.write_str("is down or has no carrier"),
            Self::NotEthernet => f.write_str(
                "has no Ethernet headers; name an Ethernet interface, such as that of a router \
                 between the tunnel and the nodes",
            ),
            Self::Refused(why) => write!(f, "cannot be used: {why}"),
        }
    }
}

/// An interface of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) index: u32,
    /// `None` if its packets have no Ethernet headers.
    pub(super) address: Option<[u8; 6]>,
    pub(super) is_up: bool,
}

impl Interface {
    /// Reads the interface that has this name now.
    pub(super) fn read(name: &str) -> io::Result<Self> {
        let read = |what| {
            let text = std::fs::read_to_string(format!("/sys/class/net/{name}/{what}"))?;
            io::Result::Ok(text.trim().to_owned())
        };
        let index = read("ifindex")?.parse().map_err(io::Error::other)?;
        let address = ethernet_address(&read("address")?);
        let address = ETHERNET_TYPES.contains(&read("type")?.as_str()).then_some(address);
        // An interface that is down has no `carrier`. That value falls at once, and `operstate`
        // rises when the kernel is ready to send.
        let is_up = read("carrier").is_ok_and(|carrier| carrier == "1")
            && matches!(read("operstate")?.as_str(), "up" | "unknown");
        Ok(Self { index, address, is_up })
    }
}

fn ethernet_address(text: &str) -> [u8; 6] {
    let mut bytes = text.split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap_or_default());
    std::array::from_fn(|_| bytes.next().unwrap_or_default())
}

/// A port of a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) number: u32,
    pub(super) is_up: bool,
}

impl Port {
    /// Finds a port by its name or number in the output of `ovs-ofctl dump-ports-desc`.
    pub(super) fn find(ports: &str, wanted: &str) -> Option<Self> {
        let number_of = |text: &str| {
            if text.eq_ignore_ascii_case("LOCAL") { Some(LOCAL_PORT) } else { text.parse().ok() }
        };
        let mut lines = ports.lines();
        let number = lines.find_map(|line| {
            let (number, name) = line.trim().split_once("): addr:")?.0.split_once('(')?;
            let number = number_of(number)?;
            number_of(wanted).map_or(name == wanted, |it| it == number).then_some(number)
        })?;
        let mut details = lines.take_while(|line| !line.contains("): addr:"));
        let is_down = details.any(|line| line.contains("PORT_DOWN") || line.contains("LINK_DOWN"));
        Some(Self { number, is_up: !is_down })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_a_switch_are_found_by_name_and_by_number() {
        let ports = "OFPST_PORT_DESC reply (OF1.4) (xid=0x2):\n \
            1(p1): addr:02:00:00:00:00:01\n     config:     0\n     state:      LIVE\n \
            7(p2): addr:02:00:00:00:00:02\n     config:     0\n     state:      LINK_DOWN\n \
            LOCAL(br0): addr:02:00:00:00:00:03\n     config:     PORT_DOWN\n     state:      0\n";
        let found = |name| Port::find(ports, name).map(|port| (port.number, port.is_up));
        assert_eq!(["p1", "1"].map(found), [Some((1, true)); 2]);
        assert_eq!(["p2", "7"].map(found), [Some((7, false)); 2]);
        assert_eq!(["br0", "LOCAL"].map(found), [Some((LOCAL_PORT, false)); 2]);
        assert_eq!(["p", "2"].map(found), [None; 2]);
    }
}
