//! Two tenants and the cluster's own chain each have a Linux host 10.0.0.2, and share one server.

use super::trunk::{connect, switch};
use crate::ending::Connection;
use crate::ports::{FORM, counters};
use crate::rig::{NODES, PROGRAM, Rig, Running, SERVER, TARGET, TIMEOUT, WAIT, can_use};
use nearstate_test_rig::guards::KillOnDrop;
use nearstate_test_rig::node_file::NodeFile;
use serde_json::Value;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Instant;

const SERVICE: &str = "192.0.2.9:7000";
/// Three fragments.
const LONG_BYTES: usize = 4000;
const DOWNLOAD_BYTES: usize = 50_000;

/// A tenant. The namespace of its host and the host's cable have its name.
struct Tenant {
    name: &'static str,
    vlan: u16,
    external: &'static str,
    outside: &'static str,
}

const TENANTS: [Tenant; 3] = [
    Tenant { name: "default", vlan: 1, external: "198.19.0.1", outside: "" },
    // The server has no route for this address, and asks for it by ARP.
    Tenant { name: "sharing", vlan: 100, external: "192.0.2.64", outside: "" },
    Tenant {
        name: "apart",
        vlan: 200,
        external: "198.51.100.64",
        outside: "[router.outside]\nvlan = 201\naddresses = ['198.51.100.2/24']\n\
                  routes = ['default via 198.51.100.9']\n",
    },
];

impl Tenant {
    fn cable(&self) -> String {
        format!("to-{}", self.name)
    }

    fn chain(&self) -> String {
        let Self { external, .. } = self;
        format!(
            "[chain]\nfunctions = ['firewall', 'nat']\n[chain.nat]\naddresses = ['{external}']\n"
        )
    }

    /// Returns bytes that only this tenant sends.
    fn text(&self, bytes: usize) -> Vec<u8> {
        self.name.bytes().cycle().take(bytes).collect()
    }
}

/// Lets a host count the IP packets that arrive from an address, before it joins fragments.
fn count_from(rig: &Rig, host: &str, name: &str, source: &str) {
    let table = format!(
        "table ip of_{name} {{\n chain arriving {{\n type filter hook prerouting priority -500\n \
         ip saddr {source} counter\n }}\n}}\n"
    );
    std::fs::write(rig.directory.path().join("counter"), table).unwrap();
    rig.run(host, "nft -f counter");
}

/// Returns the packets and bytes of [`count_from`].
fn counted(rig: &Rig, host: &str, name: &str) -> [u64; 2] {
    let said = rig.run(host, &format!("nft list table ip of_{name}"));
    let mut words = said.split_whitespace().skip_while(|word| *word != "packets");
    [(); 2].map(|()| words.nth(1).unwrap().parse().unwrap())
}

/// Starts the switch and a node with the tenants. All attachments are on one trunk.
fn start(rig: &Rig) -> Vec<Running> {
    connect(rig, "shared", SERVER, "e", "192.0.2.9");
    connect(rig, "private", SERVER, "f", "198.51.100.9");
    rig.run(SERVER, "ip route add 198.19.0.1 via 192.0.2.2");
    for tenant @ Tenant { name, external, .. } in &TENANTS {
        rig.add_host(name);
        connect(rig, &tenant.cable(), name, "e", "10.0.0.2");
        rig.run(name, "ip route add default via 10.0.0.1");
        count_from(rig, name, name, "192.0.2.9");
        count_from(rig, SERVER, name, external);
    }
    let cables = TENANTS.each_ref().map(Tenant::cable);
    let inside = cables.iter().zip(&TENANTS).map(|(cable, tenant)| (cable.as_str(), tenant.vlan));
    let mut running =
        switch(rig, &Vec::from_iter(inside.chain([("shared", 99), ("private", 201)])));

    let directory = rig.directory.path();
    let inside = "addresses = ['10.0.0.1/24']\n";
    let rest = &format!(
        "pipes = 2\n{}\n[router.inside]\n{inside}[router.outside]\nvlan = 99\n\
         addresses = ['192.0.2.2/24']\nroutes = ['default via 192.0.2.9']\n{}",
        rig.timing,
        TENANTS[0].chain()
    );
    let node = NodeFile {
        listen: "127.0.0.1:7001".to_owned(),
        table_capacity: 4096,
        port: "{ kind = 'af-packet', inside = 'eth1', outside = 'eth1' }".to_owned(),
        rest,
        ..NodeFile::new("network", "n1", directory, FORM)
    };
    std::fs::write(directory.join("n1.toml"), node.to_string()).unwrap();
    running.push(rig.start(NODES, &format!("{PROGRAM} node --config n1.toml")));
    TENANTS[1..].iter().for_each(|tenant| apply(rig, tenant, "", &tenant.chain()));
    running
}

