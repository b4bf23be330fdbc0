//! Port mapping requests (RFC 6887) from hosts to any of several nodes.

use super::dice::Dice;
use super::nodes::Nodes;
use crate::functions::nat::nat44::Mapping;
use crate::nf::state_key;
use crate::packet::headers::pcp::{self, ErrorCode, Map, Request};
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::{self, PacketBuilder};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Address, Endpoint, TenantId};

const NODES: usize = 3;
const HOST: Endpoint = Endpoint::v4([10, 0, 0, 7], 50_000);
const ROUTER: Endpoint = Endpoint::v4([10, 0, 0, 1], pcp::PORT);
const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
const CALLER: Endpoint = Endpoint::v4([192, 0, 2, 2], 4000);
const STRANGER: Endpoint = Endpoint::v4([192, 0, 2, 3], 4000);
const ANY: Endpoint = Endpoint::v4([0; 4], 0);
/// The strictest filtering that still allows requested mappings.
const STRICT: &str = "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n\
                      filtering = \"address-and-port-dependent\"\nport_blocks_per_subscriber = 1";

fn map(protocol: u8, inside_port: u16) -> Map {
    let lifetime_s = 7200;
    let nonce = *b"twelve bytes";
    Map { lifetime_s, nonce, protocol, inside_port, external: ANY, prefers_failure: false }
}

/// Result code, lifetime, time and external endpoint of a reply.
type Answer = (u8, u32, u32, Endpoint);
const DONE: u8 = 0;

struct Cluster {
    nodes: Nodes,
    dice: Dice,
    tags: u64,
}

impl Cluster {
    fn new(chain: &str, late_percent: u64) -> Self {
        let mut nodes = Nodes::new(NODES, chain, late_percent, 64);
        nodes.ends.wall_s = 1_800_000_000;
        Self { nodes, dice: Dice::new(9), tags: 0 }
    }

    fn begin(&mut self, host: Endpoint, request: &Request) -> u64 {
        self.tags += 1;
        let router = match host.ipv4() {
            Some(_) => ROUTER,
            None => Endpoint::new("2001:db8:1::1".parse().unwrap(), pcp::PORT),
        };
        let message = pcp::build_request(&host.address, request);
        let frame = PacketBuilder::udp(host, router).payload(&message).build();
        let node = self.dice.roll(NODES as u64) as usize;
        self.nodes.ask(node, self.tags, &frame);
        self.tags
    }

    fn answer(&mut self, tag: u64) -> Answer {
        let (side, frame) = &self.nodes.ends.left[&tag];
        let parsed = packet::parse(frame).unwrap();
        assert_eq!((*side, parsed.tuple.source.port), (Side::Inside, pcp::PORT));
        let message = &frame[usize::from(parsed.transport_at) + 8..];
        let word = |at: usize| u32::from_be_bytes(*message[at..].first_chunk().unwrap());
        let external = message.get(42..60).map_or(ANY, |end| Endpoint {
            address: Address::from_octets(*end[2..].first_chunk().unwrap()),
            port: u16::from_be_bytes([end[0], end[1]]),
        });
        (message[3], word(4), word(8), external)
    }

    fn ask(&mut self, host: Endpoint, map: Map) -> Answer {
        let tag = self.begin(host, &Request::Map(map));
        self.nodes.run_dry();
        self.answer(tag)
    }

    /// Ends the mapping of a host. Returns the result code and lifetime of the reply.
    fn end(&mut self, map_request: Map) -> (u8, u32) {
        let reply = self.ask(HOST, Map { lifetime_s: 0, ..map_request });
        (reply.0, reply.1)
    }

    /// Returns the external endpoint that a host's port is mapped to.
    fn external_of(&self, map_request: Map) -> Option<Endpoint> {
        let inside = Endpoint { port: map_request.inside_port, ..HOST };
        let key = state_key::nat_out(TenantId(0), map_request.protocol, inside);
        self.nodes.entry(&key).map(|entry| Mapping::decode(&entry.value).to)
    }

