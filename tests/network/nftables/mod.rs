//! nftables judges the firewall: the same rules must give each packet the same verdict, and each
//! rule the same count. The frame around the rules has the differences that docs/rules.md lists.

mod imported;
mod policy;

use crate::rig::{NODES, Rig, can_use};
use nearstate_nf_node::extension::{Fate, TestCluster};
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use policy::{Dice, Policy, RULES, address};

const CONVERSATIONS: u16 = 600;
/// Sends IP packets to the loopback interface, and prints for each whether the filter has let it.
const SEND: &str = r"
import json, socket
ways = {version: (socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW), (to, 0))
    for version, family, to in [(4, socket.AF_INET, '127.0.0.1'), (6, socket.AF_INET6, '::1')]}
for mark, packet in json.load(open('packets')):
    way, to = ways[packet[0] >> 4]
    way.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
    try:
        way.sendto(bytes(packet), to)
        print('passes')
    except PermissionError:
        print('stops')
";

/// Returns a request, its answer, a third packet and an ICMP error, each with its side. The ends
/// send them whatever has become of the earlier ones.
fn conversation(number: u16, dice: &mut Dice) -> impl Iterator<Item = (Side, Vec<u8>)> + use<> {
    let is_v6 = dice.below(2) == 0;
    let host = dice.below(64);
    let [a, b] = [host, (host + 1 + dice.below(63)) % 64].map(|it| address(is_v6, it));
    let client = Endpoint::new(a.parse().unwrap(), 2000 + number);
    let server = Endpoint::new(b.parse().unwrap(), 1 + dice.below(40) as u16);
    let frames = frames_between(client, server, dice);
    let side = [Side::Inside, Side::Outside][dice.below(2)];
    [side, side.opposite()].into_iter().cycle().zip(frames)
}

fn frames_between(client: Endpoint, server: Endpoint, dice: &mut Dice) -> Vec<Vec<u8>> {
    let packets = match dice.below(3) {
        0 => [
            PacketBuilder::tcp(client, server).flags(SYN).seq(100).ack(0),
            PacketBuilder::tcp(server, client).flags(SYN | ACK).seq(500).ack(101),
            PacketBuilder::tcp(client, server).flags(ACK).seq(101).ack(501),
        ],
        1 => [[client, server], [server, client], [client, server]]
            .map(|[from, to]| PacketBuilder::udp(from, to)),
        _ => {
            let server = Endpoint { port: client.port, ..server };
            let request = || PacketBuilder::echo_request(client, server);
            [request(), PacketBuilder::echo_reply(server, client), request()]
        }
    };
    let frames = packets.map(|packet| packet.build());
    let is_v6 = frames[0][12..14] == [0x86, 0xdd];
    let kinds = if is_v6 { [(1, 4), (3, 0)] } else { [(3, 3), (11, 0)] };
    let error = PacketBuilder::icmp_error(server, kinds[dice.below(2)], &frames[0]).build();
    frames.into_iter().chain([error]).collect()
}

/// Returns for each packet whether nftables lets it pass.
fn judge(rig: &Rig, policy: &Policy, packets: &[(Side, Vec<u8>)]) -> Vec<bool> {
    let marked = packets.iter().map(|(side, frame)| {
        let parsed = parse(frame).unwrap();
        (1 + u8::from(*side == Side::Outside), &frame[parsed.ip.into()..parsed.end.into()])
    });
    let marked = serde_json::to_string(&marked.collect::<Vec<_>>()).unwrap();
    for (name, text) in [("send.py", SEND), ("rules", &policy.for_nftables()), ("packets", &marked)]
    {
        std::fs::write(rig.directory.path().join(name), text).unwrap();
    }
    rig.run(NODES, "nft -f rules");
    rig.run(NODES, "python3 send.py").lines().map(|line| line == "passes").collect()
}

fn compare(seed: u64) {
    let rig = Rig::new(0);
    let mut dice = Dice(seed);
    let policy = Policy::generate(&mut dice);
    let packets: Vec<_> = (0..CONVERSATIONS).flat_map(|it| conversation(it, &mut dice)).collect();
    let verdicts = judge(&rig, &policy, &packets);
    assert_eq!(verdicts.len(), packets.len());
    let mut cluster = TestCluster::new(&policy.for_nearstate()).unwrap();
    for ((side, frame), passes) in packets.iter().zip(verdicts) {
        let fate = cluster.send(dice.below(TestCluster::NODES), *side, frame);
        let is_same = matches!(fate, Fate::Left(..)) == passes;
        assert!(is_same, "seed {seed}: {fate:?} for {side:?} {:?}", parse(frame));
    }
    let listed = rig.run(NODES, "nft list counters");
    let count = |text: &str| text.split(' ').next().unwrap().parse().unwrap();
    let theirs: Vec<u64> = listed.split("packets ").skip(1).map(count).collect();
    let own = |name: String| cluster.count("allowed", &name) + cluster.count("denied", &name);
    let own: Vec<u64> = (0..RULES).map(|number| own(format!("r{number}"))).collect();
    assert_eq!(own, theirs, "seed {seed}");
    assert!(own.iter().filter(|count| **count > 0).count() > RULES / 4, "seed {seed}: {own:?}");
}

#[test]
fn the_firewall_decides_and_counts_as_nftables_does() {
    if can_use(&["nft", "python3"]) {
        (0..3).for_each(compare);
    }
}

#[test]
#[ignore = "long: .ci/long programs"]
fn the_firewall_decides_and_counts_as_nftables_does_with_many_seeds() {
    if can_use(&["nft", "python3"]) {
        (3..100).for_each(compare);
    }
}
