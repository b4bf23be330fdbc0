//! Linux conntrack judges the lifetimes of TCP connections in each function.
//!
//! Generated conversations pass a chain, and the connection tracking of a namespace. Then they are
//! idle for longer than the transitory lifetime. The chain must still know exactly those that Linux
//! calls established, except for the differences that docs/lifetimes.md lists.

mod conversation;
mod node;

use crate::rig::{NODES, Rig, can_use};
use conversation::{CLIENT, SERVER, Segment};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::ethernet::HEADER_BYTES;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use node::Node;
use std::collections::BTreeMap;

/// Tracks the packets that the namespace sends, and drops them before its TCP can answer.
const RULES: &str = "table ip judge {
    chain sent { type filter hook output priority 0; ct state invalid counter; }
    chain back { type filter hook prerouting priority 0; drop; }
}";
/// Sends the IP packets of a file to the loopback interface.
const SEND: &str = r"
import socket, struct
s = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
packets, at = open('packets', 'rb').read(), 0
while at < len(packets):
    at += s.sendto(packets[at:at + struct.unpack_from('!H', packets, at + 2)[0]], ('127.0.0.1', 0))
";
/// Conversations of each seed.
const COUNT: usize = 300;
const IDLE_S: u64 = 600;
const FIRST_PORT: u16 = 2000;
/// Levels of a cluster. From the second one on, pipes defer commits.
const LEVELS: [u32; 2] = [2, 3];

const FIREWALL: &str = "[firewall]\nrules = ['allow in tcp']";
const NAT: &str = "[nat]\naddresses = ['198.19.0.0/26']";
const NAT64: &str = "[nat64]\nprefix = '2001:db8:64::/96'\naddresses = ['198.19.0.0/26']";
const ONE_WAIT: &str = "check_handshake = false";
const BY_CONNECTION: &str = "mapping = 'address-and-port-dependent'";
const FILTER: &str = "filtering = 'address-and-port-dependent'";
const BALANCER: &str = "[[load_balancer.service]]\nprotocol = 'tcp'\naddress = '192.0.2.1:80'\n\
                        backends = [{ endpoint = '10.0.0.1:8080' }]";

/// A chain, and the place of its clients.
struct Setup {
    functions: &'static str,
    tables: &'static [&'static str],
    client_side: Side,
}

const SETUPS: [Setup; 12] = [
    Setup { functions: "'firewall'", tables: &[FIREWALL, ONE_WAIT], client_side: Side::Inside },
    Setup { functions: "'nat'", tables: &[NAT, BY_CONNECTION], client_side: Side::Inside },
    Setup {
        functions: "'firewall', 'nat'",
        tables: &[FIREWALL, ONE_WAIT, NAT, BY_CONNECTION],
        client_side: Side::Inside,
    },
    Setup {
        functions: "'firewall', 'load-balancer'",
        tables: &[FIREWALL, ONE_WAIT, BALANCER],
        client_side: Side::Outside,
    },
    Setup { functions: "'firewall'", tables: &[FIREWALL], client_side: Side::Inside },
    Setup { functions: "'firewall'", tables: &[FIREWALL], client_side: Side::Outside },
    Setup { functions: "'nat'", tables: &[NAT], client_side: Side::Inside },
    Setup { functions: "'nat'", tables: &[NAT, FILTER], client_side: Side::Inside },
    Setup { functions: "'firewall', 'nat'", tables: &[NAT], client_side: Side::Inside },
    Setup { functions: "'nat64'", tables: &[NAT64], client_side: Side::Inside },
    Setup { functions: "'load-balancer'", tables: &[BALANCER], client_side: Side::Outside },
    Setup {
        functions: "'firewall', 'load-balancer'",
        tables: &[FIREWALL, BALANCER],
        client_side: Side::Outside,
    },
];

/// Returns the client and the server of a conversation.
fn ends(number: u16, is_v6: bool) -> [Endpoint; 2] {
    let [high, low] = number.to_be_bytes();
    let addresses = match is_v6 {
        true => [format!("2001:db8:1:{:x}::1", number % 256), "2001:db8:64::192.0.2.1".to_owned()],
        false => [format!("10.{}.{low}.1", 1 + high % 2), "192.0.2.1".to_owned()],
    };
    let [client, server] = addresses.map(|address| address.parse().unwrap());
    [Endpoint::new(client, FIRST_PORT + number), Endpoint::new(server, 80)]
}

