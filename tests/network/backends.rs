//! Nodes probe real servers, and real clients follow their verdicts and counts.
//!
//! The rig's inside host has the backends, and its outside host the clients.

use crate::cluster::until_whole;
use crate::ports::counters;
use crate::rig::{
    CLIENT, NODES, PROGRAM, Rig, Running, SERVER, TARGET, TIMEOUT, WAIT, can_use, form_or_join,
};
use nearstate_test_rig::wait::eventually;
use serde_json::{Value, json};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The checks have a port of their own, so a backend can fail them and still answer its clients.
const CHAIN: &str = r#"[chain]
functions = ["load-balancer"]
[[chain.load_balancer.service]]
protocol = "tcp"
address = "198.19.0.80:80"
method = "least-connections"
backends = [{ endpoint = "10.0.0.7:7000" }, { endpoint = "10.0.0.8:7000", weight = 1 }]
check = { kind = "http", path = "/up", port = 8000, interval_ms = 100, when_all_down = "reject" }
"#;
/// Answers each byte with the last byte of its address. It is up while a file has that number.
const BACKENDS: &str = r"
import os, socketserver as s, threading
class Backend(s.BaseRequestHandler):
    def handle(self):
        address, port = self.request.getsockname()
        while self.request.recv(999):
            status = b'HTTP/1.0 %d X\r\n\r\n' % (200 if os.path.exists(address[-1]) else 503)
            self.request.send(status if port == 8000 else bytes([int(address[-1])]))
s.ThreadingTCPServer.request_queue_size = 64
s.ThreadingTCPServer.handle_error = lambda *reset: None
for port in 7000, 8000:
    threading.Thread(target=s.ThreadingTCPServer(('', port), Backend).serve_forever).start()
print('ready', flush=True)
threading.Event().wait()
";

struct Site {
    nodes: Vec<Running>,
    _backends: Running,
    rig: Rig,
}

impl Site {
    fn start(nodes: usize) -> Self {
        let rig = Rig::new(nodes);
        std::fs::write(rig.directory.path().join("backends.py"), BACKENDS).unwrap();
        let start = |node| {
            let command = rig.configure(node, "af-packet", &form_or_join(node, 1));
            let api = format!("[api]\nlisten = '127.0.0.1:844{node}'\ntls = 'off'\n");
            rig.replace_chain(node, &(api + CHAIN));
            rig.start(NODES, &command)
        };
        let nodes = (1..=nodes).map(start).collect();
        Self { nodes, _backends: rig.start(CLIENT, "python3 backends.py"), rig }
    }

    /// Gives the nodes' host a link of its own to the backends.
    fn connect_probers(&self) {
        let (rig, peer) = (&self.rig, self.rig.name(CLIENT));
        rig.run(NODES, &format!("ip link add probes type veth peer name probes netns {peer}"));
        for (host, address) in [(NODES, "10.9.0.1/24"), (CLIENT, "10.9.0.2/24")] {
            rig.run(host, &format!("ip addr add {address} dev probes"));
            rig.run(host, "ip link set probes up");
        }
        rig.run(NODES, "ip route add 10.0.0.0/24 via 10.9.0.2");
    }

    fn backends(&self, flags: &str) -> (bool, String) {
        self.rig.try_ask(&format!("backends {flags}"))
    }

    /// Waits until the backends have these values under a key.
    fn until(&self, key: &str, expected: &Value) {
        WAIT.every_ms(50).until_ok(|| {
            let (_, said) = self.backends("--json");
            let report: Value = serde_json::from_str(&said).unwrap_or_default();
            let found = json!([0, 1].map(|at| &report["services"][0]["backends"][at][key]));
            if found == *expected {
                Ok(())
            } else {
                Err(format!("{key} is not {expected}: {said}"))
            }
        });
    }

    fn until_backends_are_reset(&self) {
        eventually(|| match self.rig.run(CLIENT, "ss -Htn state established sport 7000") {
            open if open.trim().is_empty() => Ok(()),
            open => Err(open),
        });
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream = self.rig.inside(SERVER, || TcpStream::connect("198.19.0.80:80"))?;
        stream.set_read_timeout(Some(TIMEOUT)).map(|()| stream)
    }
}

/// Returns the number of a connection's backend.
fn backend_of(mut stream: &TcpStream) -> io::Result<u8> {
    let mut answer = [0];
    stream.write_all(b"?")?;
    stream.read_exact(&mut answer).map(|()| answer[0])
}

fn until_reset(stream: &TcpStream) {
    // The verdict may fall between an ACK and its answer. Only a further segment gets the reset.
    stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let began = Instant::now();
    let answers = core::iter::from_fn(|| (began.elapsed() < TIMEOUT).then(|| backend_of(stream)));
    let mut errors = answers.filter_map(|answer| Some(answer.err()?.kind()));
    assert_eq!(
        errors.find(|kind| *kind != ErrorKind::WouldBlock),
        Some(ErrorKind::ConnectionReset)
    );
}

