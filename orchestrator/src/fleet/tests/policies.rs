//! Policy files, their errors, and the configurations that nodes get.

use crate::fleet::FleetPolicy;
use crate::fleet::node_file::{self, Entry};
use nearstate_nf_node::config::node::{NodeConfig, PortConfig, Start};
use std::path::Path;

const GOOD: &str = r#"[size]
min = 1
max = 2
[process]
directory = "nodes"
[[host]]
name = "a"
address = "127.0.0.1"
nodes_max = 2
node.port.ring = 8
[node]
cluster = "edge"
metrics = "{address}:946{number}"
port = { kind = "shm", path = "{directory}/{name}.ring" }
[node.chain]
functions = ["firewall"]
firewall.rules = ["allow out any"]
"#;

#[test]
fn each_error_names_its_line_and_the_correction() {
    const MORE: &str = "nodes_max = 2";
    let docker = |key| format!("{MORE}\n{key}\n[docker]\nimage = 'x'\n[[host]]\nname = 'z'");
    let second = |name| format!("[[host]]\nname = '{name}'\naddress = '127.0.0.1'\n[node]");
    for (from, to, words) in [
        ("min = 1", "min = 0", "line 2: `min` is 0; it must be from 1 to 64"),
        ("min = 1", "min = 3", "line 3: `max` is 2; it must be from 3 to 64"),
        ("min = 1", "min = 'one'", "line 2: `size.min`: it is"),
        ("max = 2\n[", "max = 3\n[", "line 3: 3 nodes are wanted, and the hosts take 2"),
        ("min = 1", "node-cores = nan\nmin = 1", "line 2: `node-cores` is NaN"),
        ("min = 1", "busy-target = 0.5", "line 2: `busy-target` belongs to [scaling]"),
        ("[size]", "scaling.busy-target = 60\n[size]", "line 1: `busy-target` is 60; it must be"),
        ("[size]", "scaling.in-after = 5\n[size]", "line 1: `scaling.in-after`: write a time"),
        ("[size]", "form.shards = 1\n[size]", "line 1: `shards` is 1; it must be from 2 to 64"),
        ("[size]", "form.slots = 7\n[size]", "line 1: the configuration of a: `start.form.slots`"),
        ("name = \"a\"", "name = \"../\\n\"", "line 7: \"../\\n\" is no name"),
        ("address = \"127.0.0.1\"", "", "line 6: [[host]] needs the address"),
        ("127.0.0.1", "192.0.2.1", "key-file"),
        (MORE, "nodes-max = 2\nfirst-port = 65535", "line 10: `first-port` is 65535"),
        (MORE, "command = []", "line 9: `command` is empty"),
        (MORE, "engine = 'unix:///a'", "line 9: a host with an `engine` needs the table [docker]"),
        (MORE, &docker("engine = 'tcp://a.invalid:2375'"), "line 10: `engine`: TCP without TLS"),
        (MORE, &docker("engine = 'a.sock'"), "line 10: `engine`: write unix:///PATH or tcp://"),
        (MORE, &docker("engine = 'tcp://a.invalid:1'\ncertificates = 'x'"), "x/ca.pem cannot be"),
        ("[process]\ndirectory = \"nodes\"", "", "give this host an `engine`"),
        ("[node]", &second("a-2"), "line 12: two nodes would be called a-2"),
        ("[node]", &second("b"), "line 13: a listens at 127.0.0.1:7001 already"),
        ("946{number}", "9460", "line 13: `metrics` of a-2 and `metrics` of a are both"),
        ("{name}.ring", "{nmae}.ring", "line 14: \"{nmae}\" is no placeholder: write one of"),
        ("{name}.ring", "{name.ring", "line 14: \"{name.ring\" is no placeholder"),
        ("port.ring = 8", "port.path = '/{Name}'", "line 10: \"{Name}\" is no placeholder"),
        ("946{number}", "7002", "line 8: `listen` of a-2 and `metrics` of a are both"),
        ("cluster = \"edge\"", "", "line 11: [node] needs the cluster's name"),
        ("[node]", "[node]\nlisten = ''", "line 12: remove `listen` here"),
        ("[node]", "[node]\npipez = 1", "line 12: the configuration of a: "),
        ("node.port.ring = 8", "node.cluster = 'x'", "line 10: remove `cluster` here"),
        ("ring = 8", "ring = 7", "line 10: the configuration of a: `port.ring` is 7"),
        ("allow out any", "allow sideways", "line 17: the configuration of a: "),
    ] {
        assert!(GOOD.contains(from), "{from}");
        let parsed = FleetPolicy::parse(&GOOD.replacen(from, to, 1), Path::new("/missing"));
        let said = parsed.map(drop).expect_err(to).to_string();
        assert!(said.contains(words), "{to}: {said}");
    }
}

#[test]
fn a_node_gets_the_shared_keys_those_of_its_host_and_its_own() {
    let policy = FleetPolicy::parse(GOOD, Path::new("/site")).unwrap();
    let seeds = vec![policy.seats[0].listen];
    let text = node_file::text(&policy, &policy.seats[1], &Entry::Join(seeds.clone()));
    let config = NodeConfig::parse(&text).unwrap();
    assert_eq!((&*config.name, config.domain.as_deref()), ("a-2", Some("a")));
    assert_eq!(config.listen.to_string(), "127.0.0.1:7002");
    assert_eq!(config.metrics.unwrap().to_string(), "127.0.0.1:9462");
    assert_eq!(config.start, Start::Join { seeds });
    let path = "/site/nodes/edge/a/a-2/files/a-2.ring".into();
    assert_eq!(config.port, PortConfig::Shm { path, ring: 8 });
    assert!(!config.end_with_stdin);
}
