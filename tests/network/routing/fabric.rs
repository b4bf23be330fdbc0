//! Hosts, cables, switches and routers around nodes that each have a namespace.
//!
//! The rig's namespace of nodes has the switches, and runs the commands.

use crate::rig::{LONG_LEASES, NODES, PROGRAM, Rig, WAIT};
use nearstate_test_rig::guards::KillOnDrop;
use std::collections::BTreeMap;
use std::process::Stdio;

pub(super) struct Fabric {
    pub(super) running: BTreeMap<String, KillOnDrop>,
    pub(super) rig: Rig,
    nodes: usize,
}

impl Fabric {
    pub(super) fn new(nodes: usize) -> Self {
        let fabric = Self { running: BTreeMap::new(), rig: Rig::new(0), nodes };
        for node in 1..=nodes {
            let name = &format!("n{node}");
            fabric.host(name);
            fabric
                .sh(name, "sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.default.disable_ipv6=1");
            fabric.plug(name, "eth0", "cluster");
            fabric.sh(name, &format!("ip addr add 172.16.0.{node}/24 dev eth0"));
        }
        fabric.sh(NODES, &format!("ip addr add 172.16.0.9/24 dev cluster; {PROGRAM} key key"));
        fabric
    }

    pub(super) fn host(&self, name: &str) {
        self.rig.add_host(name);
        self.sh(name, "ip link set lo up; sysctl -qw net.ipv4.ip_forward=1");
        self.sh(name, "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0");
    }

    pub(super) fn sh(&self, host: &str, script: &str) {
        let output = self.rig.command(host, "sh -ec").arg(script).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    pub(super) fn cable(&self, one: &str, port: &str, other: &str, other_port: &str) {
        let peer = format!("peer name {other_port} netns {}", self.rig.name(other));
        self.sh(one, &format!("ip link add {port} up type veth {peer}"));
        self.sh(other, &format!("ip link set {other_port} up"));
    }

    pub(super) fn plug(&self, host: &str, port: &str, switch: &str) {
        self.cable(host, port, NODES, &format!("{host}-{port}"));
        self.rig.attempt(NODES, &format!("ip link add {switch} up type bridge"));
        self.sh(NODES, &format!("ip link set {host}-{port} master {switch}"));
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.rig.directory.path().join(name), text).unwrap();
    }

    /// Runs a script that ends in `exec`, in the place of the one with this name.
    pub(super) fn spawn(&mut self, name: &str, host: &str, script: &str) {
        self.running.remove(name);
        let child = self.rig.command(host, "sh -ec").arg(script).stdout(Stdio::null()).spawn();
        self.running.insert(name.to_owned(), KillOnDrop(child.unwrap()));
    }

    pub(super) fn frr(&mut self, host: &str, text: &str) {
        self.sh(host, &format!("chmod 755 .; rm -rf {host}.frr; mkdir -m 1777 {host}.frr"));
        self.running.remove(&format!("{host} bgpd"));
        for (program, text) in [("zebra", ""), ("bgpd", text)] {
            self.write(&format!("{host}.frr/{program}"), text);
            let script = format!(
                "mount -t tmpfs none /var/tmp; cd {host}.frr; exec /usr/lib/frr/{program} -P 0 \
                 -f $PWD/{program} -i $PWD/{program}.pid -z $PWD/zserv --vty_socket $PWD"
            );
            self.spawn(&format!("{host} {program}"), host, &script);
            self.until(host, &format!("ls {host}.frr"), &format!("{program}.vty"), 1);
        }
    }

    pub(super) fn bird(&mut self, host: &str, text: &str) {
        self.write(&format!("{host}.bird"), &format!("protocol device {{}}\n{text}"));
        self.spawn(host, host, &format!("exec bird -f -c {host}.bird -s {host}.ctl"));
    }

    pub(super) fn configure(&self, node: usize, tables: &str) {
        let at = self.rig.directory.path().display();
        let start = if node == 1 { "form.shards = 2" } else { "join.seeds = ['172.16.0.1:7001']" };
        let text = format!(
            "name = 'n{node}'\ncluster = 'fabric'\nlisten = '172.16.0.{node}:7001'\nstart.{start}\n\
             key-file = '{at}/key'\ndirectory = '{at}/n{node}'\nstate-directory = '{at}/n{node}'\n\
             table-capacity = 4096\npipes = {}\nremote.transport = 'tcp'\n{LONG_LEASES}\n{tables}",
            self.rig.pipes
        );
        self.write(&format!("n{node}.toml"), &text);
    }

    /// Starts all nodes, and waits until their replicas vote.
    pub(super) fn start(&mut self, tables: &str) {
        for node in 1..=self.nodes {
            self.configure(node, tables);
            let name = &format!("n{node}");
            self.spawn(
                name,
                name,
                &format!("NUMBER={node} exec {PROGRAM} node --config {name}.toml"),
            );
        }
        self.until_said(&format!("replicas {} --json", self.nodes), "\"done\":true", 1);
    }

    fn command(&self, words: &str) -> String {
        let alive = (1..=self.nodes).find(|it| self.running.contains_key(&format!("n{it}")));
        let node = alive.unwrap();
        format!("{PROGRAM} {words} --node 172.16.0.{node}:7001 --cluster fabric --key-file key")
    }

    pub(super) fn ask(&self, words: &str) -> String {
        self.rig.run(NODES, &self.command(words))
    }

    #[track_caller]
    pub(super) fn until_said(&self, words: &str, wanted: &str, times: usize) {
        self.until(NODES, &self.command(words), wanted, times);
    }

    /// Repeats a command until it prints a text so many times. Runs of spaces count as one.
    #[track_caller]
    pub(super) fn until(&self, host: &str, words: &str, wanted: &str, times: usize) {
        WAIT.every_ms(100).until_ok(|| {
            let said = self.rig.attempt(host, words).1;
            let found = Vec::from_iter(said.split_whitespace()).join(" ").matches(wanted).count();
            if found == times { Ok(()) } else { Err(format!("{words}: {said}")) }
        });
    }
}