fn apply(rig: &Rig, Tenant { name, vlan, outside, .. }: &Tenant, quota: &str, chain: &str) {
    let file = format!(
        "name = '{name}'\n[quota]\nentries = 800\n{quota}\n[router.inside]\nvlan = {vlan}\n\
         addresses = ['10.0.0.1/24']\n{outside}{chain}"
    );
    std::fs::write(rig.directory.path().join("tenant.toml"), file).unwrap();
    rig.ask("tenant apply tenant.toml");
}

/// The UDP flows of all hosts, which have the same addresses and ports.
struct Flows {
    hosts: [UdpSocket; 3],
    server: UdpSocket,
}

impl Flows {
    fn open(rig: &Rig) -> Self {
        let bind = |host, address| {
            let socket = rig.inside(host, || UdpSocket::bind(address).unwrap());
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket
        };
        let hosts = TENANTS.each_ref().map(|tenant| bind(tenant.name, "10.0.0.2:4000"));
        Self { hosts, server: bind(SERVER, SERVICE) }
    }

    /// Sends a datagram of a tenant to the server and back.
    fn echo(&self, at: usize, bytes: usize) {
        let (tenant, host, mut got) = (&TENANTS[at], &self.hosts[at], [0; 2 * LONG_BYTES]);
        let text = tenant.text(bytes);
        host.send_to(&text, SERVICE).unwrap();
        let (length, from) = self.server.recv_from(&mut got).expect(tenant.name);
        assert_eq!((&got[..length], from.ip().to_string()), (&text[..], tenant.external.into()));
        self.server.send_to(&text, from).unwrap();
        let length = host.recv(&mut got).expect(tenant.name);
        assert_eq!(got[..length], text, "{}", tenant.name);
    }

    fn nothing_else_has_arrived(&self) {
        for socket in self.hosts.iter().chain([&self.server]) {
            socket.set_nonblocking(true).unwrap();
            assert_eq!(socket.recv(&mut [0]).map_err(|it| it.kind()), Err(ErrorKind::WouldBlock));
        }
    }
}

fn download(rig: &Rig, listener: &TcpListener, tenant: &Tenant) {
    let service: SocketAddr = SERVICE.parse().unwrap();
    let mut client =
        rig.inside(tenant.name, || TcpStream::connect_timeout(&service, TIMEOUT).unwrap());
    let (mut served, from) = listener.accept().unwrap();
    assert_eq!(from.ip().to_string(), tenant.external);
    let (text, mut got) = (&tenant.text(DOWNLOAD_BYTES), Vec::new());
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || served.write_all(text).unwrap());
        client.read_to_end(&mut got).unwrap();
    });
    assert!(got == *text, "{} got another download", tenant.name);
}

/// Waits until the usage of a tenant is what its host and the server have counted.
fn usage_is_that_of_the_hosts(rig: &Rig, name: &str) {
    WAIT.every_ms(100).until_ok(|| {
        let words = format!("{PROGRAM} usage --json --from 2020-01-01 --tenant {name} {TARGET}");
        let sheet: Value = serde_json::from_str(&rig.run(NODES, &words)).unwrap();
        let keys = [["packets_out", "bytes_out"], ["packets_in", "bytes_in"]];
        let metered = keys.map(|both| both.map(|key| sheet["lines"][0][key].as_u64().unwrap_or(0)));
        let arrived = [SERVER, name].map(|host| counted(rig, host, name));
        if metered != arrived {
            return Err(format!("{name}: metered {metered:?}, arrived {arrived:?}"));
        }
        assert!(arrived[1][1] > DOWNLOAD_BYTES as u64);
        Ok(())
    });
}

