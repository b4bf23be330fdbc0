//! BIRD is the router on both sides of the nodes. They attract their traffic, and learn routes.

use crate::cluster::until_whole;
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, can_use, form_or_join};
use nearstate_test_rig::wait::Wait;
use rustix::process::{Pid, Signal, kill_process};
use std::process::Stdio;
use std::time::Duration;

const WAIT: Wait = Wait::up_to(Duration::from_secs(90)).every_ms(50);
/// The router of the manual. It takes any node of its network, and spreads packets over all.
const BIRD: &str = r#"
    router id ADDRESS;
    protocol device {}
    protocol kernel { merge paths on; ipv4 { export where source = RTS_BGP; }; }
    protocol bfd { interface "lan" { interval 500 ms; multiplier 6; }; }
    protocol static { ipv4; route BEHIND blackhole; }
    protocol bgp nodes {
      local as 65000; neighbor range NETWORK as 65001; dynamic name "node"; bfd on;
      ipv4 { import all; export where source = RTS_STATIC; };
    }
"#;
const ROUTER: &str = r#"
    [router]
    bfd = { interval-ms = 500, multiplier = 6 }
    inside = { addresses = ["10.0.0.1/24"], node-addresses = ["10.0.0.1NODE"] }
    outside = { addresses = ["192.0.2.2/24"], node-addresses = ["192.0.2.1NODE"] }
    [router.bgp]
    as = 65001
    peer = [
      { address = "10.0.0.7", as = 65000, bfd = true, announce = ["default"] },
      { address = "192.0.2.9", as = 65000, bfd = true, announce = ["pools"], accept = ["all"] },
    ]
"#;
/// An address behind the outside router, to which the nodes have only a learned route.
const FAR: &str = "203.0.113.9";
const POOL: &str = "198.19.0.0/28";

fn start_bird(rig: &Rig, host: &str, [address, network, behind]: [&str; 3]) -> Running {
    let text =
        BIRD.replace("ADDRESS", address).replace("NETWORK", network).replace("BEHIND", behind);
    std::fs::write(rig.directory.path().join(format!("{host}.conf")), text).unwrap();
    let mut bird = rig.command(host, &format!("bird -f -c {host}.conf -s {host}.ctl"));
    Running { child: bird.spawn().unwrap().into(), line: "bird".to_owned() }
}

/// Writes the configuration of a node with another `[router]`, and returns its command.
fn configure(rig: &Rig, node: usize, router: &str) -> String {
    let command = rig.configure(node, "auto", &form_or_join(node, 3));
    rig.edit(node, |mut text| {
        let old = text.find("[router.inside]").unwrap()..text.find("[chain]").unwrap();
        text.replace_range(old, &router.replace("NODE", &node.to_string()));
        format!("metrics = '127.0.0.1:900{node}'\n{text}")
    });
    command
}

/// Waits until both routers send their packets to exactly these nodes.
fn until_next_hops(rig: &Rig, nodes: &[usize]) {
    for (host, to, network) in [(CLIENT, "default", "10.0.0"), (SERVER, POOL, "192.0.2")] {
        WAIT.until(&format!("{host} has the next hops {nodes:?}"), || {
            let route = rig.run(host, &format!("ip route show {to} proto bird"));
            let has = |node: &usize| route.contains(&format!("via {network}.1{node} "));
            (1..=3).filter(has).eq(nodes.iter().copied())
        });
    }
}

