//! Checks the example configurations, also those of the manual: they are valid, and the annotated
//! one is complete and correct. Also checks the man pages, the completion, and failed outputs.

use nearstate_nf_node::config::api::ApiConfig;
use nearstate_nf_node::config::chain::{ChainConfig, FunctionName, Nat64Config, ServiceProtocol};
use nearstate_nf_node::config::founding_defaults::FoundingDefaults;
use nearstate_nf_node::config::host_names::HostNames;
use nearstate_nf_node::config::nat_records::NatRecordsConfig;
use nearstate_nf_node::config::node::{
    self, Durability, NodeConfig, PortConfig, SHARDS_MAX, Start, TimingConfig,
};
use nearstate_nf_node::config::pipes::{Pipes, StoreThreads};
use nearstate_nf_node::config::remote::{RemoteConfig, RemoteTransport};
use nearstate_nf_node::config::router::RouterConfig;
use nearstate_nf_node::config::static_mapping::StaticConfig;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_nearstate");

fn example(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    std::fs::read_to_string(folder.join(format!("{name}.toml"))).unwrap()
}

/// Runs an example program, and returns its output. `None` if it was not built: `cargo test` for
/// the whole workspace builds it, but not for this test alone.
fn run_example(name: &str) -> Option<Result<String, String>> {
    let program = nearstate_test_needs::example(name)?;
    let output = Command::new(program).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let told = String::from_utf8_lossy(&output.stderr);
    Some(if output.status.success() { Ok(said) } else { Err(format!("{said}{told}")) })
}

#[test]
fn the_store_alone_writes_reads_and_watches() {
    // On a busy host the owner may lose its lease during the example, which then reports it and
    // ends.
    let mut said = run_example("store_alone");
    for _ in 0..4 {
        match &said {
            Some(Err(told)) if told.contains("an election came between") => {
                said = run_example("store_alone");
            }
            _ => break,
        }
    }
    let Some(said) = said else { return };
    let said = said.unwrap_or_else(|told| panic!("{told}"));
    let lines: Vec<&str> = said.lines().collect();
    let wanted: [&[&str]; 7] = [
        &["three replicas on loopback; node-", " owns the shard"],
        &["written through node-", ", if absent: Committed(LogIndex("],
        &["once more, if absent: ConditionFailed(0)"],
        &["read in place at node-", ": v1 in "],
        &["asked through node-", ": v1 in "],
        &["changed, if still that version: Committed(LogIndex("],
        &["which watched, now holds Some(Entry", "Value(0300000000000000", "Version(2)"],
    ];
    assert_eq!(lines.len(), wanted.len(), "{said}");
    for (line, words) in lines.iter().zip(wanted) {
        assert!(words.iter().all(|word| line.contains(word)), "{line:?} lacks {words:?}");
    }
    let owner = lines[0].split(' ').find(|word| word.starts_with("node-")).unwrap();
    assert!(lines[3].contains(&format!("at {owner}:")), "the owner reads in place: {said}");
}

#[test]
fn the_examples_are_valid_configurations() {
    for (file, name) in [
        ("n1", "n1"),
        ("n2", "n2"),
        ("n3", "n3"),
        ("pcap", "n4"),
        ("gateway", "n1"),
        ("gateway-balancer", "n1"),
        ("dmz", "n1"),
        ("node", "n1"),
    ] {
        let config = NodeConfig::parse(&example(file)).unwrap();
        assert_eq!(config.name, name);
        nearstate_nf_node::service::check(&config).unwrap();
    }
}