#[test]
fn equal_hosts_of_tenants_get_only_their_own_packets_also_in_the_kernel_path() {
    if !can_use(&["nft", "ping", "ethtool", "ovs-vswitchd", "sysctl"])
        || !nearstate_test_needs::tcx()
    {
        return;
    }
    let rig = Rig::new(0);
    let _running = start(&rig);
    // Each host has its own Ethernet address, and takes no frame for that of another.
    for address in ["10.0.0.1", "192.0.2.9"] {
        TENANTS
            .iter()
            .for_each(|it| drop(rig.run(it.name, &format!("ping -n -c 1 -w 60 {address}"))));
    }

    let flows = Flows::open(&rig);
    let in_kernel = || counters(&rig)["kernel_packets"].as_u64().unwrap_or(0);
    let enters_kernel = |at: usize| {
        let began = Instant::now();
        loop {
            let before = in_kernel();
            // Short frames may get padding, which is no usage.
            (0..20).for_each(|turn| flows.echo(at, 1 + turn));
            // Both directions have their lines then.
            if in_kernel() > before + 20 {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "{:#}", counters(&rig));
        }
    };
    (0..3).for_each(enters_kernel);
    (0..60).for_each(|turn| flows.echo(turn % 3, 100));
    let explain = format!("{PROGRAM} explain udp 10.0.0.2:4000 {SERVICE} --tenant apart {TARGET}");
    let said = rig.run(NODES, &explain);
    assert!(said.contains("in the kernel") && said.contains("as 198.51.100.64:"), "{said}");

    // A rate takes a tenant out of the kernel at once, and the others stay there.
    apply(&rig, &TENANTS[2], "packets_per_s = 100000", &TENANTS[2].chain());
    let before = in_kernel();
    (0..40).for_each(|_| flows.echo(2, 100));
    assert_eq!(in_kernel(), before, "the kernel has forwarded packets of a tenant with a rate");
    apply(&rig, &TENANTS[2], "", &TENANTS[2].chain());
    (0..3).for_each(enters_kernel);

    (0..6).for_each(|turn| flows.echo(turn % 3, LONG_BYTES));
    let listener = rig.inside(SERVER, || TcpListener::bind(SERVICE).unwrap());
    TENANTS.iter().for_each(|tenant| download(&rig, &listener, tenant));
    TENANTS.iter().for_each(|tenant| usage_is_that_of_the_hosts(&rig, tenant.name));
    flows.nothing_else_has_arrived();
}

#[test]
fn end_resets_only_the_connection_of_its_tenant() {
    if !can_use(&["nft", "ethtool", "ovs-vswitchd", "sysctl"]) {
        return;
    }
    let rig = Rig::new(0);
    let _running = start(&rig);
    let listener = rig.inside(SERVER, || TcpListener::bind(SERVICE).unwrap());
    let mut open =
        Vec::from(TENANTS.map(|it| (it.name, Connection::open(&rig, it.name, SERVICE, &listener))));
    while let Some((name, connection)) = open.pop() {
        rig.ask(&format!("end --host 10.0.0.2 --tenant {name}"));
        connection.until_reset();
        open.iter().for_each(|(_, other)| other.talk());
    }
}

/// Returns a chain with one service for each kind of check. Source NAT has the router's address.
fn checked_services(tenant: &Tenant) -> String {
    let service = |(protocol, port, check): (&str, u16, &str)| {
        format!(
            "[[chain.load_balancer.service]]\nprotocol = '{protocol}'\n\
             address = '{}:{port}'\nbackends = [{{ endpoint = '10.0.0.2:{port}' }}]\n\
             check = {{ {check}, interval_ms = 100, fall = 1, rise = 1 }}\n{}",
            tenant.external,
            if tenant.outside.is_empty() { "source_nat = ['10.0.0.1']\n" } else { "" }
        )
    };
    let services = [
        ("tcp", 80, "kind = 'tcp'"),
        ("tcp", 81, "kind = 'http'"),
        ("tcp", 443, "kind = 'https'"),
        ("udp", 53, "kind = 'udp', send = 'ping', expect = 'ping'"),
    ];
    format!("[chain]\nfunctions = ['load-balancer']\n{}", services.map(service).concat())
}

/// Waits until each backend of a tenant is up, or down for this reason.
fn until_health(rig: &Rig, tenant: &Tenant, reasons: [Option<&str>; 4]) {
    WAIT.until_ok(|| {
        let words = format!("{PROGRAM} backends --json --tenant {} {TARGET}", tenant.name);
        let report: Value = serde_json::from_str(&rig.attempt(NODES, &words).1).unwrap_or_default();
        let has = |(at, reason): (usize, Option<&str>)| {
            let backend = &report["services"][at]["backends"][0];
            backend["health"] == reason.map_or("up", |_| "down")
                && backend["reason"].as_str() == reason
        };
        let is_so = reasons.into_iter().enumerate().all(has);
        if is_so { Ok(()) } else { Err(format!("{}: {report:#}", tenant.name)) }
    });
}

