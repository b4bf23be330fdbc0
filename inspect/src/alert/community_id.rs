//! The Community ID, version 1 with the seed 0, by which other tools name the same flow.

use super::{ICMP, ICMPV6};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use core::net::{IpAddr, SocketAddr};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};

/// Returns `None` for SCTP and for ICMP other than echo. An event does not tell their flows.
pub(super) fn community_id(
    protocol: u8,
    ends: [SocketAddr; 2],
    icmp_type: Option<u8>,
) -> Option<String> {
    let ports = match (protocol, icmp_type.map(u16::from)) {
        (6 | 17, _) => Some(ends.map(|it| it.port())),
        (ICMP, Some(kind @ (0 | 8))) => Some([kind, kind ^ 8]),
        (ICMPV6, Some(kind @ (128 | 129))) => Some([kind, kind ^ 1]),
        (ICMP | ICMPV6 | 132, _) => return None,
        _ => None,
    };
    let mut ends = [0, 1].map(|at| (ends[at].ip(), ports.map(|it| it[at])));
    ends.sort_unstable();
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    hash.update(&[0, 0]);
    for (host, _) in ends {
        match host {
            IpAddr::V4(host) => hash.update(&host.octets()),
            IpAddr::V6(host) => hash.update(&host.octets()),
        }
    }
    hash.update(&[protocol, 0]);
    ends.iter().filter_map(|it| it.1).for_each(|port| hash.update(&port.to_be_bytes()));
    Some(format!("1:{}", STANDARD.encode(hash.finish())))
}
