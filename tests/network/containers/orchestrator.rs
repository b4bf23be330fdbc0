//! `nearstate orchestrate` with two Docker Engines: a behind its Unix socket, and b behind TLS.

use super::is_whole;
use crate::rig::PROGRAM;
use nearstate_test_needs as needs;
use nearstate_test_rig::command::ip;
use nearstate_test_rig::docker::{BUSYBOX, Engine, IMAGE, PROGRAMS};
use nearstate_test_rig::enclosure::Enclosure;
use nearstate_test_rig::wait::eventually;
use std::path::Path;

/// Makes a CA, and certificates for engine b and for its client. The directory `strange` has
/// another CA.
const CERTIFICATES: &str = "mkdir tls strange; cd tls
    new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \"$@\"; }
    leaf() { new -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \"$@\"; }
    new -subj /CN=ca -out ca.pem -keyout ca.key
    leaf -subj /CN=b -out b.pem -keyout b.key -addext subjectAltName=IP:10.9.0.2
    leaf -subj /CN=client -out cert.pem -keyout key.pem
    cp cert.pem key.pem ../strange
    new -subj /CN=strange -out ../strange/ca.pem -keyout ../strange/ca.key";

/// Makes a host with the address 10.9.0.NUMBER on the bridge of `control`, and with interfaces for
/// three nodes.
fn host(control: &Enclosure, number: u8) -> Enclosure {
    let host = Enclosure::start();
    let [here, there] = [control.pid(), host.pid()];
    ip(&format!("link add h{number} netns {here} type veth peer name lan netns {there}"));
    control.run(&format!("ip link set h{number} master lan up"));
    host.run(&format!(
        "ip address add 10.9.0.{number}/24 dev lan; ip link set lan up
         for name in in1 in2 in3 out1 out2 out3; do
           ip link add $name up type veth peer name $name-peer; ip link set $name-peer up
         done"
    ));
    host
}

fn policy(a: &Engine) -> String {
    format!(
        r#"
        size = {{ min = 3, node-cores = 0.1 }}
        docker.image = "{IMAGE}"
        [[host]]
        name = "a"
        address = "10.9.0.1"
        nodes-max = 3
        engine = "unix://{}"
        [[host]]
        name = "b"
        address = "10.9.0.2"
        nodes-max = 3
        engine = "tcp://10.9.0.2:2376"
        certificates = "tls"
        [node]
        cluster = "test"
        key-file = "cluster.key"
        durability = "disk"
        table-capacity = 1024
        port = {{ kind = "af-packet", inside = "in{{number}}", outside = "out{{number}}" }}
        chain = {{ functions = ["firewall"], firewall.rules = ["allow out any"] }}
        "#,
        a.socket().display()
    )
}

/// An orchestrator in the enclosure `control`.
struct Orchestrator<'a>(&'a Enclosure);

impl<'a> Orchestrator<'a> {
    fn start(control: &'a Enclosure) -> Self {
        let line = format!("echo $$ >own-pid; exec {PROGRAM} orchestrate p.toml");
        control.serve("orchestrator", &line);
        Self(control)
    }

    fn says(&self, words: &str) {
        eventually(|| self.0.attempt(&format!("grep -F '{words}' orchestrator.log")));
    }

    fn kill(self) {
        self.0.run("kill -KILL $(cat own-pid)");
    }
}

/// Returns the names of the running containers, sorted.
fn running(engine: &Engine) -> String {
    engine.host.run("docker ps --format '{{.Names}}' | sort | xargs").trim().to_owned()
}

fn has_three_nodes(a: &Engine) {
    let status = "docker exec nearstate.test.a nearstate status --json";
    eventually(|| is_whole(&a.host.attempt(status)?, 3));
}

#[test]
#[ignore = "long: .ci/long containers"]
fn the_nodes_of_an_engine_that_stops_are_replaced_on_another() {
    if !needs::root() || !needs::programs(&[PROGRAMS, &["openssl"]].concat()) {
        return;
    }
    let control = Enclosure::start();
    control.run("ip link add lan up type bridge; ip address add 10.9.0.100/24 dev lan");
    control.run(&format!("{PROGRAM} key cluster.key\n{CERTIFICATES}"));
    let tls = control.directory().join("tls").display().to_string();
    let tls = format!(
        "-H tcp://10.9.0.2:2376 --tlsverify --tlscacert {tls}/ca.pem --tlscert {tls}/b.pem \
         --tlskey {tls}/b.key"
    );
    let (a, b) = (Engine::start(host(&control, 1), ""), Engine::start(host(&control, 2), &tls));
    std::fs::write(control.directory().join("p.toml"), policy(&a)).unwrap();
    control.run("sed '/^ *certificates/s/tls/strange/' p.toml >q.toml");
    let refused = control.attempt(&format!("{PROGRAM} orchestrate q.toml --stop")).unwrap_err();
    assert!(refused.contains("invalid peer certificate"), "{refused}");
    let first = Orchestrator::start(&control);
    first.says("b did not start: the Docker Engine has no image nearstate:latest");
    first.kill();

    a.build_image(Path::new(PROGRAM));
    b.build_image(Path::new(PROGRAM));
    a.build_busybox();
    let other = "docker run -d --network none --name other --label nearstate.node=a";
    a.host.run(&format!("{other} {BUSYBOX} sleep 1000"));
    let second = Orchestrator::start(&control);
    has_three_nodes(&a);
    assert_eq!(running(&a), "nearstate.test.a nearstate.test.a-2 other");
    assert_eq!(running(&b), "nearstate.test.b");
    second.kill();

    let ids = a.host.run("docker ps -q");
    let third = Orchestrator::start(&control);
    third.says("adopts b");
    third.says("b is ready");
    b.host.run("docker kill nearstate.test.b");
    third.says("b has died (exit code 137)");
    third.says("starts b");
    has_three_nodes(&a);

    b.stop();
    third.says("host b: the Docker Engine at tcp://10.9.0.2:2376 does not answer");
    third.says("adds a-3: it replaces b");
    third.says("a-3 is ready");
    has_three_nodes(&a);
    assert!(a.host.run("docker ps -q").ends_with(&ids), "the other nodes were not restarted");
    b.resume(&tls);
    third.says("host b answers again");
    eventually(|| b.host.attempt("test -z \"$(docker ps -aq)\""));
    third.kill();

    control.run(&format!("{PROGRAM} orchestrate p.toml --stop"));
    assert_eq!(running(&a), "other");
}