/// Starts the backends of a tenant. The long certificate takes several segments.
fn start_backends(rig: &Rig, tenant: &Tenant, status: u16) -> [Running; 4] {
    let directory = rig.directory.path();
    std::fs::write(directory.join(tenant.name), format!("HTTP/1.0 {status} Text\r\n\r\n")).unwrap();
    [
        "socat TCP-LISTEN:80,fork,reuseaddr PIPE".to_owned(),
        format!("socat TCP-LISTEN:81,fork,reuseaddr OPEN:{}!!/dev/null", tenant.name),
        "openssl s_server -quiet -www -accept 443 -key key -cert cert".to_owned(),
        "socat UDP-RECVFROM:53,fork PIPE".to_owned(),
    ]
    .map(|words| Running {
        child: rig.command(tenant.name, &words).spawn().unwrap().into(),
        line: words,
    })
}

#[test]
fn equal_backends_of_two_tenants_have_their_own_health() {
    if !can_use(&["nft", "ethtool", "ovs-vswitchd", "sysctl", "socat", "openssl"]) {
        return;
    }
    let rig = Rig::new(0);
    let _running = start(&rig);
    let names = Vec::from_iter((0..200).map(|it| format!("DNS:host-{it}.example"))).join(",");
    let make = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout key -out cert";
    rig.run(NODES, &format!("{make} -addext subjectAltName={names}"));
    let [_, sharing, apart] = &TENANTS;
    for tenant in [sharing, apart] {
        rig.run(NODES, &format!("{PROGRAM} tenant remove {} {TARGET}", tenant.name));
        apply(&rig, tenant, "", &checked_services(tenant));
    }
    let (refused, silent) = (Some("connection refused"), Some("no answer in time"));
    let first = start_backends(&rig, sharing, 200);
    until_health(&rig, sharing, [None; 4]);
    until_health(&rig, apart, [refused, refused, refused, silent]);
    let _second = start_backends(&rig, apart, 503);
    drop(first);
    until_health(&rig, apart, [None, Some("HTTP status 503"), None, None]);
    until_health(&rig, sharing, [refused, refused, refused, silent]);
}

#[test]
fn a_tenant_resolves_and_downloads_only_in_its_own_network() {
    if !can_use(&["nft", "ethtool", "ovs-vswitchd", "sysctl", "socat", "dnsmasq"]) {
        return;
    }
    let rig = Rig::new(0);
    let _running = start(&rig);
    let tenant = &TENANTS[1];
    let directory = rig.directory.path();
    // Both answers take many segments.
    let hosts = (0..1000).map(|it| format!("10.9.{}.{} many.test\n", it / 250, it % 250));
    let hosts = hosts.collect::<String>() + "10.0.0.2 list.test\n127.0.0.1 host.test\n";
    std::fs::write(directory.join("hosts"), hosts).unwrap();
    let body = "# comment\n".repeat(30_000) + "10.7.7.7\n";
    let list = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    std::fs::write(directory.join("list"), list).unwrap();
    let _servers = [
        "socat -t60 TCP-LISTEN:80,fork,reuseaddr OPEN:list!!/dev/null",
        &format!("dnsmasq -kRh -C /dev/null -u root --pid-file -H {}/hosts", directory.display()),
    ]
    .map(|words| KillOnDrop(rig.command(tenant.name, words).spawn().unwrap()));
    let of_operator = [NODES, SERVER, "default"]
        .map(|host| rig.inside(host, || TcpListener::bind("0.0.0.0:80")).unwrap());
    let set = |host| format!("[[chain.set]]\nname = '{host}'\nurl = 'http://{host}'\n");
    let chain =
        tenant.chain().replace("'nat']", "'nat', 'load-balancer']\ndns.servers = ['10.0.0.2']")
            + &["list.test", "host.test", "192.0.2.9"].map(set).concat()
            + "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '192.0.2.64:80'\n\
           backends = [{ endpoint = 'many.test:80' }]\n";
    apply(&rig, tenant, "", &chain);
    WAIT.every_ms(50).until_ok(|| {
        let said = ["sets list --json", "sets show list.test", "backends"]
            .map(|words| rig.try_ask(&format!("{words} --tenant {}", tenant.name)).1)
            .concat();
        let wanted = ["10.7.7.7", "127.0.0.1:80: ", "192.0.2.9:80: ", "it has 1000 addresses"];
        if wanted.iter().all(|it| said.contains(it)) { Ok(()) } else { Err(said) }
    });
    for listener in of_operator {
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
    assert!(rig.try_ask("status").1.contains("many.test"));
}
