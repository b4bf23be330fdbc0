//! Draws peers, routes and policies, and compares a node with FRR beside it: the next hops that
//! each chooses, and what each announces. All peers are BIRD, and have a session with both.

use super::fabric::Fabric;
use crate::rig::{WAIT, can_use};
use nearstate_store::splitmix::mix;
use serde_json::Value;
use std::collections::BTreeSet;

const OWN_AS: u32 = 65001;
const PEERS_MAX: usize = 4;
const LEARNED: [&str; 6] =
    ["20.0.0.0/8", "20.1.0.0/16", "20.1.1.0/24", "20.2.0.0/16", "30.0.0.0/8", "30.1.1.0/24"];
const OWN: [&str; 3] = ["40.0.0.0/8", "40.1.0.0/16", "40.1.1.0/24"];

struct Dice(u64);

impl Dice {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        self.0 = mix(self.0.wrapping_add(1));
        all[self.0 as usize % all.len()]
    }

    fn seldom(&mut self) -> bool {
        self.pick(&[true, false, false])
    }
}

/// The texts of the node and of FRR.
#[derive(Default)]
struct Texts {
    node: String,
    maps: String,
    neighbours: String,
    family: String,
}

struct Peer {
    name: String,
    address: String,
    asn: u32,
    /// The AS that it sees.
    seen_as: u32,
    /// FRR compares each equal path only with the best, so a MED needs one AS or no shared one.
    has_meds: bool,
}

impl Peer {
    fn draw_routes(&self, dice: &mut Dice) -> String {
        let mut text = String::new();
        for prefix in LEARNED {
            let path =
                dice.pick(&[&[][..], &[], &[64600], &[64700], &[OWN_AS, 64700], &[64700, 64600]]);
            let mut lines =
                String::from_iter(path.iter().map(|it| format!("bgp_path.prepend({it}); ")));
            lines += dice.pick(&["", "bgp_community.add((1, 1));", "bgp_community.add((1, 2));"]);
            lines += dice.pick(&["", "", "", "bgp_origin = ORIGIN_EGP;"]);
            lines += dice.pick(&["", "", if self.has_meds { "bgp_med = 7;" } else { "" }]);
            let own = if self.asn == OWN_AS {
                "bgp_local_pref = 120;"
            } else {
                "bgp_community.add((65535, 0));"
            };
            lines += dice.pick(&["", "", "", own]);
            text += &format!("if net = {prefix} then {{ {lines} accept; }}\n");
        }
        text
    }

