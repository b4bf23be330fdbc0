//! Three hosts with one interface each, as `docs/one-interface.md` sets them up.
//!
//! The rig's namespace of nodes has only the switch, and its server has both backends.

use crate::rig::{CLIENT, LONG_LEASES, NODES, PROGRAM, Rig, SERVER, TIMEOUT, WAIT, can_use};
use nearstate_test_rig::guards::KillOnDrop;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

const PAGE: &str = include_str!("../../../docs/one-interface.md");
const TARGET: &str = "--node 10.0.0.11:7001 --cluster database --key-file key";

/// Returns the first block of the page in a language.
fn block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

struct Site {
    /// By the name of the host.
    running: Vec<(String, KillOnDrop)>,
    rig: Rig,
}

impl Site {
    fn new() -> Self {
        let rig = Rig::new(0);
        rig.run(NODES, "ip link add switch up type bridge");
        ["n1", "n2", "n3"].into_iter().for_each(|host| rig.add_host(host));
        for (host, last) in [("n1", 11), ("n2", 12), ("n3", 13), (CLIENT, 7), (SERVER, 21)] {
            let peer = rig.name(host);
            rig.run(NODES, &format!("ip link add {host} type veth peer name eth0 netns {peer}"));
            rig.run(NODES, &format!("ip link set {host} master switch up"));
            rig.run(host, &format!("ip addr add 10.0.0.{last}/24 dev eth0"));
            rig.run(host, "ip link set eth0 up");
            rig.run(host, "ip link set lo up");
        }
        rig.run(SERVER, "ip addr add 10.0.0.22/24 dev eth0");
        rig.run(NODES, &format!("{PROGRAM} key key"));
        Self { running: Vec::new(), rig }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.rig.directory.path().join(name), text).unwrap();
    }

    fn spawn(&mut self, host: &str, words: &str) {
        let child = self.rig.command(host, words).stdout(Stdio::null()).spawn().unwrap();
        self.running.push((host.to_owned(), KillOnDrop(child)));
    }

    /// Starts the nodes of the page, with these keys in place of its own.
    fn start_nodes(&mut self, keys: &str) {
        for node in 1..=3 {
            let at = self.rig.directory.path().display();
            let start = if node == 1 { "" } else { "start.join.seeds = ['10.0.0.11:7001']" };
            let own = format!(
                "name = 'n{node}'\nlisten = '10.0.0.1{node}:7001'\nkey-file = '{at}/key'\n\
                 directory = '{at}/n{node}'\nstate-directory = '{at}/n{node}'\n{start}\n\
                 table-capacity = 4096\npipes = 1\nremote.transport = 'tcp'\n{LONG_LEASES}\n{keys}"
            );
            let mut file: toml::Table = block("toml").parse().unwrap();
            file.extend(own.parse::<toml::Table>().unwrap());
            self.write(&format!("n{node}.toml"), &file.to_string());
            self.spawn(&format!("n{node}"), &format!("{PROGRAM} node --config n{node}.toml"));
        }
    }

    fn until(&self, host: &str, words: &str, is_so: impl Fn(&str) -> bool) {
        WAIT.every_ms(50).until_ok(|| match self.rig.attempt(host, words) {
            (true, said) if is_so(&said) => Ok(()),
            (_, said) => Err(format!("{words}: {said}")),
        });
    }

    fn until_status(&self, is_so: impl Fn(&[Value]) -> bool) {
        self.until("n1", &format!("{PROGRAM} status --json {TARGET}"), |said| {
            let status: Value = serde_json::from_str(said).unwrap();
            let nodes = status["nodes"].as_array().unwrap();
            let mut shards = nodes.iter().flat_map(|it| it["shards"].as_array()).flatten();
            shards.all(|it| it["voters"][2] != Value::Null) && nodes.len() == 3 && is_so(nodes)
        });
    }

    /// Takes link and processes from the host that the switch sends the service's frames to.
    fn lose_active_host(&mut self) {
        let neighbour = self.rig.run(CLIENT, "ip neigh show 10.0.0.80");
        let mac = neighbour.split(' ').nth(4).unwrap();
        let entry = self.rig.run(NODES, &format!("bridge fdb get {mac} br switch"));
        let active = entry.split(' ').nth(2).unwrap();
        self.rig.run(NODES, &format!("ip link set {active} down"));
        assert_eq!(self.running.extract_if(.., |(host, _)| host == active).count(), 1);
    }
}

/// Nothing listens on the port 9, and that backend passes its check all the same.
const WEB: &str = "[chain]
    functions = ['firewall', 'load-balancer']
    firewall.rules = ['allow in tcp from 10.0.0.7']
    [[chain.load_balancer.service]]
    protocol = 'tcp'
    address = '10.0.0.80:1'
    source_nat = '10.0.0.81'
    proxy_protocol = 1
    backends = [{ endpoint = '10.0.0.21:80' }]
    check = { kind = 'http', expect = '10.0.0.1', starts_down = true, when_all_down = 'reject' }
    [[chain.load_balancer.service]]
    protocol = 'tcp'
    address = '10.0.0.80:2'
    source_nat = '10.0.0.81'
    proxy_protocol = 2
    method = 'round-robin'
    retries = 1
    backends = [{ endpoint = '10.0.0.22:9', check_port = 80 }, { endpoint = '10.0.0.22:80' }]
    check = {}";