/// Returns the blocks of TOML on a page of the manual.
fn toml_blocks(page: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(page);
    let text = std::fs::read_to_string(path).unwrap();
    let blocks = text.split("```toml\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let blocks: Vec<String> = blocks.map(str::to_owned).collect();
    assert!(!blocks.is_empty(), "{page} has no examples");
    blocks
}

/// Returns the example of a gateway, with the keys of a block in place of its own.
fn gateway_with(block: &str) -> NodeConfig {
    let mut keys: toml::Table = toml::from_str(&example("gateway")).unwrap();
    keys.extend(toml::from_str::<toml::Table>(block).unwrap());
    let parsed = NodeConfig::parse(&toml::to_string(&keys).unwrap());
    parsed.unwrap_or_else(|error| panic!("{error}: {block}"))
}

#[test]
fn the_examples_of_the_manual_fit_into_the_example_of_a_gateway() {
    for block in [
        "ftp.md",
        "rules.md",
        "zones.md",
        "load-balancer.md",
        "nat-and-balancer.md",
        "server-nat.md",
        "short-connections.md",
    ]
    .into_iter()
    .flat_map(toml_blocks)
    {
        let checked = nearstate_nf_node::service::check(&gateway_with(&block));
        checked.unwrap_or_else(|error| panic!("{error}: {block}"));
    }
    for block in toml_blocks("install.md") {
        let config = gateway_with(&block);
        assert_eq!(config.seeds().len(), 2, "{} lists both other nodes", config.name);
        assert!(!config.seeds().contains(&config.listen), "{} lists itself", config.name);
    }
}

#[test]
fn the_files_on_the_page_of_the_provider_edge_are_valid() {
    let [node, edge, customer] = &toml_blocks("provider-edge.md")[..] else { panic!("3 files") };
    nearstate_nf_node::service::check(&gateway_with(node)).unwrap();
    nearstate_nf_node::config::edge::EdgeFile::parse(edge).unwrap();
    assert!(nearstate_nf_node::config::tenant::TenantFile::parse(customer).unwrap().has_vpn());
}

#[test]
fn the_annotated_example_shows_the_defaults() {
    let needed = r#"
        cluster = "nearstate"
        name = "n1"
        listen = "127.0.0.1:7001"
        directory = "/dev/shm/nearstate"
        start = { form = { shards = 3 } }
        port = { kind = "shm", path = "/dev/shm/nearstate/n1.ring" }
        [chain]
        functions = ["firewall", "nat"]
        nat = { addresses = ["198.19.0.0/24"] }
        firewall = { rules = ["allow out any", "deny in any"] }
    "#;
    let mut whole = NodeConfig::parse(&example("node")).unwrap();
    let mut needed = NodeConfig::parse(needed).unwrap();
    assert!(needed.chain.fill_in(FoundingDefaults::Current));
    assert_eq!(whole, needed);
    // Some parts are commented out, because they exclude others.
    let text = example("node").replace("# [chain.load_balancer]", "[chain.load_balancer]");
    let commented = text.split_once("[chain.load_balancer]").unwrap().1;
    let keys = |line: &&str| line.contains(" = ") || line.starts_with("# [");
    let lines = commented.lines().filter(keys).map(|line| line.trim_start_matches("# "));
    let balancer: Vec<&str> = lines.collect();
    let balancer = balancer.join("\n").replace("[chain.load_balancer.", "[");
    let shown = toml::from_str(&balancer).unwrap_or_else(|error| panic!("{error}: {balancer}"));
    let services = &mut whole.chain.load_balancer.insert(shown).service;
    assert!(services[0].name.take().is_some(), "a name is shown, but is no default");
    assert!(services[0].check.take().is_some(), "a check is shown, but is no default");
    let (_, commented) = text.split_once("# [chain.nat64]").unwrap();
    let commented = commented.split_once("\n\n").unwrap().0;
    let lines = commented.lines().filter(keys).map(|line| line.trim_start_matches("# "));
    let nat64 = lines.collect::<Vec<_>>().join("\n").replace("[[chain.nat64.", "[[");
    let shown: Nat64Config = toml::from_str(&nat64).unwrap_or_else(|e| panic!("{e}: {nat64}"));
    let least = "addresses = [\"198.19.1.0/24\"]\n[[static]]\nexternal = \"198.19.1.1:443\"\n\
                 inside = \"[2001:db8::5]:8443\"\nprotocol = \"tcp\"";
    needed.chain.nat64 = Some(toml::from_str(least).unwrap());
    needed.chain.fill_in(FoundingDefaults::Current);
    whole.chain.functions.push(FunctionName::Nat64);
    whole.chain.nat64 = Some(shown);
    assert_eq!(whole.chain.nat64, needed.chain.nat64);
    nearstate_nf_node::Chain::new(&ChainConfig { load_balancer: None, ..whole.chain.clone() }, 64)
        .unwrap();
    let least = "[[service]]\nprotocol = \"tcp\"\naddress = \"203.0.113.80:443\"\n\
                 backends = [{ endpoint = \"10.0.1.1:8443\" }, \
                 { endpoint = \"10.0.1.2:8443\", weight = 2 }]";
    assert_eq!(whole.chain.load_balancer, Some(toml::from_str(least).unwrap()));
}

/// Returns both kinds of start, with all of their keys.
fn starts() -> [Start; 2] {
    let seeds = vec!["127.0.0.1:1".parse().unwrap()];
    let join = Start::Join { seeds: seeds.clone() };
    [Start::Form { slots: 2, shards: 1, replicas: 1, seeds, wait_for_majority: true }, join]
}

/// Returns a table `remote` with all keys.
fn remote() -> RemoteConfig {
    let transport = RemoteTransport::Rdma;
    let rdma_card = Some("c".into());
    let replica_reads = false;
    RemoteConfig {
        transport,
        rdma_card,
        rdma_despite_key: true,
        forward_despite_shm: true,
        replica_reads,
    }
}

/// Adds the keys of a value and of all values in it.
fn add_keys(value: &toml::Value, keys: &mut Vec<String>) {
    match value {
        toml::Value::Table(table) => {
            for (key, value) in table {
                keys.push(key.clone());
                add_keys(value, keys);
            }
        }
        toml::Value::Array(values) => values.iter().for_each(|value| add_keys(value, keys)),
        _ => {}
    }
}

/// Returns a chain with the tables of all built-in functions.
fn full_chain() -> ChainConfig {
    let names = ["firewall", "nat"];
    let mut chain = ChainConfig::named(&names).unwrap();
    chain.load_balancer = ChainConfig::named(&["load-balancer"]).unwrap().load_balancer;
    chain.nat64 = ChainConfig::named(&["nat64"]).unwrap().nat64;
    chain.nat.as_mut().unwrap().static_mappings = vec![StaticConfig {
        name: None,
        further_ports: 0,
        external: "198.19.0.1:443".parse().unwrap(),
        inside: "10.0.0.5:8443".parse().unwrap(),
        protocol: Some(ServiceProtocol::Tcp),
    }];
    chain.nat.as_mut().unwrap().refuses_direct_calls = true;
    chain.detours = true;
    chain.fill_in(FoundingDefaults::Current);
    chain
}

/// Returns all keys that a configuration can have. The code uses no `..`, so that a new key cannot
/// be forgotten here.
fn all_keys() -> Vec<String> {
    let chain = full_chain();
    let path = || "p".into();
    let ports = [
        PortConfig::Shm { path: path(), ring: 2 },
        PortConfig::Pcap { input: path(), inside_output: path(), outside_output: path() },
    ];
    let router = router();
    let mut keys = Vec::new();
    for (start, port) in starts().into_iter().zip(ports) {
        let config = NodeConfig {
            cluster: "c".into(),
            name: "n".into(),
            domain: Some("d".into()),
            tables: Some(1),
            listen: "127.0.0.1:1".parse().unwrap(),
            metrics: Some("127.0.0.1:2".parse().unwrap()),
            key_file: Some(path()),
            directory: path(),
            log_directory: Some(path()),
            state_directory: Some(path()),
            alerts_file: Some(path()),
            alerts_file_bytes: Some(0),
            start,
            durability: Durability::Disk,
            port,
            router: Some(router.clone()),
            table_capacity: 64,
            shared_memory_reads: true,
            kernel_path: true,
            remote: remote(),
            pipes: Pipes::Number(2),
            store_threads: StoreThreads(Some(2)),
            end_with_stdin: true,
            silent: true,
            api: Some(api()),
            nat_records: Some(nat_records()),
            steer_seed: 1,
            timing: TimingConfig {
                heartbeat_ms: 1,
                election_min_ms: 2,
                election_max_ms: 3,
                lease_ms: 3,
                lease_margin_ms: 4,
            },
            chain: chain.clone(),
            names: HostNames::default(),
            listen_network: None,
            restore: None,
            file: None,
        };
        add_keys(&toml::Value::try_from(&config).unwrap(), &mut keys);
    }
    keys
}

fn router() -> RouterConfig {
    let attachment = "{ name = 'n', zone = 'z', interface = 'i', vlan = 1, mtu = 1500, \
        addresses = ['10.0.0.1/24'], routes = ['default via 10.0.0.2'], mac = '02:00:00:00:00:01', \
        node-mac = '02:00:00:00:00:02', neighbours = ['10.0.0.2 at 02:00:00:00:00:03'], \
        icmp-sources = ['10.0.0.4'], \
        node-addresses = ['10.0.0.3'], advertisements = { prefixes = [], dns = ['::1'], \
        search = ['s'], nat64-prefix = '64:ff9b::/96' } }";
    let peer = "{ address = '::1', as = 1, attachment = 'a', families = [], key-file = 'k', \
        announce = ['pools'], communities = ['1:1'], med = 1, local-preference = 1, \
        accept = ['all'], prefixes-max = 1, needed = true, export = ['all'], allowas-in = 1, \
        local-as = 2, multihop = true, local = '::2', graceful-restart = true }";
    toml::from_str(&format!(
        "inside = {attachment}\noutside = {attachment}\nattachment = [{attachment}]\n\
         clamp-mss = false\npoll-ms = 10\nbfd.multiplier = 1\n\
         bgp = {{ as = 1, router-id = '1.1.1.1', peer = [{peer}] }}"
    ))
    .unwrap()
}

fn nat_records() -> NatRecordsConfig {
    let collector = "{ format = 'ipfix', address = '[::1]:1' }";
    toml::from_str(&format!("directory = 'd'\nretention-days = 1\ncollector = [{collector}]"))
        .unwrap()
}

fn api() -> ApiConfig {
    toml::from_str("listen = '[::]:1'\ncertificate-file = 'c'\nkey-file = 'k'\nnames = ['n']")
        .unwrap()
}

#[test]
fn the_annotated_example_has_every_key_and_the_actual_limits() {
    let text = example("node");
    for key in all_keys() {
        let is_there = text.lines().map(|line| line.trim_start_matches("# ")).any(|line| {
            let in_table = line.contains(&format!("{{ {key} = "));
            let inside = line.contains(&format!(", {key} = "));
            let header = line.trim_matches(['[', ']']).split('.').any(|part| part == key);
            line.starts_with(&format!("{key} = ")) || in_table || inside || header
        });
        assert!(is_there, "examples/node.toml does not have the key {key}");
    }
    for (what, limit) in [
        ("cells", node::CAPACITY_MAX as usize),
        ("shards", usize::from(SHARDS_MAX)),
        ("slots", nearstate_placement::steering::steer::SLOTS_MAX as usize),
        ("characters of a name", node::NAME_BYTES_MAX),
        ("rules", nearstate_nf_node::nf::rules::RULES_MAX),
        ("addresses", nearstate_store::pools::spec::ADDRESSES_MAX),
        ("prefixes", nearstate_nf_node::nf::nat44::UNTRANSLATED_MAX),
        ("static mappings", nearstate_placement::steering::static_map::STATIC_MAPPINGS_MAX),
        ("MTU", nearstate_nf_node::port::interface::MTU_MAX),
        ("addresses of the router", nearstate_nf_node::config::router::ADDRESSES_MAX),
        ("routes", nearstate_nf_node::config::router::ROUTES_MAX),
        ("blocks", nearstate_store::pools::spec::BLOCKS_PER_ADDRESS as usize),
        ("places", nearstate_nf_node::nf::maglev::TABLE_SIZE_MAX as usize),
    ] {
        let number = limit.to_string();
        let mut words = text.split(|c: char| !c.is_ascii_digit());
        assert!(
            words.any(|word| word == number),
            "examples/node.toml does not contain the limit {number} of {what}"
        );
    }
    let help = Command::new(PROGRAM).args(["node", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    assert!(help.contains("shared-memory-reads = true"), "{help}");
}

#[test]
fn each_command_has_a_man_page_with_its_usage_notes_and_related_pages() {
    let scratch = tempfile::tempdir().unwrap();
    let written = Command::new(PROGRAM).arg("manual").arg(scratch.path()).output().unwrap();
    assert!(written.status.success(), "{written:?}");
    for entry in std::fs::read_dir(scratch.path()).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        let page = std::fs::read_to_string(entry.path()).unwrap();
        assert!(!name.contains("help"), "{name}");
        assert!(page.contains(".SH \"SEE ALSO\"") && !page.contains("[default: ]"), "{page}");
    }
    for (name, wanted) in [
        ("nearstate.1", ".SH NOTES\nFirst steps:\n.nf\n  nearstate demo\n"),
        ("nearstate-node.1", r"\fBnearstate node\fR [OPTIONS] \-\-config <FILE>"),
        ("nearstate-config-apply.1", r"\fBnearstate\-config\fR(1)"),
    ] {
        let page = std::fs::read_to_string(scratch.path().join(name)).unwrap();
        assert!(page.contains(wanted), "{name} lacks {wanted}: {page}");
    }
}

#[test]
fn bash_completes_files_only_for_flags_that_take_files() {
    let complete = |flag: &str| {
        let script = r#"source <("$0" completion bash)
            COMP_WORDS=(nearstate status "$1" Cargo.t) COMP_CWORD=3
            _nearstate nearstate Cargo.t "$1"
            echo "${COMPREPLY[@]}""#;
        let mut bash = Command::new("bash");
        bash.args(["-c", script, PROGRAM, flag]).current_dir(env!("CARGO_MANIFEST_DIR"));
        String::from_utf8(bash.output().unwrap().stdout).unwrap()
    };
    assert_eq!(complete("--key-file"), "Cargo.toml\n");
    assert_eq!(complete("--node"), "Cargo.t\n");
    assert_eq!(complete("--cluster"), "Cargo.t\n");
}

#[test]
fn a_full_disk_ends_a_command_with_one_line_of_error() {
    for arguments in [["completion", "bash"], ["status", "--help"]] {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let ended = Command::new(PROGRAM).args(arguments).stdout(full).output().unwrap();
        let message = String::from_utf8(ended.stderr).unwrap();
        assert_eq!((ended.status.code(), message.lines().count()), (Some(1), 1), "{message}");
        assert!(message.starts_with("error: cannot write to standard output: "), "{message}");
    }
}

#[test]
fn a_closed_pipe_ends_a_command_quietly_and_keeps_the_exit_code_of_an_error() {
    let closed = || std::io::pipe().unwrap().1;
    let ended = Command::new(PROGRAM).args(["completion", "bash"]).stdout(closed()).output();
    let ended = ended.unwrap();
    // A process that another test starts may hold the reader for a moment. The script is longer
    // than a pipe's buffer, so the write fails all the same.
    assert_eq!((ended.status.code(), ended.stderr.len()), (Some(141), 0), "{ended:?}");
    let failed = Command::new(PROGRAM).args(["manual", "/dev/null/man"]).stderr(closed()).status();
    assert_eq!(failed.unwrap().code(), Some(1));
}

#[test]
fn only_a_balancer_with_source_nat_may_have_one_interface() {
    let text = &toml_blocks("one-interface.md")[0];
    let config = NodeConfig::parse(text).unwrap();
    assert_eq!(NodeConfig::parse(&config.to_text()).unwrap(), config);
    let beside = NodeConfig::parse(&text.replace(".22:", ".12:")).unwrap();
    let warnings = [&config, &beside].map(nearstate_nf_node::config::warnings::of);
    assert!(warnings[0].is_empty() && warnings[1][0].contains("veth"), "{warnings:?}");
    for (old, new, said) in [
        ("source_nat", "#", "missing at the service 10.0.0.80:5432"),
        (".80:", ".11:", "free addresses"),
        (".81/", ".12/", "free addresses"),
        (".81\"", ".13\"", "free addresses"),
        ("\"eth0\"", "'eth0', outside = 'eth1'", "two interfaces"),
        ("[chain]", "[router.outside]\naddresses = ['192.0.2.1/24']\n[chain]", "port.outside"),
    ] {
        let error = NodeConfig::parse(&text.replace(old, new)).unwrap_err().to_string();
        assert!(error.contains(said), "{error}");
    }
}
