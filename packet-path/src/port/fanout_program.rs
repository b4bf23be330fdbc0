//! A classic BPF program that selects the packet socket, and so the pipe, for each frame.
//!
//! The kernel's own hash includes the ports of whole packets, but not those of fragments. So it
//! would send the fragments of a flow to another pipe than its whole packets, which would overtake
//! them. This program hashes only the addresses. For TCP it adds the ports, because TCP avoids
//! fragments. Many network cards do the same.

use libc::{
    BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_LDX,
    BPF_MISC, BPF_MSH, BPF_MUL, BPF_RET, BPF_RSH, BPF_TAX, BPF_TXA, BPF_W, BPF_X, BPF_XOR,
    SKF_AD_OFF, SKF_AD_PROTOCOL, SKF_NET_OFF, sock_filter,
};

use crate::packet::headers::{ethernet, ipv4, ipv6, mpls, tcp};

/// The flag "more fragments" and the offset, in their word of an IPv4 header.
const FRAGMENT_BITS: u32 = 0x3fff;
const FRAGMENT_WORD_AT: usize = 6;
/// An odd number that spreads each bit over the higher ones.
const MIX: u32 = 0x9e37_79b1;

pub(super) const fn step(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

/// Loads from an offset in the IP header.
const fn load(code: u32, at: usize) -> sock_filter {
    step(code, SKF_NET_OFF as u32 + at as u32)
}

/// Runs `then` only if the accumulator has this value.
pub(super) fn if_equal(value: u32, then: &[sock_filter]) -> Vec<sock_filter> {
    let test = sock_filter { jf: then.len() as u8, ..step(BPF_JMP | BPF_JEQ, value) };
    [&[test], then].concat()
}

/// Mixes the accumulator into the hash, which is in the index register.
const ADD: [sock_filter; 3] =
    [step(BPF_ALU | BPF_XOR | BPF_X, 0), step(BPF_ALU | BPF_MUL, MIX), step(BPF_MISC | BPF_TAX, 0)];

/// Returns the upper half of the hash. The kernel divides it by the number of sockets.
const END: [sock_filter; 3] =
    [step(BPF_MISC | BPF_TXA, 0), step(BPF_ALU | BPF_RSH, 16), step(BPF_RET | BPF_A, 0)];

/// Mixes words of the IP packet into the hash.
fn add_words(from: usize, count: usize) -> Vec<sock_filter> {
    let add = |word| [&[load(BPF_LD | BPF_W | BPF_ABS, from + 4 * word)][..], &ADD].concat();
    (0..count).flat_map(add).collect()
}

fn of_ipv4() -> Vec<sock_filter> {
    let addresses = add_words(ipv4::field::SOURCE.start, 2);
    let ports = [
        load(BPF_LDX | BPF_B | BPF_MSH, 0),
        load(BPF_LD | BPF_W | BPF_IND, 0),
        step(BPF_MISC | BPF_TAX, 0),
    ];
    let unless_fragment = [
        load(BPF_LD | BPF_H | BPF_ABS, FRAGMENT_WORD_AT),
        sock_filter { jt: ports.len() as u8, ..step(BPF_JMP | BPF_JSET, FRAGMENT_BITS) },
    ];
    let protocol = [load(BPF_LD | BPF_B | BPF_ABS, ipv4::field::PROTOCOL)];
    let of_tcp = if_equal(tcp::PROTOCOL.into(), &[&unless_fragment[..], &ports].concat());
    [&protocol[..], &of_tcp, &addresses, &END].concat()
}

fn of_ipv6() -> Vec<sock_filter> {
    let protocol = [load(BPF_LD | BPF_B | BPF_ABS, ipv6::field::NEXT_HEADER)];
    let of_tcp = if_equal(tcp::PROTOCOL.into(), &add_words(ipv6::HEADER_BYTES, 1));
    [&protocol[..], &of_tcp, &add_words(ipv6::field::SOURCE.start, 8), &END].concat()
}

/// Hashes the addresses behind a stack with this many labels, if it has them.
fn of_labelled(depth: usize) -> Vec<sock_filter> {
    let ip = depth * mpls::ENTRY_BYTES;
    let of = |version, at: usize, words| {
        if_equal(version, &[&add_words(ip + at, words)[..], &END].concat())
    };
    let version = vec![load(BPF_LD | BPF_B | BPF_ABS, ip), step(BPF_ALU | BPF_RSH, 4)];
    let ipv4 = of(4, ipv4::field::SOURCE.start, 2);
    let then = [version, ipv4, of(6, ipv6::field::SOURCE.start, 8), END.to_vec()].concat();
    let is_bottom = sock_filter { jf: then.len() as u8, ..step(BPF_JMP | BPF_JSET, mpls::BOTTOM) };
    [&[load(BPF_LD | BPF_W | BPF_ABS, ip - mpls::ENTRY_BYTES), is_bottom], &then[..]].concat()
}

/// Returns the program. Frames without an IP packet go to the first socket.
pub(super) fn program() -> Vec<sock_filter> {
    let ether_type = step(BPF_LD | BPF_H | BPF_ABS, (SKF_AD_OFF + SKF_AD_PROTOCOL) as u32);
    let ipv4 = if_equal(ethernet::TYPE_IPV4.into(), &of_ipv4());
    let ipv6 = if_equal(ethernet::TYPE_IPV6.into(), &of_ipv6());
    let labelled = if_equal(mpls::ETHER_TYPE.into(), &[of_labelled(1), of_labelled(2)].concat());
    // The kernel begins with 0 in the index register.
    [&[ether_type][..], &ipv4, &ipv6, &labelled, &END].concat()
}
