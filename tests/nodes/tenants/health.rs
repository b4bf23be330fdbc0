//! Health checks of tenants with equal backends, when the answers arrive at another node.

use super::rig::{SERVER, Wire, apply, cluster, tenant, try_apply};
use super::until;
use crate::process::TIMEOUT;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;
use nearstate_test_rig::guards::SetOnDrop;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The file of a tenant with the backends 10.0.0.5:1 and 10.0.0.5:2.
fn file(number: u16) -> String {
    format!(
        "{}[chain]\nfunctions = ['load-balancer']\n[[chain.load_balancer.service]]\n\
         protocol = 'udp'\naddress = '203.0.113.{number}:80'\n\
         check = {{ kind = 'udp', interval_ms = 100, timeout_ms = 1000, fall = 2 }}\n\
         backends = [{{ endpoint = '10.0.0.5:1' }}, {{ endpoint = '10.0.0.5:2' }}]",
        tenant(number).split_once("[chain]").unwrap().0
    )
}

/// The hosts of all tenants, which have one link to the last node.
#[derive(Default)]
struct Backends {
    /// The port that does not answer, by VLAN.
    dead: [AtomicU16; 3],
    has_ended: AtomicBool,
}

impl Backends {
    /// Answers probes, sends the clients' packets, and reports the backend of each.
    fn serve(
        &self,
        mut wires: Vec<Wire>,
        clients: &mpsc::Receiver<Vec<u8>>,
        chosen: &mpsc::Sender<u16>,
    ) {
        while !self.has_ended.load(SeqCst) {
            for (vlan, tuple) in Vec::from_iter(wires.iter_mut().flat_map(Wire::take_tagged)) {
                let (from, to) = (tuple.source, tuple.destination);
                if from.address == SERVER.address {
                    chosen.send(to.port).unwrap();
                } else if self.dead[usize::from(vlan)].load(SeqCst) != to.port {
                    wires[2].push(Inside, &PacketBuilder::udp(to, from).vlan(vlan).build());
                }
            }
            // Three ports have no common bell.
            if let Ok(frame) = clients.recv_timeout(Duration::from_millis(2)) {
                wires[2].push(Outside, &frame);
            }
        }
    }
}

#[test]
fn verdicts_on_equal_backends_stay_with_their_tenants_through_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = cluster(directory.path(), 3, "");
    let wires = Vec::from_iter(nodes.iter().map(Wire::new));
    let ((to_nodes, clients), (chosen, at_backends)) = (mpsc::channel(), mpsc::channel());
    let backend_of = |tenant: u8, port: u16| {
        let (service, began) = (Endpoint::v4([203, 0, 113, tenant], 80), Instant::now());
        loop {
            at_backends.try_iter().for_each(drop);
            to_nodes
                .send(PacketBuilder::udp(Endpoint { port, ..SERVER }, service).build())
                .unwrap();
            // A packet is lost while its shard has no owner.
            match at_backends.recv_timeout(Duration::from_secs(5)) {
                Ok(backend) => return backend,
                Err(_) => assert!(began.elapsed() < TIMEOUT),
            }
        }
    };
    let until_health = |name: &str, wanted: [&str; 2]| {
        until(&nodes[2], &format!("backends --tenant {name}"), |said| {
            let backends = [0, 1].map(|at| &said["services"][0]["backends"][at]);
            let is_agreed = |at: usize| {
                wanted[at] == "down" || backends[at]["failing_probes"] == serde_json::json!({})
            };
            backends.map(|it| &it["health"]) == wanted && is_agreed(0) && is_agreed(1)
        })
    };
    let backends = &Backends::default();
    std::thread::scope(|scope| {
        let _ending = SetOnDrop(&backends.has_ended);
        scope.spawn(move || backends.serve(wires, &clients, &chosen));
        (1..=2).for_each(|number| drop(apply(&nodes[0], &file(number))));
        for name in ["t1", "t2"] {
            until_health(name, ["up", "up"]);
        }
        // Repeated packets put the flows into the flow cache.
        let ports = || (1000..1024).cycle().take(72);
        let first = [1, 2].map(|tenant| Vec::from_iter(ports().map(|it| backend_of(tenant, it))));
        assert!(first.iter().all(|all| all.contains(&1) && all.contains(&2)), "{first:?}");

        backends.dead[1].store(1, SeqCst);
        until_health("t1", ["down", "up"]);
        until(&nodes[1], "status", |said| said.to_string().contains("`--tenant` for t1."));
        WAIT.until("cached flows stay at the dead backend", || {
            ports().all(|port| backend_of(1, port) == 2)
        });
        assert_eq!(Vec::from_iter(ports().map(|port| backend_of(2, port))), first[1]);

        nodes[0].signal(Signal::KILL);
        backends.dead[1].store(0, SeqCst);
        backends.dead[2].store(2, SeqCst);
        until_health("t1", ["up", "up"]);
        until_health("t2", ["up", "down"]);
    });
    let eager = file(1).replace(
        "}, {",
        &format!(
            "}}, {} {{",
            (3..9).map(|port| format!("{{ endpoint = '10.0.0.5:{port}' }},")).collect::<String>()
        ),
    );
    let refused = try_apply(&nodes[2], &eager).stderr;
    assert!(String::from_utf8_lossy(&refused).contains("80 probes a second"), "{refused:?}");
}