    fn draw_bird(&self, dice: &mut Dice) -> String {
        let Self { address, asn, seen_as, .. } = self;
        let routes = LEARNED.map(|it| format!("route {it} blackhole;")).concat();
        let sessions = [("node", 11), ("frr", 12)].map(|(name, host)| {
            format!(
                "protocol bgp {name} {{ local {address} as {asn}; direct; connect delay time 1;
                neighbor 192.0.2.{host} as {seen_as}; connect retry time 1; error wait time 1, 1;
                ipv4 {{ import all; export filter drawn; next hop self; }}; }}\n"
            )
        });
        format!(
            "router id {address}; protocol static {{ ipv4; {routes} }}
            filter drawn {{ bgp_origin = ORIGIN_IGP; {} reject; }}\n{}",
            self.draw_routes(dice),
            sessions.concat()
        )
    }

    /// Returns conditions or actions, each in the words of the node and of FRR.
    fn draw_clauses(&self, is_import: bool, denies: bool, dice: &mut Dice) -> [String; 2] {
        let conditions = [
            ("community 1:1", "match community ONE"),
            dice.pick(&[
                ("path _64600_", "match as-path THROUGH"),
                ("path _64700$", "match as-path FROM"),
            ]),
        ];
        let prepend = format!("set as-path prepend {0} {0}", self.seen_as);
        let mut actions = vec![("community 9:9", "set community 9:9 additive")];
        actions.extend((self.has_meds || !is_import).then_some(("med 5", "set metric 5")));
        actions.push(if is_import || self.asn == OWN_AS {
            ("local-preference 150", "set local-preference 150")
        } else {
            ("prepend 2", &prepend)
        });
        actions.retain(|_| !denies && dice.seldom());
        let mut all = Vec::from_iter(conditions.into_iter().filter(|_| is_import && dice.seldom()));
        all.extend(actions.first().map(|_| ("set", "")).into_iter().chain(actions));
        let (node, frr): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        [node.join(" "), frr.join("\n")]
    }

    fn draw_list(&self, key: &str, texts: &mut Texts, dice: &mut Dice) {
        let is_import = key == "accept";
        let (map, mut rules) = (format!("{}-{key}", self.name), Vec::new());
        let (first, rest) =
            if is_import { (20, "0.0.0.0/0 le 32") } else { (40, "40.0.0.0/8 le 32") };
        for number in 1..=4 {
            let range =
                dice.pick(&["0.0.0/8 le 16", "0.0.0/8 ge 16", "1.0.0/16", "1.0.0/16 ge 17 le 24"]);
            let range = if number == 4 { rest.to_owned() } else { format!("{first}.{range}") };
            let denies = number < 4 && dice.seldom();
            let [own, of_frr] = self.draw_clauses(is_import, denies, dice);
            rules.push(format!("{} {range} {own}", if denies { "deny" } else { "" }));
            let verdict = if denies { "deny" } else { "permit" };
            texts.maps += &format!(
                "ip prefix-list {map}{number} seq 1 permit {range}
                route-map {map} {verdict} {number}
                match ip address prefix-list {map}{number}\n{of_frr}\nexit\n"
            );
        }
        let direction = if is_import { "in" } else { "out" };
        texts.node += &format!("{key} = {rules:?}\n");
        texts.family += &format!("neighbor {} route-map {map} {direction}\n", self.address);
    }

    fn draw_session(&self, texts: &mut Texts, dice: &mut Dice) {
        let Self { address, asn, seen_as, .. } = self;
        let own =
            if *asn != OWN_AS && dice.seldom() { "'external'".to_owned() } else { asn.to_string() };
        texts.node += &format!("[[router.bgp.peer]]\naddress = '{address}'\nas = {own}\n");
        texts.node +=
            &format!("announce = {OWN:?}\nneeded = false\nmultihop = {}\n", dice.seldom());
        texts.neighbours += &format!("neighbor {address} remote-as {asn}\n");
        if *seen_as != OWN_AS {
            texts.node += &format!("local-as = {seen_as}\n");
            texts.neighbours +=
                &format!("neighbor {address} local-as {seen_as} no-prepend replace-as\n");
        }
        if dice.seldom() {
            texts.node += "allowas-in = 1\n";
            texts.family += &format!("neighbor {address} allowas-in 1\n");
        }
        ["accept", "export"].into_iter().for_each(|key| self.draw_list(key, texts, dice));
    }

    /// Returns the routes of one session, without what must differ. FRR adds a MED of 0.
    fn received(&self, fabric: &Fabric, session: &str) -> Vec<String> {
        let words = format!("birdc -s {}.ctl show route all protocol {session}", self.name);
        let said = fabric.rig.attempt(&self.name, &words).1;
        let kept = said.lines().map(str::trim).filter_map(|line| match line.split_once(' ')? {
            ("BGP.next_hop:", _) | ("BGP.med:", "0") => None,
            (first, _) if first.starts_with("BGP.") => Some(line),
            (first, _) => first.contains('/').then_some(first),
        });
        kept.map(str::to_owned).collect()
    }
}

fn draw_peers(dice: &mut Dice) -> Vec<Peer> {
    let all = dice.pick(&[
        [65010; PEERS_MAX],
        [65010, 65020, 65030, 65040],
        [65010, OWN_AS, 65010, OWN_AS],
    ]);
    let count = dice.pick(&[2, 3, PEERS_MAX]);
    let peer = |(at, asn)| Peer {
        name: format!("p{at}"),
        address: format!("192.0.2.2{at}"),
        asn,
        seen_as: if asn != OWN_AS && dice.seldom() { 64999 } else { OWN_AS },
        has_meds: !all.contains(&OWN_AS),
    };
    all.into_iter().enumerate().take(count).map(peer).collect()
}

