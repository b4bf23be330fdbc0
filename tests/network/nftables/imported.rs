//! Linux forwards between three interfaces by generated rules, and judges their import.

use super::frames_between;
use super::policy::Dice;
use crate::rig::{NODES, PROGRAM, Rig, can_use};
use nearstate_nf_node::extension::{Fate, TestCluster};
use nearstate_nf_node::packet::parse;
use nearstate_placement::Side;
use nearstate_store::Endpoint;

const LINKS: [&str; 3] = ["wan", "lan", "dmz"];
const SITE: &str = "--outside wan=10.9.0.99/24,fd00:0::99/64 \
    --inside lan=10.9.1.99/24,fd00:1::99/64 --inside dmz=10.9.2.99/24,fd00:2::99/64";
const CHAINS: usize = 4;
/// Writes each packet to a TUN device, and prints whether it leaves by another one.
/// The devices have no queueing discipline. While the kernel sends its own multicast, one would
/// hold back a packet beyond the write, and the script would count it for the next packet.
const FORWARD: &str = r"
import fcntl, json, os, select, struct, subprocess
for key in ['ipv4/ip_forward=1', 'ipv6/conf/all/forwarding=1',
            'netfilter/nf_conntrack_tcp_loose=0']:
    with open('/proc/sys/net/' + key[:-2], 'w') as file:
        file.write(key[-1])
links = []
for at, name in enumerate(['wan', 'lan', 'dmz']):
    links.append(os.open('/dev/net/tun', os.O_RDWR))
    fcntl.ioctl(links[at], 0x400454ca, struct.pack('16sH22x', name.encode(), 0x1001))
    subprocess.run(f'tc qdisc replace dev {name} root noqueue'.split(), check=True)
    for words in ['link set up', f'address add 10.9.{at}.99/24', f'address add fd00:{at}::99/64']:
        subprocess.run(f'ip {words} dev {name}'.split(), check=True)
for at, packet in json.load(open('packets')):
    os.write(links[at], bytes(packet))
    passes = False
    while ready := select.select(links, [], [], 0)[0]:
        left = os.read(ready[0], 2000)
        is_multicast = left[0] >> 4 == 6 and left[24] == 255
        passes |= ready[0] != links[at] and not is_multicast
    print(passes)
";
const NAT: &str = "table ip nat {
    chain in { type nat hook prerouting priority -100;
        iifname wan tcp dport 1-9 dnat to 10.9.1.20
        ip daddr 10.9.0.99 udp dport 10-19 dnat to 10.9.2.21:30
    }
    chain out { type nat hook postrouting priority 100; oifname wan masquerade; }
}\n";

fn address(is_v6: bool, link: usize, host: usize) -> String {
    if is_v6 { format!("fd00:{link}::{host:x}") } else { format!("10.9.{link}.{host}") }
}

/// Returns an inside endpoint of each forward.
fn forwarded() -> [Endpoint; 2] {
    [Endpoint::v4([10, 9, 1, 20], 5), Endpoint::v4([10, 9, 2, 21], 30)]
}

/// Returns a rule that may only jump to later chains.
fn rule(chain: usize, dice: &mut Dice) -> String {
    let is_v6 = dice.below(2) == 0;
    let mut text = String::new();
    for field in ["iifname", "oifname", "saddr", "daddr", "dport"] {
        let not = dice.pick(&["", "", "!="]);
        let free = 2 + dice.below(3);
        let [first, second] = [0, 1 + dice.below(2)].map(|link| {
            let first = address(is_v6, link, (16 + dice.below(16)) >> free << free);
            format!("{first}/{}", if is_v6 { 128 } else { 32 } - free)
        });
        let header = if is_v6 { "ip6" } else { "ip" };
        text += &match field {
            "dport" if dice.below(4) > 0 => {
                let protocol = dice.pick(&["tcp", "udp", "meta l4proto { tcp, udp } th"]);
                format!("{protocol} dport {not} {} ", dice.ports())
            }
            "dport" => format!("meta l4proto {not} {} ", dice.pick(&["icmp", "icmpv6", "udp"])),
            _ if dice.below(3) > 0 => continue,
            "saddr" | "daddr" => format!("{header} {field} {not} {{ {first}, {second} }} "),
            _ => format!("{field} {not} {} ", dice.pick(&LINKS)),
        };
    }
    match dice.pick(&["accept", "accept", "drop", "reject", "return", "jump", "jump", "goto"]) {
        "jump" | "goto" if chain + 1 == CHAINS => text + "counter\n",
        way @ ("jump" | "goto") => {
            format!("{text}{way} c{}\n", chain + 1 + dice.below(CHAINS - chain - 1))
        }
        verdict => format!("{text}{verdict}\n"),
    }
}