#[test]
fn a_connection_in_the_kernel_is_reset_when_its_backend_fails() {
    if !can_use(&["python3", "sysctl", "curl"]) || !nearstate_test_needs::tcx() {
        return;
    }
    let site = Site::start(1);
    let blind = json!({ "n1": "the node's host has no route to it" });
    site.until("failing_probes", &json!([blind, blind]));
    site.until("health", &json!(["unknown", "unknown"]));
    let status = |flags| site.rig.try_ask(&format!("status {flags}"));
    let (is_good, said) = status("--strict");
    assert!(!is_good && said.contains("health checks fail"), "{said}");
    site.rig.run(CLIENT, "touch 7");
    site.connect_probers();
    site.until("health", &json!(["up", "down"]));
    let (stream, began) = (site.connect().unwrap(), Instant::now());
    while counters(&site.rig)["kernel_packets"].as_u64() < Some(100) {
        (0..50).for_each(|_| assert_eq!(backend_of(&stream).unwrap(), 7));
        assert!(began.elapsed() < TIMEOUT);
    }
    site.rig.run(CLIENT, "rm 7");
    until_reset(&stream);
    site.until_backends_are_reset();
    let (is_good, said) = status("");
    assert!(is_good && said.contains("All backends of tcp 198.19.0.80:80"), "{said}");
    assert!(!status("--strict").0);
    assert_eq!(site.connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let (is_good, said) = site.backends("");
    assert!(!is_good && said.contains("HTTP status 503") && said.contains("rejected"), "{said}");
    let mut create =
        site.rig.command(NODES, &format!("{PROGRAM} token create test --role reader {TARGET}"));
    let token = String::from_utf8(create.output().unwrap().stdout).unwrap();
    for path in ["v1/backends", "backends"] {
        let said = site
            .rig
            .run(NODES, &format!("curl -sS --oauth2-bearer {token} http://127.0.0.1:8441/{path}"));
        assert!(said.contains("HTTP status 503") && said.contains("rejected"), "{said}");
    }
}

#[test]
fn both_ends_get_a_reset_when_a_backend_is_removed_and_a_service_without_one_refuses() {
    if !can_use(&["python3", "sysctl", "ss"]) {
        return;
    }
    let site = Site::start(1);
    let apply = |backend: &str| {
        let service = CHAIN.split_once("method").unwrap().0;
        let document = format!("{service}backends = [{{ endpoint = {backend} }}]");
        std::fs::write(site.rig.directory.path().join("new"), document).unwrap();
        site.rig.ask("config apply new");
    };
    apply("'10.0.0.7:7000'");
    let stream = site.connect().unwrap();
    assert_eq!(backend_of(&stream).unwrap(), 7);
    apply("'10.0.0.8:7000', weight = 0");
    until_reset(&stream);
    site.until_backends_are_reset();
    assert_eq!(site.connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn verdicts_counts_and_drains_outlast_a_prober() {
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let mut site = Site::start(3);
    site.rig.run(CLIENT, "touch 7");
    site.connect_probers();
    until_whole(&site.rig);
    site.until("health", &json!(["up", "down"]));
    let open = |site: &Site, count| (0..count).map(|_| site.connect().unwrap()).collect::<Vec<_>>();
    let old = open(&site, 24);
    site.until("connections", &json!([24, 0]));

    site.rig.steer(&[1, 2]);
    site.nodes.pop();
    site.rig.run(CLIENT, "touch 8");
    site.until("health", &json!(["up", "up"]));
    // `backends` counts anew, but pipes get the counts only with their next round. Without those, a
    // pipe takes the backends in turn.
    let new = eventually(|| {
        site.until("connections", &json!([24, 0]));
        let new = open(&site, 4);
        let chosen = Vec::from_iter(new.iter().map(|stream| backend_of(stream).unwrap()));
        if chosen == [8; 4] { Ok(new) } else { Err(format!("the backends are {chosen:?}")) }
    });
    site.until("connections", &json!([24, 4]));
    site.rig.run(CLIENT, "rm 7");
    old.iter().for_each(until_reset);

    assert!(site.backends("--wait-drained").1.contains("first give it the weight 0"));
    let drained = CHAIN.replace("weight = 1", "weight = 0");
    std::fs::write(site.rig.directory.path().join("drained"), drained).unwrap();
    site.rig.ask("config apply drained");
    site.until("connections", &json!([0, 4]));
    assert!(site.backends("10.0.0.8").1.contains("up, draining"));
    new.into_iter().for_each(|stream| assert_eq!(backend_of(&stream).unwrap(), 8));
    site.until("connections", &json!([0, 0]));
    let (is_good, said) = site.backends("10.0.0.8:7000 --wait-drained");
    assert!(is_good && said.contains("up, drained") && !said.contains("10.0.0.7"), "{said}");
}
