//! Checks the JSON of the commands for a cluster with all kinds of functions, tenants and an edge.
//!
//! The record of a release also takes the control messages from this test.

use super::keys::Keys;
use super::release;
use super::site::{Site, half, pass};
use crate::process::{Node, PROGRAM, own_address};
use crate::settings::wait_for_replicas;
use crate::tenants::rig::{HOST, SERVER, Wire};
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::host::clock::wall_ms;
use std::net::TcpListener;
use std::path::Path;

const FILE: &str = "site-keys.txt";
/// Commands that change nothing, each with its arguments.
const READING: &[(&str, &str)] = &[
    ("status", "--all"),
    ("config history", ""),
    ("rules", ""),
    ("rules", "--tenant t7"),
    ("sets list", ""),
    ("sets show", "loaded"),
    ("sets test", "blocked 198.51.100.1"),
    ("tenant list", ""),
    ("tenant show", "t7"),
    ("tenant show", "red"),
    ("tenant history", "t7"),
    ("edge show", ""),
    ("edge sessions", ""),
    ("edge tables", ""),
    ("edge routes", "--tenant red"),
    ("edge routes", ""),
    ("usage", ""),
    ("token list", ""),
    ("nat pools", "--interval 0"),
    ("nat mappings", ""),
    ("nat mappings", "--tenant t7"),
    ("nf counters", ""),
    ("backends", ""),
    ("decisions list", ""),
    ("routes", ""),
    ("routes", "--tenant t7 10.0.0.5"),
    ("neighbours", ""),
    ("neighbours", "--tenant t7"),
    ("bgp", ""),
    ("meter", ""),
    ("watch flows", "--once"),
    ("watch drops", "--once"),
    ("watch alerts", "--once"),
    ("watch top", "--once"),
    ("explain", "udp 10.0.0.5:4000 192.0.2.1:443"),
    ("rebalance --dry-run", "--measure 1"),
    ("drain --dry-run", "n3"),
];
/// Commands that change the cluster, in their order.
const CHANGING: &[(&str, &str)] = &[
    ("token create", "later --role reader --expires 1h"),
    ("login", "--url https://127.0.0.1:8443"),
    ("usage --start", ""),
    ("decisions remove", "198.51.100.7"),
    ("sets add", "blocked 203.0.113.200"),
    ("sets remove", "blocked 203.0.113.200"),
    ("config revert", "3"),
    ("meter --reset", ""),
    ("edge move", "n2"),
    ("drain", "n3"),
    ("undrain", "n3"),
    ("rebalance", "--measure 1"),
    ("rebalance --auto", "off"),
    ("reload", "--all"),
    ("capacity", "4096"),
    ("replicas", "3"),
    ("shards", "2"),
    ("tenant remove", "red"),
    ("edge remove", ""),
];
/// Questions that only rare events cause. The tour asks them itself.
const RARE_QUESTIONS: &[&str] = &[
    r#"{"steering":{}}"#,
    r#"{"levels":{}}"#,
    r#"{"raise-level":{}}"#,
    r#"{"drained-ports":{"shard":1}}"#,
    r#"{"ports-left":{"shard":1}}"#,
    r#"{"arrivals":{"node":3,"packets":[[1,2]]}}"#,
    r#"{"move-member":{"node":99,"address":"127.0.0.1:7701","ports":["n9.ring"]}}"#,
    r#"{"own-addresses":{}}"#,
    r#"{"detours":{}}"#,
    r#"{"trace":{"inside":true,"frame":[2,0,0,0,0,2,2,0,0,0,0,1,8,0]}}"#,
    r#"{"admit-timing":{"name":"n3","timing":{"heartbeat-ms":100,"election-ms":900,
        "used-ms":792,"waited-ms":808,"margin-ms":8}}}"#,
    r#"{"note-reports":{"tenant":"default",
        "reports":[{"subject":"198.51.100.8","good":1,"bad":2,"latency_us":3}]}}"#,
];

/// Causes an alert, drops and a decision. Returns an external endpoint.
fn cause_events(site: &Site, keys: &mut Keys, asked: &Node) -> Endpoint {
    let mut wire = Wire::new(&site.nodes[0]);
    let blocked = PacketBuilder::udp(HOST, Endpoint::v4([198, 51, 100, 1], 443));
    pass(&mut wire, Side::Inside, &blocked).unwrap_err();
    pass(&mut wire, Side::Inside, &half(1)).unwrap_err();
    keys.once(asked, "decisions add", "198.51.100.7 --block --expires 1h --reason why");
    wire.deliver(Side::Inside, 0, HOST, SERVER).tuple.source
}

/// Adds a service with a health check and counts of connections.
fn add_checked_service(site: &Site) {
    let backend = TcpListener::bind((own_address(), 0)).unwrap();
    let service = format!(
        "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '198.19.1.3:80'\n\
         method = 'least-connections'\nbackends = [{{ endpoint = '{}' }}]\n\
         check = {{ kind = 'tcp', interval_ms = 1000 }}\n",
        backend.local_addr().unwrap()
    );
    site.write("settings.toml", &(site.run("config show") + &service));
    site.run("config apply settings.toml");
    std::thread::spawn(move || backend.incoming().for_each(drop));
}

/// Starts a node of each program, and runs all commands against one of them.
fn tour(programs: [&Path; 3], commands: &Path, asked: usize) {
    let mut site = Site::new(commands);
    programs.iter().for_each(|program| site.start(program, &[]));
    wait_for_replicas(&site.nodes[0]);
    site.fill();
    add_checked_service(&site);
    let asked = &site.nodes[asked];
    let mut keys = Keys::of(FILE).with_program(commands);
    let external = cause_events(&site, &mut keys, asked);
    // The forms of one command have its keys only together.
    for forms in READING.chunk_by(|a, b| a.0 == b.0) {
        let print = |(command, arguments): &(&str, &str)| {
            let words = format!("{command} {arguments} --json");
            asked.command_of(commands, &words).output().unwrap().stdout
        };
        keys.look(forms[0].0, || forms.iter().flat_map(print).collect());
    }
    keys.alone("nf list", "--json");
    keys.alone("nf show", "nat --json");
    keys.until_complete(asked, "nat who", &format!("{external} --at {}", wall_ms()));
    for command in ["tenant apply t7.toml", "edge apply edge.toml", "sets load loaded loaded.txt"] {
        let (command, name) = command.rsplit_once(' ').unwrap();
        let file = site.directory.path().join(name);
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + "# again\n").unwrap();
        keys.once(asked, command, file.to_str().unwrap());
    }
    keys.once(asked, "backup", site.directory.path().join("backup").to_str().unwrap());
    for question in RARE_QUESTIONS {
        asked
            .try_call(String::from_iter(question.split_whitespace()).into_bytes())
            .expect("it answers");
    }
    for (command, arguments) in CHANGING {
        keys.once(asked, command, arguments);
    }
    keys.conclude();
}

#[test]
fn commands_print_all_json_keys_of_each_release_for_all_features() {
    let present = Path::new(PROGRAM);
    tour([present; 3], present, 0);
}

/// The founder is of the release, so the cluster stays at its level.
#[test]
#[ignore = "long: .ci/long upgrades"]
fn commands_and_nodes_of_dd67f521_and_of_this_build_understand_each_other() {
    let Some(released) = release::program("dd67f521") else { return };
    let present = Path::new(PROGRAM);
    tour([&released, present, &released], present, 0);
    tour([&released, present, present], &released, 1);
}