    /// Advances all clocks.
    fn pass(&mut self, s: u64) {
        self.nodes.ends.wall_s += s;
        for _ in 0..2 {
            self.nodes.wait_ns(s * 500_000_000);
        }
    }

    /// Sends a packet through a random node. Returns its destination or the drop reason.
    fn send(&mut self, side: Side, packet: &[u8]) -> Result<Endpoint, DropReason> {
        self.tags += 1;
        let node = self.dice.roll(NODES as u64) as usize;
        self.nodes.push(node, self.tags, side, packet);
        self.nodes.run_dry();
        match self.nodes.ends.dropped.get(&self.tags) {
            Some(reason) => Err(*reason),
            None => {
                Ok(packet::parse(&self.nodes.ends.left[&self.tags].1).unwrap().tuple.destination)
            }
        }
    }
}

/// R6888-9: a host requests a mapping, is reached from outside before it has sent anything, renews
/// the mapping and ends it. Any node may answer, and the store may answer late.
#[test]
fn a_host_gets_the_requested_mapping_and_can_be_reached_by_it() {
    let nat64 = STRICT.replace("nat", "nat64") + "\nprefix = \"2001:db8:64::/96\"";
    let host_6 = Endpoint::new("2001:db8:1::7".parse().unwrap(), 50_000);
    for (chain, host) in [(STRICT, HOST), (&*nat64, host_6)] {
        for late_percent in [0, 50, 100] {
            let mut cluster = Cluster::new(chain, late_percent);
            for protocol in [17, 6] {
                let map_request = map(protocol, 5000);
                let (result, lifetime, _, external) = cluster.ask(host, map_request);
                assert_eq!((result, lifetime), (DONE, 7200));
                assert_eq!(external.ipv4().unwrap().octets()[..2], [198, 19]);
                let again = cluster.ask(host, map_request);
                assert_eq!((again.0, again.1, again.3), (DONE, 7200, external));

                let calls = match protocol {
                    6 => PacketBuilder::tcp(WEB, external).flags(SYN).build(),
                    _ => PacketBuilder::udp(WEB, external).build(),
                };
                let inside = Endpoint { port: 5000, ..host };
                assert_eq!(cluster.send(Side::Outside, &calls), Ok(inside));

                let ends = Map { lifetime_s: 0, ..map_request };
                for _ in 0..2 {
                    let ended = cluster.ask(host, ends);
                    assert_eq!((ended.0, ended.1, ended.3), (DONE, 0, ANY));
                }
                assert_eq!(cluster.send(Side::Outside, &calls), Err(DropReason::NoMapping));
            }
        }
    }
}

/// P1, P4: output commit holds for replies as for packets.
#[test]
fn a_reply_leaves_after_the_commit_and_the_mapping_survives_failures() {
    let mut cluster = Cluster::new(STRICT, 100);
    let map_request = map(17, 5000);
    let tag = cluster.begin(HOST, &Request::Map(map_request));
    let key = state_key::nat_out(TenantId(0), 17, Endpoint { port: 5000, ..HOST });
    for _ in 0..100 {
        let is_told = cluster.nodes.ends.left.contains_key(&tag);
        assert!(!is_told || cluster.nodes.entry(&key).is_some(), "reply too early");
        if is_told {
            break;
        }
        cluster.nodes.settle();
    }
    let reply = cluster.answer(tag);
    // All nodes fail. Their replacements know the mapping.
    (0..NODES).for_each(|node| cluster.nodes.kill(node));
    assert_eq!(cluster.ask(HOST, map_request), reply);
}

/// RFC 6887 section 8.5.
#[test]
fn the_time_in_replies_never_falls() {
    let mut cluster = Cluster::new(STRICT, 50);
    let began = cluster.nodes.ends.wall_s;
    let mut last = 0;
    for (after, expected) in [(0, 0), (5, 5), (3, 5), (100, 100), (0, 100), (99, 100), (101, 101)] {
        cluster.nodes.ends.wall_s = began + after;
        let tag = cluster.begin(HOST, &Request::Announce);
        cluster.nodes.run_dry();
        let (result, lifetime, reply, _) = cluster.answer(tag);
        assert_eq!((result, lifetime, reply), (DONE, 0, expected));
        assert_eq!(cluster.ask(HOST, map(17, 5000)).2, expected, "every reply has the same time");
        let error = cluster.ask(HOST, map(47, 5000));
        assert_eq!((error.0, error.2), (ErrorCode::UnsuppProtocol as u8, expected));
        assert!(reply >= last);
        last = reply;
    }
}

