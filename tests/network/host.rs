//! A node that has the Ethernet address of its interface, on a host that forwards IP.

use crate::rig::{CLIENT, NODES, Rig, Running, can_use};
use nearstate_test_rig::node_file;
use nearstate_test_rig::wait::eventually;

const MAC: &str = "02:00:00:00:00:01";

#[test]
fn the_host_forwards_nothing_past_the_node_and_still_serves_its_own_addresses() {
    if !can_use(&["nft", "ping", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    for words in [
        &format!("ip link set in1 address {MAC}"),
        "ip addr add 10.0.0.200/24 dev in1",
        "ip addr add 2001:db8:1::200/64 dev in1 nodad",
        "ip addr add 192.0.2.200/24 dev out1",
        "ip addr add 2001:db8:2::200/64 dev out1 nodad",
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
    ] {
        rig.run(NODES, words);
    }
    rig.run(CLIENT, "ip route add 10.0.0.200 dev n1");
    for gateway in ["10.0.0.1", "2001:db8:1::1"] {
        rig.run(CLIENT, &format!("ip neigh replace {gateway} lladdr {MAC} dev n1"));
    }
    let count = |name: &str| {
        let said = rig.run(NODES, &format!("nstat -asz {name}"));
        said.split_whitespace().rev().nth(1).unwrap().parse::<u64>().unwrap()
    };
    // Whether the host forwards a ping of each IP version.
    let forwards = || {
        [("192.0.2.9", "IpForwDatagrams"), ("2001:db8:2::9", "Ip6OutForwDatagrams")].map(
            |(to, name)| {
                let before = count(name);
                rig.attempt(CLIENT, &format!("ping -c 1 -W 0.2 {to}"));
                count(name) > before
            },
        )
    };
    eventually(|| if forwards() == [true; 2] { Ok(()) } else { Err("the host does not forward") });

    let command = rig.configure(1, "af-packet", &node_file::form(1));
    rig.edit(1, |text| text.replace("[router.inside]", &format!("[router.inside]\nmac = '{MAC}'")));
    let until_blocked = || {
        eventually(|| match rig.run(NODES, "nft list ruleset") {
            rules if rules.contains("iif \"in1\" fib daddr type unicast drop") => Ok(()),
            rules => Err(rules),
        });
    };
    let file = rig.directory.path().join("n1.toml");
    let founder = std::fs::read_to_string(&file).unwrap();
    let waiting = founder.replace(&node_file::form(1), &node_file::join("127.0.0.1:7002"));
    std::fs::write(&file, waiting).unwrap();
    let child = rig.command(NODES, &command).spawn().unwrap();
    let joining = Running { child: child.into(), line: String::new() };
    until_blocked();
    drop(joining);
    std::fs::write(&file, founder).unwrap();
    let node = rig.start(NODES, &command);
    rig.run(NODES, "nft flush ruleset");
    until_blocked();
    assert_eq!(forwards(), [false; 2]);
    assert!(!rig.run(NODES, "nft list ruleset").contains("out1"));
    drop(node);
    assert_eq!(forwards(), [false; 2], "the host does not stand in for a dead node");
    rig.run(CLIENT, "ping -c 1 -W 60 10.0.0.200");
}