fn the_last_announcing_node_may_not_stop(rig: &Rig) {
    let reload_others = |router: &str| {
        for node in [2, 3] {
            configure(rig, node, router);
        }
        rig.ask("reload --all");
    };
    let to_stop = |node| format!("{PROGRAM} ready --to-stop --metrics 127.0.0.1:900{node}");
    reload_others(&ROUTER.replace(r#"["pools"]"#, "[]"));
    WAIT.until("n1 must stay", || {
        rig.attempt(NODES, &to_stop(1)).1.contains("routes on `outside`")
    });
    WAIT.until("n2 may stop", || rig.attempt(NODES, &to_stop(2)).0);
    reload_others(ROUTER);
    WAIT.until("n1 may stop", || rig.attempt(NODES, &to_stop(1)).0);
    until_next_hops(rig, &[1, 2, 3]);
}

#[test]
fn routers_follow_nodes_that_start_reload_end_and_die() {
    if !can_use(&["bird", "birdc", "ping"]) {
        return;
    }
    let mut rig = Rig::new(3);
    rig.pipes = 2;
    rig.switch(3);
    rig.run(CLIENT, "ip route del default");
    rig.run(SERVER, "ip route del 198.19.0.0/16");
    rig.run(SERVER, &format!("ip addr add {FAR}/32 dev lo"));
    let _inner = start_bird(&rig, CLIENT, ["10.0.0.7", "10.0.0.0/24", "10.9.0.0/16"]);
    let _outer = start_bird(&rig, SERVER, ["192.0.2.9", "192.0.2.0/24", "203.0.113.0/24"]);
    let mut nodes = [1, 2, 3].map(|node| rig.start(NODES, &configure(&rig, node, ROUTER)));
    until_next_hops(&rig, &[1, 2, 3]);
    until_whole(&rig);
    let ping = format!("ping -n -c 1 -W 5 {FAR}");
    WAIT.until("a ping passes", || rig.attempt(CLIENT, &ping).0);

    let tagged = ROUTER.replace(r#"["pools"]"#, r#"["pools"], communities = ["65000:7"]"#);
    configure(&rig, 1, &tagged);
    let said = rig.ask("reload");
    assert!(said.contains("router.bgp.peer"), "{said}");
    let birdc = |words: &str| rig.run(SERVER, &format!("birdc -s {SERVER}.ctl {words}"));
    WAIT.until("the community arrives", || birdc("show route all").contains("(65000,7)"));

    let mut steady = rig.command(CLIENT, &format!("ping -n -q -i 0.02 -c 250 -W 20 {FAR}"));
    let steady = steady.stdout(Stdio::piped()).spawn().unwrap();
    kill_process(Pid::from_child(&nodes[2].child), Signal::TERM).unwrap();
    until_next_hops(&rig, &[1, 2]);
    assert!(nodes[2].outcome());
    let said = String::from_utf8(steady.wait_with_output().unwrap().stdout).unwrap();
    assert!(said.contains("250 received"), "{said}");

    nodes[2] = rig.start(NODES, &configure(&rig, 3, ROUTER));
    until_next_hops(&rig, &[1, 2, 3]);
    // A node forwards before its replicas vote.
    until_whole(&rig);
    the_last_announcing_node_may_not_stop(&rig);
    nodes[1].child.kill().unwrap();
    until_next_hops(&rig, &[1, 3]);
    WAIT.until("a ping passes again", || rig.attempt(CLIENT, &ping).0);

    // A node withdraws for a link that another node has, but not if all lack it.
    for node in [1, 3] {
        rig.run(NODES, &format!("ip link add lab{node} up type veth peer end{node}"));
        rig.run(NODES, &format!("ip link set end{node} up"));
        let lab = format!("name = 'lab', zone = 'inside', interface = 'lab{node}'");
        let lab = format!("[router]\nattachment = [{{ {lab}, addresses = ['10.0.5.1/24'] }}]");
        configure(&rig, node, &ROUTER.replace("[router]", &lab));
        rig.run(NODES, &format!("{PROGRAM} reload --node 127.0.0.1:700{node} --cluster network"));
    }
    rig.run(NODES, "ip link set end1 down");
    until_next_hops(&rig, &[3]);
    rig.run(NODES, "ip link set end3 down");
    until_next_hops(&rig, &[1, 3]);

    // Without routes outside, the nodes must not attract packets inside.
    birdc("disable static1");
    until_next_hops(&rig, &[]);
}

#[test]
fn a_linux_host_configures_itself_from_advertisements() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    rig.run(CLIENT, "ip -6 route del default");
    rig.run(CLIENT, "ip addr del 2001:db8:1::7/64 dev n1");
    let router = r#"
        [router.inside]
        addresses = ["2001:db8:1::1/64"]
        mtu = 1400
        advertisements = { dns = ["2001:db8::53"], search = ["example.com"], interval-s = 4 }
        [router.outside]
        addresses = ["2001:db8:2::2/64"]
    "#;
    let _node = rig.start(NODES, &configure(&rig, 1, router));
    WAIT.until("a ping passes", || rig.attempt(CLIENT, "ping -n -c 1 -W 2 2001:db8:2::9").0);
    let route = rig.run(CLIENT, "ip -6 route show default");
    assert!(route.contains("proto ra") && route.contains("mtu 1400"), "{route}");
}