/// RFC 6887 sections 11.3, 13.2 and 15.1.
#[test]
fn a_refused_request_gets_a_reply_with_the_reason() {
    let rules = "\n[firewall]\nrules = [\"deny in tcp to any port 22\"]";
    let mut cluster = Cluster::new(&format!("{STRICT}{rules}"), 30);
    let map_request = map(17, 5000);
    let (_, _, _, external) = cluster.ask(HOST, map_request);
    let stranger = Map { nonce: *b"another one!", ..map_request };
    cluster.nodes.ends.wall_s += 200;
    for lifetime_s in [0, 600] {
        let reply = cluster.ask(HOST, Map { lifetime_s, ..stranger });
        assert_eq!(
            (reply.0, reply.1),
            (ErrorCode::NotAuthorized as u8, 7000),
            "the remaining lifetime"
        );
    }
    let error = |error: ErrorCode| (error as u8, error.lifetime_s());
    let other_port = Endpoint { port: external.port ^ 2, ..external };
    let wants = |inside_port, external, prefers_failure| Map {
        external,
        prefers_failure,
        ..map(17, inside_port)
    };
    for (what, map_request, expected) in [
        (
            "another external endpoint than the present one",
            wants(5000, other_port, true),
            error(ErrorCode::CannotProvideExternal),
        ),
        ("another endpoint, if possible", wants(5000, other_port, false), (DONE, 7200)),
        ("a taken endpoint", wants(5001, external, true), error(ErrorCode::CannotProvideExternal)),
        ("a free endpoint", wants(5002, other_port, true), (DONE, 7200)),
        (
            "a port of an address that the pool does not have",
            wants(5005, Endpoint::v4([192, 0, 2, 7], 40_000), true),
            error(ErrorCode::CannotProvideExternal),
        ),
        (
            "any port of one address and no other",
            wants(5005, Endpoint::v4([198, 19, 0, 1], 0), true),
            error(ErrorCode::MalformedOption),
        ),
        ("a port that a rule blocks", map(6, 22), error(ErrorCode::NotAuthorized)),
        ("a very short lifetime", Map { lifetime_s: 1, ..map(17, 5003) }, (DONE, 120)),
        ("an unlimited lifetime", Map { lifetime_s: u32::MAX, ..map(17, 5004) }, (DONE, 86_400)),
    ] {
        let reply = cluster.ask(HOST, map_request);
        assert_eq!((reply.0, reply.1), expected, "{what}");
        if what == "a free endpoint" {
            assert_eq!(reply.3, other_port);
        }
    }
    // Each block has 64 ports for UDP. Four are in use.
    for port in 6000..6060 {
        assert_eq!(cluster.ask(HOST, map(17, port)).0, DONE);
    }
    let reply = cluster.ask(HOST, map(17, 7000));
    assert_eq!((reply.0, reply.1), error(ErrorCode::UserExQuota));
    let packet = PacketBuilder::udp(Endpoint { port: 7000, ..HOST }, WEB).build();
    assert_eq!(cluster.send(Side::Inside, &packet), Err(DropReason::QuotaReached));
}

