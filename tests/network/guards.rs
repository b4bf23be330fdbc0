//! Linux's TCP passes three nodes with limits, a half-open budget and window checks.

use crate::cluster::until_whole;
use crate::rig::{
    CLIENT, NODES, PROGRAM, Rig, Running, SERVER, TARGET, TIMEOUT, WAIT, can_use, form_or_join,
};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

const GUARDS: &str = r#"
half_open = { budget = 20, timeout_s = 3 }
tcp_window = { slack_bytes = 100000 }
[[chain.firewall.limit]]
name = "server"
match = "out tcp port 8000"
per = "destination"
connections = 2
rate = 1000
action = "reject"
"#;
const SERVERS: [&str; 2] = ["192.0.2.9:8000", "[2001:db8:2::9]:8000"];
const BYTES: usize = 1_000_000;

/// Sends a reset for an open connection, with a number half way round from the next one.
const STRAY_RESET: &str = r"
import socket, struct
server = ('2001:db8:2::9', 8000)
raw = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_TCP)
raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_CHECKSUM, 16)
raw.settimeout(60)
s = socket.create_connection(server, 60)
own, port = s.getsockname()[1], 0
while port != own:
    port, number = struct.unpack('!2xH4xI', raw.recv(100)[:12])
raw.sendto(struct.pack('!HHIIBB6x', own, 8000, number ^ 1 << 31, 0, 0x50, 4), (server[0], 0))
";
/// Opens connections to an address at which the server's namespace discards them.
const UNANSWERED: &str = r"
import socket
for port in range(1000, 1200):
    with socket.socket() as s:
        s.setblocking(False)
        s.connect_ex(('203.0.113.1', port))
";

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(rig: &Rig, listener: &TcpListener, to: &str) -> io::Result<Self> {
        let to: SocketAddr = to.parse().unwrap();
        let client = rig.inside(CLIENT, || TcpStream::connect_timeout(&to, TIMEOUT))?;
        // A lost last ACK would leave the server waiting, but the client repeats data.
        (&client).write_all(b"?")?;
        let (server, _) = listener.accept()?;
        for end in [&client, &server] {
            end.set_read_timeout(Some(TIMEOUT))?;
            end.set_write_timeout(Some(TIMEOUT))?;
        }
        (&server).read_exact(&mut [0])?;
        Ok(Self { client, server })
    }

    /// Sends data in both directions at once.
    fn exchange(&self, bytes: usize) {
        std::thread::scope(|scope| {
            for mut end in [&self.client, &self.server] {
                scope.spawn(move || end.write_all(&vec![7; bytes]).unwrap());
                scope.spawn(move || end.read_exact(&mut vec![0; bytes]).unwrap());
            }
        });
    }

    fn close(self) {
        for (from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.shutdown(Shutdown::Write).unwrap();
            assert_eq!(to.read(&mut [0]).unwrap(), 0);
        }
    }
}

fn start(rig: &Rig, node: usize) -> Running {
    let command = rig.configure(node, "af-packet", &form_or_join(node, 3));
    rig.edit(node, |text| text + GUARDS);
    rig.start(NODES, &command)
}

/// Routes the client's packets to one node, and the server's to another.
fn steer_apart(rig: &Rig, outbound: usize, inbound: usize) {
    rig.steer(&[inbound]);
    for (to, gateway) in [("0.0.0.0/0", "10.0.0.1"), ("::/0", "2001:db8:1::1")] {
        rig.run(CLIENT, &format!("ip route replace {to} via {gateway} dev n{outbound} onlink"));
    }
}

/// Returns the drops of a class at all nodes.
fn drops(rig: &Rig, class: &str) -> u64 {
    let (_, said) = rig.try_ask("status --json");
    let status: serde_json::Value = serde_json::from_str(&said).expect(&said);
    let nodes = status["nodes"].as_array().expect(&said).iter();
    nodes.filter_map(|node| node["counters"][format!("drop:{class}")].as_u64()).sum()
}

fn run_until_dropped(rig: &Rig, script: &str, class: &str, count: u64) {
    std::fs::write(rig.directory.path().join("script.py"), script).unwrap();
    rig.run(CLIENT, "python3 script.py");
    WAIT.until(&format!("fewer than {count} drops as {class}"), || drops(rig, class) >= count);
}

#[test]
fn real_tcp_passes_all_guards_on_asymmetric_paths_and_after_a_kill() {
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(3);
    let mut nodes = [1, 2, 3].map(|node| start(&rig, node));
    until_whole(&rig);
    steer_apart(&rig, 2, 3);
    let listener = rig.inside(SERVER, || TcpListener::bind("[::]:8000").unwrap());
    let open = |to| Connection::open(&rig, &listener, to);
    let is_full = || open(SERVERS[0]).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused);
    let lasting = SERVERS.map(|to| open(to).unwrap());
    let exchange = |bytes| lasting.iter().for_each(|connection| connection.exchange(bytes));
    let second = open(SERVERS[0]).unwrap();
    assert!(is_full());
    exchange(BYTES);
    assert_eq!(drops(&rig, "tcp-state"), 0);

    nodes[2].child.kill().unwrap();
    steer_apart(&rig, 1, 2);
    exchange(BYTES);
    assert!(is_full());
    second.close();
    let third = open(SERVERS[0]).unwrap();
    assert!(is_full());
    let flow = format!("tcp {} {} {TARGET}", third.client.local_addr().unwrap(), SERVERS[0]);
    let (_, said) = rig.attempt(NODES, &format!("{PROGRAM} explain {flow}"));
    assert!(said.contains("with window checks") && !said.contains("dropped"), "{said}");
    // A shard that no flow has used may still lack its new owner. Then `end` asks for a retry.
    let mut all = String::new();
    WAIT.until_ok(|| {
        let (_, said) = rig.attempt(NODES, &format!("{PROGRAM} end {flow}"));
        all += &said;
        if said.contains("no owner answers") { Err(said) } else { Ok(()) }
    });
    assert!(all.contains("ended: the flow") && all.contains("ended: the unit of a limit"), "{all}");

    run_until_dropped(&rig, UNANSWERED, "rule-denied", 100);
    exchange(1000);
    // The client repeats its SYN until the budget has room. It gets the unit of the ended flow.
    open(SERVERS[0]).unwrap().close();
    assert_eq!(drops(&rig, "tcp-state"), 0);
    run_until_dropped(&rig, STRAY_RESET, "tcp-state", 1);
}