fn frame(segment: &Segment, [from, to]: [Endpoint; 2]) -> Vec<u8> {
    let builder = PacketBuilder::tcp(from, to).flags(segment.flags).seq(segment.seq);
    builder.ack(segment.ack).window(30_000).payload(&vec![0; segment.bytes]).build()
}

/// Returns the state in which Linux leaves each conversation, by its number.
fn judge(rig: &Rig, conversations: &[Vec<Segment>]) -> BTreeMap<u16, String> {
    let mut packets = Vec::new();
    for (number, segments) in (0..).zip(conversations) {
        let ends = ends(number, false);
        for segment in segments {
            let frame = frame(segment, [ends[segment.sender], ends[1 - segment.sender]]);
            packets.extend(&frame[HEADER_BYTES..HEADER_BYTES + 40 + segment.bytes]);
        }
    }
    std::fs::write(rig.directory.path().join("packets"), packets).unwrap();
    rig.run(NODES, "conntrack -F");
    rig.run(NODES, "python3 send.py");
    let state_of = |line: &str| {
        let ports = line.split_whitespace().filter_map(|word| word.strip_prefix("sport="));
        let port: u16 = ports.map(|port| port.parse().unwrap()).max()?;
        Some((port - FIRST_PORT, line.split_whitespace().nth(3)?.to_owned()))
    };
    rig.run(NODES, "conntrack -L -p tcp").lines().filter_map(state_of).collect()
}

impl Setup {
    fn side_of(&self, end: usize) -> Side {
        if end == CLIENT { self.client_side } else { self.client_side.opposite() }
    }

    /// Returns for each conversation whether the chain still knows it after the idle time.
    fn survivors(&self, conversations: &[Vec<Segment>], level: u32) -> Vec<bool> {
        let mut node = Node::new(
            &format!("functions = [{}]\n{}", self.functions, self.tables.join("\n")),
            level,
        );
        let mut answers = Vec::new();
        for (number, segments) in (0..).zip(conversations) {
            // Source and destination of each end's segments, as that end sees them.
            let mut seen = [ends(number, self.tables.contains(&NAT64)); 2];
            for segment in segments {
                let sent = frame(segment, seen[segment.sender]);
                let left = node.send(self.side_of(segment.sender), &sent);
                let left = left
                    .unwrap_or_else(|reason| panic!("{reason}: {}", conversation::words(segments)));
                seen[1 - segment.sender] = [left.destination, left.source];
            }
            answers.push(seen);
        }
        (0..IDLE_S * 4).for_each(|_| node.wait_ms(250));
        let is_known = |[client, server]: [[Endpoint; 2]; 2]| {
            let answer = PacketBuilder::tcp(server[0], server[1]).flags(ACK).build();
            node.send(self.side_of(SERVER), &answer).is_ok_and(|left| left.source == client[1])
        };
        answers.into_iter().map(is_known).collect()
    }

    /// Describes the shortest conversation with an unexpected lifetime, if there is one.
    fn difference(
        &self,
        conversations: &[Vec<Segment>],
        states: &BTreeMap<u16, String>,
        level: u32,
    ) -> Option<String> {
        let states = (0..).map(|number| states.get(&number).map_or("NONE", String::as_str));
        let results = conversations.iter().zip(states).zip(self.survivors(conversations, level));
        let wrong = results.filter(|((segments, state), survives)| {
            let stays_open = level == LEVELS[1] && *survives && reopens_unclosed(segments, state);
            *survives != (*state == "ESTABLISHED")
                && !stays_open
                && !self.may_differ(segments, state)
        });
        let ((segments, state), _) = wrong.min_by_key(|((segments, _), _)| segments.len())?;
        let Self { functions, client_side, tables } = self;
        let segments = conversation::words(segments);
        Some(format!(
            "{functions} {tables:?} at level {level} with clients {client_side:?}: \
             Linux has {state} after {segments}"
        ))
    }