/// RFC 6887 sections 11.1, 11.3, 13.2 and 15.1.
#[test]
fn a_host_gets_its_static_mapping_and_no_whole_address() {
    let fixed = "\n[[nat.static]]\nexternal = \"203.0.113.9:80\"\ninside = \"10.0.0.7:8080\"\n\
                 protocol = \"tcp\"";
    let mut cluster = Cluster::new(&format!("{STRICT}{fixed}"), 30);
    let error = |error: ErrorCode| (error as u8, error.lifetime_s());
    let operators = Endpoint::v4([203, 0, 113, 9], 80);
    let other_port = Endpoint { port: 81, ..operators };
    for (what, map_request, expected) in [
        ("a static mapping", map(6, 8080), (DONE, u32::MAX)),
        (
            "the endpoint of the static mapping and no other",
            Map { external: operators, prefers_failure: true, ..map(6, 8080) },
            (DONE, u32::MAX),
        ),
        (
            "another endpoint than that of the static mapping",
            Map { external: other_port, prefers_failure: true, ..map(6, 8080) },
            error(ErrorCode::CannotProvideExternal),
        ),
        (
            "the end of a static mapping",
            Map { lifetime_s: 0, ..map(6, 8080) },
            error(ErrorCode::NotAuthorized),
        ),
        ("all ports", map(6, 0), error(ErrorCode::UnsuppProtocol)),
        ("all protocols", map(0, 0), error(ErrorCode::UnsuppProtocol)),
        ("the end of all ports", Map { lifetime_s: 0, ..map(6, 0) }, (DONE, 0)),
        ("the end of all protocols", Map { lifetime_s: 0, ..map(0, 0) }, (DONE, 0)),
    ] {
        let reply = cluster.ask(HOST, map_request);
        assert_eq!((reply.0, reply.1), expected, "{what}");
        if reply.1 == u32::MAX {
            assert_eq!(reply.3, operators, "{what}");
        }
    }
}

/// RFC 6887 section 15.1: neither a FIN nor a reset shortens the lifetime of a granted mapping. A
/// mapping that a packet created can be requested, and keeps its endpoint.
#[test]
fn connections_do_not_change_a_granted_mapping() {
    let mut cluster =
        Cluster::new("functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]", 30);
    let host = Endpoint { port: 5000, ..HOST };
    let segment = |flags| PacketBuilder::tcp(host, WEB).flags(flags).build();
    cluster.send(Side::Inside, &segment(SYN)).unwrap();
    let key = state_key::nat_out(TenantId(0), 6, host);
    // Packets created the mapping, so the host cannot end it.
    assert_eq!(cluster.end(map(6, 5000)).0, ErrorCode::NotAuthorized as u8);
    assert!(cluster.nodes.entry(&key).is_some());
    assert_eq!(cluster.ask(HOST, map(6, 5000)).0, DONE);
    let granted = cluster.nodes.entry(&key);
    for flags in [ACK, FIN | ACK, RST | ACK, SYN] {
        cluster.send(Side::Inside, &segment(flags)).unwrap();
        assert_eq!(cluster.nodes.entry(&key), granted, "{flags:#x}");
    }
}

/// RFC 6887 section 15: a mapping lives for the granted lifetime, counted from the last renewal.
#[test]
fn a_granted_mapping_lives_for_its_lifetime_after_the_last_renewal() {
    let mut cluster = Cluster::new(STRICT, 0);
    let map_request = Map { lifetime_s: 3600, ..map(17, 5000) };
    let (_, _, _, external) = cluster.ask(HOST, map_request);
    let pass = |cluster: &mut Cluster, s: u64| {
        cluster.pass(s);
        cluster.external_of(map_request).is_some()
    };
    assert!(pass(&mut cluster, 3500));
    assert_eq!(cluster.ask(HOST, map_request), (DONE, 3600, 3500, external));
    assert!(pass(&mut cluster, 3500), "the mapping was renewed");
    // A node with a slow clock can renew the mapping too. The time in its reply stands still, but
    // the lifetime does not.
    cluster.nodes.ends.wall_s -= 5000;
    assert_eq!(cluster.ask(HOST, map_request), (DONE, 3600, 3500, external));
    assert!(pass(&mut cluster, 3500));
    assert!(!pass(&mut cluster, 200));
}

fn packet(protocol: u8, from: Endpoint, to: Endpoint, flags: u8) -> Vec<u8> {
    match protocol {
        6 => PacketBuilder::tcp(from, to).flags(flags).build(),
        _ => PacketBuilder::udp(from, to).build(),
    }
}

