//! Tests of the lifetimes of TCP mappings, segment by segment.

use super::*;

const OTHER: &str = "198.51.100.9:443";

/// A description, and segments with the lifetime of the mapping after each.
type Row = (&'static str, &'static [(Side, u8, &'static str, u32)]);

const LIVES: &[Row] = &[
    (
        "opened, closed by the inside, reopened",
        &[
            (IN, 0x12, WEB, 240),
            (OUT, ACK, WEB, 7440),
            (OUT, FIN, WEB, 7440),
            (IN, ACK, WEB, 7440),
            (IN, FIN, WEB, 240),
            (OUT, ACK, WEB, 240),
            (OUT, SYN, WEB, 240),
            (OUT, ACK, WEB, 7440),
        ],
    ),
    (
        "closed by the remote end, then the same port to another",
        &[
            (OUT, ACK, WEB, 7440),
            (IN, FIN, WEB, 7440),
            (OUT, FIN, WEB, 240),
            (OUT, SYN, OTHER, 240),
            (IN, FIN, WEB, 240),
            (OUT, ACK, OTHER, 7440),
            (OUT, FIN, OTHER, 7440),
            (IN, FIN, OTHER, 240),
        ],
    ),
    (
        "resets of either end; a segment from inside undoes a reset from outside",
        &[
            (OUT, RST, WEB, 240),
            (OUT, ACK, WEB, 7440),
            (IN, RST, WEB, 240),
            (IN, ACK, WEB, 240),
            (OUT, ACK, WEB, 7440),
            (OUT, RST, WEB, 240),
        ],
    ),
    (
        "segments of another remote end change nothing",
        &[
            (IN, FIN, OTHER, 240),
            (OUT, ACK, WEB, 7440),
            (IN, FIN, OTHER, 7440),
            (IN, RST, OTHER, 7440),
            (IN, SYN, OTHER, 7440),
            (OUT, RST, OTHER, 7440),
        ],
    ),
    (
        "one port to many: half-open connections of a scan, then one that lives",
        &[
            (OUT, SYN, OTHER, 240),
            (IN, RST, OTHER, 240),
            (OUT, ACK, OTHER, 7440),
            (OUT, RST, OTHER, 7440),
            (IN, RST, WEB, 7440),
        ],
    ),
];

/// Checks R5382-5, R7857-1, R7857-2, R7857-3 and N10: the lifetime of a mapping after each segment.
#[test]
fn the_phase_of_its_connection_determines_the_lifetime_of_a_tcp_mapping() {
    for (what, steps) in LIVES {
        let chain = chain();
        let mut store = TestStore::new(&chain);
        let external = store.send(&chain, OUT, &tcp(SYN, H, WEB)).0.unwrap().source;
        let key = state_key::nat_out(TenantId(0), 6, end(H));
        assert_eq!(store.lifetimes[&key], 240);
        for (number, (side, flags, remote, ttl_s)) in steps.iter().enumerate() {
            let packet = match side {
                Side::Inside => tcp(*flags, H, remote),
                Side::Outside => tcp(*flags, remote, &external.to_string()),
            };
            let (sent, changes) = store.send(&chain, *side, &packet);
            assert!(sent.is_ok(), "R7857-3: everything is translated; {what}, step {number}");
            assert!(!takes(&changes));
            assert_eq!(store.lifetimes[&key], *ttl_s, "{what}, step {number}");
            let back = &store.entries[&state_key::nat_in(TenantId(0), 6, external)];
            let there = Mapping::decode(&store.entries[&key].value);
            let back = Mapping::decode(&back.value);
            assert_eq!(
                (there.life, there.remote),
                (back.life, back.remote),
                "both entries have the same phase"
            );
        }
    }
}

/// R4787-5a, R4787-5.
#[test]
fn a_mapping_for_dns_queries_only_has_a_short_lifetime() {
    let chain = chain();
    let mut store = TestStore::new(&chain);
    let key = state_key::nat_out(TenantId(0), 17, end(H));
    let rows = [("192.0.2.1:53", 30), ("192.0.2.9:53", 30), (OTHER, 300), ("192.0.2.1:53", 300)];
    for (to, ttl_s) in rows {
        store.send(&chain, OUT, &udp(H, to)).0.unwrap();
        assert_eq!(store.lifetimes[&key], ttl_s, "{to}");
    }
}