const NGINX: &str = "daemon off; master_process off; pid pid; events {}
    http { access_log off; keepalive_requests 1000000; server { listen 80 proxy_protocol;
    return 200 '<$proxy_protocol_addr:$proxy_protocol_port $proxy_protocol_server_port>'; } }";

/// Checks that nginx knows the client. The request is a long frame.
fn ask_nginx(mut stream: &TcpStream) {
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nLong: {:7000}x\r\n\r\n", "");
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = Vec::new();
    BufReader::new(stream).read_until(b'>', &mut answer).unwrap();
    let ends = format!("<{} {}>", stream.local_addr().unwrap(), stream.peer_addr().unwrap().port());
    assert!(answer.ends_with(ends.as_bytes()), "{}", String::from_utf8_lossy(&answer));
}

#[test]
fn nginx_learns_each_client_and_connections_survive_the_active_host() {
    if !can_use(&["nginx", "bridge", "sysctl", "curl"]) || !nearstate_test_needs::tcx() {
        return;
    }
    let mut site = Site::new();
    site.write("nginx.conf", NGINX);
    site.spawn(SERVER, "nginx -p . -c nginx.conf -e errors");
    site.start_nodes(WEB);
    site.until_status(|_| true);
    site.until(CLIENT, "curl -sSm 5 http://10.0.0.80:1", |said| said.starts_with("<10.0.0.7:"));
    let connect = |site: &Site, port| {
        site.rig.inside(CLIENT, || TcpStream::connect(("10.0.0.80", port))).unwrap()
    };
    let streams = [1, 1, 1, 1, 1, 1, 2, 2].map(|port| connect(&site, port));
    site.until_status(|nodes| {
        // Only at its owner does such a flow reach the kernel, and the active host may own none.
        streams.iter().chain([&connect(&site, 1)]).cycle().take(200).for_each(ask_nginx);
        let most = |name: &str| nodes.iter().filter_map(|it| it["counters"][name].as_u64()).max();
        most("kernel_packets") > Some(100)
    });
    site.write("wrong", &WEB.replace(".80:1", ".12:1"));
    let (_, said) = site.rig.attempt("n1", &format!("{PROGRAM} config apply wrong {TARGET}"));
    assert!(said.contains("10.0.0.12 is the address of a node's host"), "{said}");
    site.lose_active_host();
    streams.iter().for_each(ask_nginx);
    ask_nginx(&connect(&site, 1));
}

const ASK_ROLE: &str = "psql -h 10.0.0.80 -U postgres -Atf role.sql";

/// Returns the beginning of a command for the programs of Debian's PostgreSQL.
fn as_postgres() -> String {
    let version = std::fs::read_dir("/usr/lib/postgresql").unwrap().next().unwrap().unwrap();
    format!(
        "setpriv --reuid postgres --regid postgres --clear-groups {}/bin",
        version.path().display()
    )
}

/// Starts the primary `a`, and its standby `b`.
fn start_databases(site: &mut Site) {
    let postgres = as_postgres();
    site.rig.run(SERVER, "install -d -o postgres -m 700 a b");
    site.rig.run(SERVER, "chmod 755 .");
    site.rig.run(SERVER, &format!("{postgres}/initdb --no-sync a"));
    let others = "host postgres,replication postgres 10.0.0.0/24 trust";
    site.write("a/pg_hba.conf", &format!("{}\n{others}\n", block("text")));
    site.write("probe.sql", block("sql"));
    site.write("role.sql", "SELECT inet_server_addr(), pg_is_in_recovery();");
    let options = "-F --unix_socket_directories= --log_min_messages=panic";
    site.spawn(SERVER, &format!("{postgres}/postgres -D a -h 10.0.0.21 {options}"));
    site.until(SERVER, "psql -h 10.0.0.21 -U postgres -f probe.sql", |_| true);
    site.rig.run(SERVER, "pgbench -h 10.0.0.21 -U postgres -i postgres");
    site.rig.run(SERVER, &format!("{postgres}/pg_basebackup -h 10.0.0.21 -c fast -NRD b"));
    site.spawn(SERVER, &format!("{postgres}/postgres -D b -h 10.0.0.22 {options}"));
    site.until(SERVER, "psql -h 10.0.0.22 -U postgres -Atf role.sql", |said| said.contains("|t"));
}