    /// Whether a conversation may have another lifetime than in Linux, where it has this state.
    fn may_differ(&self, segments: &[Segment], state: &str) -> bool {
        let last_syn = segments.iter().rposition(|segment| segment.flags == SYN).unwrap();
        let connection = &segments[last_syn..];
        match state {
            "ESTABLISHED" => self.has_unchecked_reset(connection),
            // The other end may still send. Linux counts a repeated FIN as that of the other end.
            "FIN_WAIT" | "CLOSE_WAIT" | "LAST_ACK" | "TIME_WAIT" => {
                let has_closed =
                    |end| connection.iter().any(|it| it.sender == end && it.flags & FIN != 0);
                has_closed(CLIENT) != has_closed(SERVER)
            }
            // Both ends have opened the connection, and one has acknowledged that.
            "SYN_RECV" | "SYN_SENT2" => {
                connection[0].sender == SERVER && connection.iter().any(|it| it.flags & ACK != 0)
            }
            // The flow cache may still have a number of the earlier connection. A segment that
            // cancels a stray reset leaves an old number there too.
            "CLOSE" => {
                let has_ended = |it: &Segment| it.flags & (FIN | RST) != 0 && !it.is_stray;
                segments[..last_syn].iter().any(has_ended)
                    || connection.iter().any(|it| it.is_stray)
            }
            _ => false,
        }
    }

    /// Whether a stray reset came before its sender had a place in the flow cache, and no segment
    /// from inside has followed.
    fn has_unchecked_reset(&self, connection: &[Segment]) -> bool {
        let is_plain = |segment: &Segment| segment.flags == ACK;
        let from_inside =
            |segment: &Segment| is_plain(segment) && self.side_of(segment.sender) == Side::Inside;
        let after = connection.iter().rposition(from_inside).map_or(0, |last| last + 1);
        // A segment that changes the state makes no cache entry. After a reset, any may do that.
        let calm = connection.iter().take_while(|segment| !segment.is_stray).count();
        let is_unchecked = |reset: &Segment| {
            let sent = connection[..calm]
                .windows(3)
                .any(|last| last.iter().all(is_plain) && last[2].sender == reset.sender);
            reset.is_stray && !sent
        };
        connection.iter().skip(after).any(is_unchecked)
    }
}

/// Whether an unfinished or refused handshake follows a reset that may have had no effect.
fn reopens_unclosed(segments: &[Segment], state: &str) -> bool {
    let mut later = segments.iter().skip_while(|it| !it.is_stray && it.flags & FIN == 0);
    (state.starts_with("SYN_") || state == "NONE")
        && later.any(|it| it.flags & RST != 0 && !it.is_stray)
        && later.any(|it| it.flags == SYN)
}

fn compare(seeds: core::ops::Range<u64>) {
    if !can_use(&["conntrack", "nft", "python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(0);
    std::fs::write(rig.directory.path().join("rules"), RULES).unwrap();
    std::fs::write(rig.directory.path().join("send.py"), SEND).unwrap();
    rig.run(NODES, "nft -f rules");
    for (seed, client_side) in seeds.flat_map(|seed| [(seed, Side::Inside), (seed, Side::Outside)])
    {
        let mut random = seed;
        // The backend of a balancer opens no connection to a client.
        let generate = |_| conversation::generate(&mut random, client_side == Side::Inside);
        let conversations: Vec<_> = (0..COUNT).map(generate).collect();
        let states = judge(&rig, &conversations);
        let established = states.values().filter(|state| *state == "ESTABLISHED").count();
        assert!(established > COUNT / 4 && established < COUNT * 3 / 4, "{states:?}");
        let setups = SETUPS.iter().filter(|setup| setup.client_side == client_side);
        let of = |setup: &Setup| LEVELS.map(|it| setup.difference(&conversations, &states, it));
        let differences: Vec<String> = setups.flat_map(of).flatten().collect();
        assert!(differences.is_empty(), "seed {seed}:\n{}", differences.join("\n"));
    }
}

#[test]
fn functions_keep_the_connections_that_linux_calls_established() {
    compare(0..1);
}

#[test]
#[ignore = "long: .ci/long programs"]
fn functions_keep_the_connections_that_linux_calls_established_with_many_seeds() {
    compare(1..100);
}
