//! Keeps Linux from forwarding the frames that belong to a node.
//!
//! Linux ignores frames to other Ethernet addresses. But it routes those to the interface's own
//! address, past the firewall, if the host forwards IP. So the node adds this to nftables:
//!
//! ```text
//! table inet nearstate-NAME { chain transit {
//!     type filter hook prerouting priority -450
//!     ether daddr MAC iif NAME fib daddr type unicast drop
//! } }
//! ```
//!
//! The rule comes before the host's NAT, so packets to the host's addresses still reach its
//! containers. The table outlasts the process, because the host must not forward for a dead node.

use super::Interface;
use crate::packet::headers::ethernet::MacAddress;
use crate::port::netlink::{self, ask_on, attribute, message, nested};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink::NETFILTER, socket_with};
use std::io;

const CHAIN: &str = "transit";
/// Before the reassembly of fragments, and so before connection tracking and NAT.
const PRIORITY: i32 = -450;
/// `NFT_FIB_RESULT_ADDRTYPE` and `NFTA_FIB_F_DADDR`.
const FIB_ADDRESS_TYPE: i32 = 3;
const FIB_OF_DESTINATION: i32 = 2;

impl Interface {
    /// Whether Linux takes frames to one of these addresses as its own.
    #[doc(hidden)]
    #[must_use]
    pub fn has_address_among(&self, addresses: [MacAddress; 2]) -> bool {
        let own = netlink::interface(self.index).ok().and_then(|report| report.address);
        own.is_some_and(|own| addresses.contains(&MacAddress(own)))
    }

    /// Whether Linux routes packets from this interface. It does for IPv6 if it does for all.
    #[doc(hidden)]
    #[must_use]
    pub fn forwards(&self) -> bool {
        [format!("ipv4/conf/{}", self.name), "ipv6/conf/all".to_owned()].iter().any(|folder| {
            let setting = std::fs::read(format!("/proc/sys/net/{folder}/forwarding"));
            setting.is_ok_and(|text| !text.starts_with(b"0"))
        })
    }

    /// Adds the table for this interface, unless it has its rule. Returns whether it did.
    ///
    /// # Errors
    /// Without `CAP_NET_ADMIN`, or if the kernel lacks nftables or its expression `fib`.
    #[doc(hidden)]
    pub fn block_transit(&self) -> io::Result<bool> {
        let kind = (AddressFamily::NETLINK, SocketType::RAW);
        let socket = socket_with(kind.0, kind.1, SocketFlags::CLOEXEC, Some(NETFILTER))?;
        let table = text(1, &format!("nearstate-{}", self.name));
        let in_chain = [table.clone(), text(2, CHAIN)].concat();
        let listing = request(libc::NFT_MSG_GETRULE, libc::NLM_F_DUMP, &in_chain);
        let rules = ask_on(&socket, &listing, |rule| Some(rule.to_vec()))?;
        // An interface that was created again has another index.
        let mac = netlink::interface(self.index)?.address.unwrap_or_default();
        let parts = [attribute(1, &self.index.to_ne_bytes()), attribute(1, &mac)];
        let has = |rule: &[u8], part: &Vec<u8>| rule.windows(part.len()).any(|it| it == part);
        if rules.iter().any(|rule| parts.iter().all(|part| has(rule, part))) {
            return Ok(false);
        }
        let hook = nested(4, &[number(1, libc::NF_INET_PRE_ROUTING), number(2, PRIORITY)]);
        let chain = [table.clone(), text(3, CHAIN), hook, text(7, "filter")].concat();
        let rule = [in_chain.clone(), self.transit_rule(mac)].concat();
        let batch = [
            batch_mark(libc::NFNL_MSG_BATCH_BEGIN),
            request(libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE, &table),
            request(libc::NFT_MSG_NEWCHAIN, libc::NLM_F_CREATE, &chain),
            request(libc::NFT_MSG_DELRULE, 0, &in_chain),
            request(libc::NFT_MSG_NEWRULE, libc::NLM_F_CREATE | libc::NLM_F_ACK, &rule),
            batch_mark(libc::NFNL_MSG_BATCH_END),
        ];
        ask_on(&socket, &batch.concat(), |_| None::<()>).map(|_| true)
    }

    /// Returns the expressions of the rule. The numbers are those of `linux/netfilter/nf_tables.h`.
    fn transit_rule(&self, mac: [u8; 6]) -> Vec<u8> {
        let register = |kind| number(kind, libc::NFT_REG_1);
        let expression = |name, parts: &[Vec<u8>]| nested(1, &[text(1, name), nested(2, parts)]);
        let equals = |value: &[u8]| {
            let data = nested(3, &[attribute(1, value)]);
            expression("cmp", &[register(1), number(2, libc::NFT_CMP_EQ), data])
        };
        let drop = nested(2, &[nested(2, &[number(1, libc::NF_DROP)])]);
        let fib = [register(1), number(2, FIB_ADDRESS_TYPE), number(3, FIB_OF_DESTINATION)];
        let link_header = number(2, libc::NFT_PAYLOAD_LL_HEADER);
        let all = [
            // With `br_netfilter` the rule also sees the frames between the guests of a bridge.
            expression("payload", &[register(1), link_header, number(3, 0), number(4, 6)]),
            equals(&mac),
            expression("meta", &[register(1), number(2, libc::NFT_META_IIF)]),
            equals(&self.index.to_ne_bytes()),
            expression("fib", &fib),
            equals(&u32::from(libc::RTN_UNICAST).to_ne_bytes()),
            expression("immediate", &[number(1, libc::NFT_REG_VERDICT), drop]),
        ];
        nested(4, &all)
    }
}

fn request(kind: i32, flags: i32, attributes: &[u8]) -> Vec<u8> {
    let body = [&[libc::NFPROTO_INET as u8, 0, 0, 0], attributes].concat();
    message((libc::NFNL_SUBSYS_NFTABLES << 8 | kind) as u16, flags, &body)
}

fn batch_mark(kind: i32) -> Vec<u8> {
    message(kind as u16, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8])
}

fn number(kind: u16, value: i32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), b"\0"].concat())
}
