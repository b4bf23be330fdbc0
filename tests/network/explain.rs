//! `nearstate explain` finds the side of real connections, and all their entries.

use crate::rig::{CLIENT, NODES, Rig, SERVER, can_use};
use nearstate_test_rig::node_file;

const BALANCER: &str = r#"
[chain]
functions = ["firewall", "load-balancer"]
[chain.firewall]
rules = ["allow in tcp"]
[[chain.load_balancer.service]]
protocol = "tcp"
address = "198.19.0.80:80"
backends = [{ endpoint = "10.0.0.7:8080" }]
"#;

/// Listens, and accepts no connection. The kernel completes the handshake.
const LISTEN: &str = r"
import signal, socket
s = socket.create_server(('10.0.0.7', 8080))
print('ready', flush=True)
signal.pause()
";
/// Opens a connection, and sends nothing.
const CONNECT: &str = r"
import signal, socket
s = socket.create_connection(('198.19.0.80', 80), 10, ('192.0.2.9', 5000))
print('connected', flush=True)
signal.pause()
";

#[test]
fn an_idle_connection_of_an_outside_client_is_explained_from_the_outside() {
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    let command = rig.configure(1, "af-packet", &node_file::form(1));
    rig.replace_chain(1, BALANCER);
    let path = |name| rig.directory.path().join(name);
    std::fs::write(path("listen.py"), LISTEN).unwrap();
    std::fs::write(path("connect.py"), CONNECT).unwrap();
    let _node = rig.start(NODES, &command);
    let _backend = rig.start(CLIENT, "python3 listen.py");
    let _client = rig.start(SERVER, "python3 connect.py");
    let explain = |words: &str| rig.try_ask(&format!("explain tcp {words}")).1;
    let client = "from the outside: 192.0.2.9:5000 -> 198.19.0.80:80";
    let backend = "from the inside: 10.0.0.7:8080 -> 192.0.2.9:5000";
    for ends in [
        "192.0.2.9:5000 198.19.0.80:80",
        "198.19.0.80:80 192.0.2.9:5000",
        "192.0.2.9:5000 10.0.0.7:8080",
    ] {
        // The client does not wait for the last segment of its handshake to pass.
        let mut tries = core::iter::repeat_with(|| explain(ends)).take(20);
        let said = tries.find(|said| said.contains("it is established")).expect(ends);
        assert!(said.contains(client) && said.contains(backend), "{said}");
        let lifetimes = ["timeout 240 s", "timeout 7440 s"].map(|text| said.matches(text).count());
        assert!(lifetimes == [1, 2] && !said.contains("dropped"), "{said}");
    }
    let unknown = "192.0.2.9:5001 198.19.0.80:80";
    assert!(explain(unknown).contains("(SYN), from the outside: 192.0.2.9:5001"));
    assert!(explain(&format!("{unknown} --side inside")).contains("from the inside: 192.0.2.9"));
}