fn table(name: &str, policy: &str, dice: &mut Dice) -> String {
    let mut text = format!("table inet {name} {{\n");
    for chain in (0..CHAINS).rev() {
        text += &format!("chain c{chain} {{\n");
        if chain == 0 {
            text += &format!("type filter hook forward priority 0; policy {policy};\n");
            text += "ct state vmap { established : accept, related : accept, invalid : drop }\n";
            text += dice.pick(&["", "ct status dnat accept\n"]);
        }
        text.extend((0..6).map(|_| rule(chain, dice)));
        text += "}\n";
    }
    text + "}\n"
}

/// Returns frames with their interfaces. Two NATs choose different ports, so they get no answers.
fn frames(has_nat: bool, dice: &mut Dice) -> Vec<(usize, Vec<u8>)> {
    let mut all = Vec::new();
    for port in 2000..2600 {
        let is_v6 = dice.below(2) == 0;
        let from = dice.below(3);
        let links = [from, (from + 1 + dice.below(2)) % 3];
        let [client, mut server] = links.map(|it| address(is_v6, it, 16 + dice.below(16)));
        if has_nat && !is_v6 && (from == 0 || from == 1 && port % 2 == 0) {
            server = address(false, 0, 99);
        }
        let mut server = Endpoint::new(server.parse().unwrap(), 1 + dice.below(40) as u16);
        if has_nat && !is_v6 && from == 0 && port % 3 == 0 {
            server = forwarded()[links[1] - 1];
        }
        let frames = frames_between(Endpoint::new(client.parse().unwrap(), port), server, dice);
        all.extend(links.into_iter().cycle().zip(frames).take(if has_nat { 1 } else { 4 }));
    }
    all
}

/// Returns the number of packets that both pass.
fn compare(seed: u64) -> usize {
    let rig = Rig::new(0);
    let path = |name: &str| rig.directory.path().join(name);
    let dice = &mut Dice(seed);
    let has_nat = seed % 2 == 1;
    let mut rules = table("first", dice.pick(&["accept", "drop"]), dice);
    rules.extend((seed % 3 == 2).then(|| table("second", "accept", dice)));
    rules.extend(has_nat.then_some(NAT));
    let frames = frames(has_nat, dice);
    let packets = frames.iter().map(|(at, it)| (at, &it[14..parse(it).unwrap().end.into()]));
    let packets = serde_json::to_string(&Vec::from_iter(packets)).unwrap();
    for (name, text) in [("forward.py", FORWARD), ("written", &rules), ("packets", &packets)] {
        std::fs::write(path(name), text).unwrap();
    }
    rig.run(NODES, "nft -f written");
    std::fs::write(path("listed"), rig.run(NODES, "nft list ruleset")).unwrap();
    std::fs::write(path("json"), rig.run(NODES, "nft -j list ruleset")).unwrap();
    let verdicts = rig.run(NODES, "python3 forward.py");
    assert_eq!(verdicts.lines().count(), frames.len());
    for form in ["written", "listed", "json"] {
        let import = format!("{PROGRAM} import {form} {SITE} -o {form}.toml");
        let refuses_all = rig.run(NODES, &import).contains("all or none");
        let settings = std::fs::read_to_string(path(&format!("{form}.toml"))).unwrap();
        let mut cluster = TestCluster::new(&settings).unwrap();
        for ((link, frame), passes) in frames.iter().zip(verdicts.lines()) {
            let side = if *link == 0 { Side::Outside } else { Side::Inside };
            let fate = cluster.send(dice.below(TestCluster::NODES), side, frame);
            // A hairpin needs the rules to and from the outside too.
            let to = parse(frame).unwrap().tuple.destination;
            let is_hairpin = *link != 0 && to.ipv4() == Some([10, 9, 0, 99].into());
            let may_be_denied = is_hairpin || refuses_all && forwarded().contains(&to);
            let has_left = matches!(fate, Fate::Left(..));
            let is_same = has_left == (passes == "True") || may_be_denied && !has_left;
            assert!(is_same, "{rules}{settings}seed {seed}, {form}: {fate:?} {:?}", parse(frame));
        }
    }
    verdicts.matches("True").count()
}

#[test]
#[ignore = "long: .ci/long programs"]
fn imported_rules_pass_the_same_packets_as_nftables() {
    if can_use(&["nft", "tc", "python3"]) {
        assert!((0..30).map(compare).sum::<usize>() > 5_000);
    }
}