/// Returns each accepted path as its prefix, its next hop, and whether it is chosen.
fn paths(fabric: &Fabric) -> [BTreeSet<String>; 2] {
    let own: Value = serde_json::from_str(&fabric.ask("routes --json")).unwrap();
    let own = own["routes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["route"])
        .filter(|it| it["origin"] == "learned");
    let own = own.map(|it| format!("{} {} {}", it["prefix"], it["via"], it["is_used"]));
    let said = fabric
        .rig
        .command("judge", "vtysh --vty_socket judge.frr -c")
        .arg("show ip bgp json")
        .output();
    let judge: Value = serde_json::from_slice(&said.unwrap().stdout).unwrap_or_default();
    let judge = LEARNED.iter().flat_map(|it| judge["routes"][it].as_array()).flatten().map(|it| {
        let is_used = it["bestpath"] == true || it["multipath"] == true;
        format!("{} {} {is_used}", it["network"], it["nexthops"][0]["ip"])
    });
    [own.collect(), judge.collect()]
}

const NODE: &str = "port = { kind = 'af-packet', inside = 'eth1', outside = 'eth2' }
    chain.functions = ['firewall']
    [router.inside]\naddresses = ['10.0.0.1/24']
    [router.outside]\naddresses = ['192.0.2.2/24']\nnode-addresses = ['192.0.2.11']
    [router.bgp]\nas = 65001\n";
const LISTS: &str = "bgp community-list standard ONE permit 1:1
    bgp as-path access-list THROUGH permit _64600_\nbgp as-path access-list FROM permit _64700$\n";
const JUDGE: &str = "router bgp 65001\nbgp router-id 192.0.2.12\nno bgp network import-check
    bgp bestpath as-path multipath-relax\n";

/// Returns the number of paths and of announced lines that were equal.
fn compare(fabric: &mut Fabric, seed: u64) -> [usize; 2] {
    let (dice, mut texts) = (&mut Dice(mix(seed)), Texts::default());
    let peers = draw_peers(dice);
    fabric.running.retain(|name, _| name == "n1");
    peers.iter().for_each(|peer| peer.draw_session(&mut texts, dice));
    let Texts { node, maps, neighbours, family } = texts;
    let own = OWN.map(|it| format!("network {it}\n")).concat();
    fabric.frr(
        "judge",
        &[LISTS, &maps, JUDGE, &neighbours, "address-family ipv4 unicast\n", &own, &family]
            .concat(),
    );
    peers.iter().for_each(|peer| fabric.bird(&peer.name, &peer.draw_bird(dice)));
    fabric.configure(1, &[NODE, &node].concat());
    fabric.ask("reload");
    for Peer { name, .. } in &peers {
        fabric.until(name, &format!("birdc -s {name}.ctl show protocols"), "Established", 2);
    }
    WAIT.every_ms(200).until_ok(|| {
        let paths = paths(fabric);
        let received = ["node", "frr"]
            .map(|it| Vec::from_iter(peers.iter().map(|peer| peer.received(fabric, it))));
        match paths[0] == paths[1] && received[0] == received[1] {
            true => Ok([paths[0].len(), received[0].concat().len()]),
            false => Err(format!("seed {seed}:\n{node}{paths:#?}\n{received:?}")),
        }
    })
}

fn compare_all(seeds: std::ops::Range<u64>) {
    if !can_use(&["vtysh", "bird", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(1);
    fabric.plug("n1", "eth1", "inside");
    fabric.plug("n1", "eth2", "outside");
    for (host, last) in
        (0..PEERS_MAX).map(|it| (format!("p{it}"), 20 + it)).chain([("judge".to_owned(), 12)])
    {
        fabric.host(&host);
        fabric.plug(&host, "eth0", "outside");
        fabric.sh(&host, &format!("ip addr add 192.0.2.{last}/24 dev eth0"));
    }
    fabric.start(NODE);
    let counts = Vec::from_iter(seeds.map(|seed| compare(&mut fabric, seed)));
    assert!(2 * counts.iter().filter(|it| it.contains(&0)).count() < counts.len(), "{counts:?}");
}

#[test]
fn a_node_chooses_and_announces_like_frr() {
    compare_all(0..3);
}

#[test]
#[ignore = "long: .ci/long programs"]
fn a_node_chooses_and_announces_like_frr_in_many_networks() {
    compare_all(3..40);
}