/// RFC 6887 sections 11.3 and 15.1.
#[test]
fn a_host_that_ends_its_mapping_keeps_its_connections() {
    for (protocol, late_percent) in [(17, 0), (6, 0), (17, 50), (6, 50)] {
        let mut cluster = Cluster::new(STRICT, late_percent);
        let map_request = map(protocol, 5000);
        let host = Endpoint { port: 5000, ..HOST };
        let external = cluster.ask(HOST, map_request).3;
        let out = |cluster: &mut Cluster, to, flags| {
            cluster.send(Side::Inside, &packet(protocol, host, to, flags))
        };
        let inwards = |cluster: &mut Cluster, from, flags| {
            cluster.send(Side::Outside, &packet(protocol, from, external, flags))
        };
        // The host opens one connection and accepts another.
        assert_eq!(out(&mut cluster, WEB, SYN), Ok(WEB));
        assert_eq!(inwards(&mut cluster, WEB, SYN | ACK), Ok(host));
        assert_eq!(out(&mut cluster, WEB, ACK), Ok(WEB));
        assert_eq!(inwards(&mut cluster, CALLER, SYN), Ok(host));
        assert_eq!(out(&mut cluster, CALLER, SYN | ACK), Ok(CALLER));
        assert_eq!(inwards(&mut cluster, CALLER, ACK), Ok(host));

        // The host repeats the request, as if the first reply was lost.
        assert_eq!([cluster.end(map_request), cluster.end(map_request)], [(DONE, 0); 2]);
        let another = Map { nonce: *b"another one!", ..map_request };
        assert_eq!(
            cluster.end(another).0,
            ErrorCode::NotAuthorized as u8,
            "packets still use the mapping"
        );
        assert_eq!(cluster.external_of(map_request), Some(external));
        for remote in [WEB, CALLER] {
            assert_eq!(inwards(&mut cluster, remote, ACK), Ok(host), "{protocol} {remote}");
            assert_eq!(out(&mut cluster, remote, ACK), Ok(remote), "{protocol} {remote}");
        }
        assert_eq!(inwards(&mut cluster, STRANGER, SYN), Err(DropReason::Filtered));
        // The mapping can be requested again, also with another nonce.
        assert_eq!(cluster.ask(HOST, another).3, external);
        assert_eq!(inwards(&mut cluster, STRANGER, SYN), Ok(host));
    }
}

/// RFC 6887 section 15: a mapping ends after the granted lifetime, whether the host uses it or not.
#[test]
fn after_the_lifetime_of_a_mapping_only_flows_of_its_host_continue() {
    let mut cluster = Cluster::new(STRICT, 0);
    let used = Map { lifetime_s: 120, ..map(17, 5000) };
    let unused = Map { inside_port: 5001, ..used };
    let host = Endpoint { port: 5000, ..HOST };
    let [external, other] = [used, unused].map(|map_request| cluster.ask(HOST, map_request).3);
    let sends = packet(17, host, WEB, 0);
    let calls = |from, to| packet(17, from, to, 0);
    for _ in 0..2 {
        assert_eq!(cluster.send(Side::Inside, &sends), Ok(WEB));
        assert_eq!(cluster.send(Side::Outside, &calls(STRANGER, external)), Ok(host));
        cluster.pass(55);
    }
    assert_eq!(cluster.send(Side::Inside, &sends), Ok(WEB));
    cluster.pass(20);
    assert_eq!(cluster.external_of(unused), None);
    assert_eq!(
        cluster.send(Side::Outside, &calls(STRANGER, other)),
        Err(DropReason::NoMapping),
        "no flow used this mapping"
    );
    assert_eq!(cluster.send(Side::Outside, &calls(CALLER, external)), Err(DropReason::Filtered));
    assert_eq!(cluster.send(Side::Outside, &calls(WEB, external)), Ok(host));
    assert_eq!(cluster.end(used), (DONE, 0), "the lifetime has ended");
    assert_eq!(cluster.external_of(used), Some(external));
    // The other flows end after the usual timeout of a UDP mapping.
    cluster.pass(310);
    assert_eq!(cluster.external_of(used), None);
}