#[test]
#[ignore = "long: .ci/long programs"]
fn only_the_primary_gets_connections_and_no_transaction_fails_with_the_active_host() {
    if !can_use(&["pgbench", "psql", "setpriv", "bridge", "sysctl"]) {
        return;
    }
    let mut site = Site::new();
    start_databases(&mut site);
    let reaches_only = |site: &Site, primary: &str| {
        for _ in 0..20 {
            site.until(CLIENT, ASK_ROLE, |said| {
                assert_eq!(said.trim(), format!("{primary}|f"));
                true
            });
        }
    };
    site.start_nodes("");
    reaches_only(&site, "10.0.0.21");
    site.until_status(|_| true);

    let mut load =
        site.rig.command(CLIENT, "pgbench -h 10.0.0.80 -Upostgres -nNc8 -R200 -T5 -P1 postgres");
    let mut load = KillOnDrop(load.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    let mut progress = BufReader::new(load.stderr.take().unwrap());
    let mut said = String::new();
    progress.read_line(&mut said).unwrap();
    site.lose_active_host();
    progress.read_to_string(&mut said).unwrap();
    assert!(load.wait().unwrap().success(), "{said}");

    let postgres = as_postgres();
    site.rig.run(SERVER, &format!("{postgres}/pg_ctl -D a stop"));
    site.rig.run(SERVER, &format!("{postgres}/pg_ctl -D b promote"));
    reaches_only(&site, "10.0.0.22");
    site.rig.run(SERVER, &format!("{postgres}/pg_ctl -D b stop"));
}

const POOL: &str = "[chain]
    functions = ['firewall', 'load-balancer']
    firewall.rules = ['reject in any from @banned', 'allow in tcp from @clients']
    dns = { servers = ['10.0.0.21'], interval_s = 1 }
    [[chain.set]]
    name = 'banned'
    timeout_s = '1h'
    except = ['10.9.9.9']
    [[chain.set]]
    name = 'clients'
    url = 'http://web.test:81/list'
    interval_s = 1
    [[chain.load_balancer.service]]
    protocol = 'tcp'
    address = '10.0.0.80:99,80'
    source_nat = '10.0.0.81'
    proxy_protocol = 1
    backends = [{ endpoint = 'web.test', max_connections = 2 }]";

impl Site {
    /// Lets the name of the backends have this address.
    fn serve_name(&mut self, address: &str) {
        self.running.retain(|(name, _)| name != "dns");
        let words = "dnsmasq -kRh -C /dev/null -u root --pid-file --host-record=web.test";
        self.spawn(SERVER, &format!("{words},{address}"));
        self.running.last_mut().unwrap().0 = "dns".to_owned();
    }

    /// Repeats a command at the second node until it prints these words.
    fn until_said(&self, words: &str, wanted: &str) {
        let words = format!("{PROGRAM} {words} {}", TARGET.replace(".11", ".12"));
        WAIT.every_ms(50).until_ok(|| {
            let said =
                Vec::from_iter(self.rig.attempt("n2", &words).1.split_whitespace()).join(" ");
            if said.contains(wanted) { Ok(()) } else { Err(format!("{words}: {said}")) }
        });
    }

    fn connect(&self) -> TcpStream {
        let attempt = || self.rig.inside(CLIENT, || TcpStream::connect("10.0.0.80:80"));
        WAIT.every_ms(50).until_some("a connection", || attempt().inspect(ask_nginx).ok())
    }
}

#[test]
fn backends_follow_their_name_and_sets_their_feeds_also_without_the_first_node() {
    if !can_use(&["nginx", "dnsmasq", "sysctl", "curl"]) {
        return;
    }
    let mut site = Site::new();
    let list = "off; server { listen 81; root .; } keepalive_timeout 1h; keepalive";
    site.write("nginx.conf", &NGINX.replace("off; keepalive", list));
    site.write("list", "10.0.0.7\n");
    site.spawn(SERVER, "nginx -p . -c nginx.conf -e errors");
    site.serve_name("10.0.0.21");
    site.start_nodes(POOL);
    site.until_status(|_| true);
    let [kept, ended] = [site.connect(), site.connect()];
    for selection in ["web.test", "10.0.0.80:80", "10.0.0.21:80"] {
        site.until_said(&format!("backends {selection}"), "(web.test) unchecked 1 2 of 2");
    }
    assert!(!site.rig.attempt(CLIENT, "curl -sm 0.5 http://10.0.0.80").0);
    // No packet returns the unit of this connection.
    site.until_said(&format!("end tcp {} 10.0.0.80:80", ended.local_addr().unwrap()), "ended");
    drop(site.connect());

    site.running.retain(|(name, _)| name != "n1");
    site.serve_name("10.0.0.22");
    site.until_said("backends", "10.0.0.21 (web.test) unchecked, draining 0 1 of 2");
    let moved = site.connect();
    site.write("list", "");
    site.until_said("sets list", "the answer has no element");
    site.until_said("status", "downloads fail for @clients");
    site.until_said("sets add banned 10.0.0.0/24", "1 element added");
    assert!(site.rig.inside(CLIENT, || TcpStream::connect("10.0.0.80:80")).is_err());
    site.until_said("sets add banned 10.0.0.0/24 --timeout 1", "1 element added");
    drop(site.connect());
    site.until_said("sets add banned 10.0.0.8 --and-open-flows", "0 denied flows ended");
    site.until_said("sets add banned 10.9.9.9", "`except` overrules 10.9.9.9");
    [kept, moved].iter().for_each(ask_nginx);
    site.until_said("backends 10.0.0.21", "no service or backend has this address");
    site.until_said("config show --json", "\"version\": 1");
}
