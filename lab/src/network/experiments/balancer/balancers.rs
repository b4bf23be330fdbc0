//! The two systems, with equal services: haproxy with keepalived on two hosts, and three nodes.

use super::clients::{POSTGRES, Question, REDIS, WEB};
use super::site::{BACKENDS, BALANCERS, SERVICE, Site};
use crate::network::error::LabError;
use crate::network::system_under_test::{Daemon, System, until};
use serde_json::Value;

/// Each service has its question as its check.
const SERVICES: [Question; 3] = [POSTGRES, REDIS, WEB];
const INTERVAL_MS: u32 = 500;
const RETRIES: u32 = 2;

/// Starts a system. A cluster has all its replicas afterwards.
pub(super) fn start(site: &Site<'_>, system: System) -> Result<Vec<Daemon>, LabError> {
    if system == System::Cluster { start_nodes(site, &services()) } else { start_pair(site) }
}

fn hex(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect()
}

fn start_pair(site: &Site<'_>) -> Result<Vec<Daemon>, LabError> {
    let service = |Question { port, send, good, .. }| {
        format!(
            "listen s{port}\nbind :{port}\noption tcp-check\ntcp-check send-binary {}\n\
             tcp-check expect binary {}\n{}",
            hex(send),
            hex(good),
            BACKENDS.map(|it| format!("server {it} {it}:{port}\n")).concat()
        )
    };
    let haproxy = format!(
        "global\nmaxconn 400\ndefaults\nmode tcp\nbalance roundrobin\nretries {RETRIES}\n\
         option redispatch 1\ntimeout connect 1s\ntimeout client 1m\ntimeout server 1m\n\
         default-server check inter {INTERVAL_MS} on-marked-down shutdown-sessions\n{}",
        SERVICES.map(service).concat()
    );
    site.write("haproxy.cfg", &haproxy)?;
    let mut daemons = start_keepalived(site, "advert_int 1")?;
    for host in BALANCERS.into_iter().take(daemons.len()) {
        daemons.push(site.start(host, &format!("haproxy-{host}"), "haproxy -db -f haproxy.cfg")?);
    }
    Ok(daemons)
}

/// Lets the first two hosts share the service's address, with these lines for the timing.
pub(super) fn start_keepalived(site: &Site<'_>, timing: &str) -> Result<Vec<Daemon>, LabError> {
    let mut daemons = Vec::new();
    for (host, priority) in BALANCERS.into_iter().zip([200, 199]) {
        let text = format!(
            "vrrp_instance service {{\n interface eth0\n virtual_router_id 51\n \
             priority {priority}\n {timing}\n virtual_ipaddress {{\n  {SERVICE}/24\n }}\n}}\n"
        );
        site.write(&format!("{host}.conf"), &text)?;
        let file = format!("{}/{host}", site.directory());
        let words = format!("keepalived -nlP -f {file}.conf -p {file}.pid -r {file}.vrrp.pid");
        daemons.push(site.start(host, &format!("keepalived-{host}"), &words)?);
    }
    Ok(daemons)
}

fn services() -> String {
    let service = |Question { port, send, good, .. }| {
        format!(
            "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{SERVICE}:{port}'\n\
             source_nat = '10.0.0.81'\nmethod = 'round-robin'\nretries = {RETRIES}\n\
             backends = [{}]\ncheck = {{ send = 'hex: {}', expect = 'hex: {}', \
             interval_ms = {INTERVAL_MS}, starts_down = true, when_all_down = 'reject' }}\n",
            BACKENDS.map(|it| format!("{{ endpoint = '{it}:{port}' }}")).join(", "),
            hex(send),
            hex(good),
        )
    };
    SERVICES.map(service).concat()
}

fn node_file(site: &Site<'_>, node: u16, services: &str) -> String {
    let files = site.directory();
    let start = if node == 1 { "form.shards = 3" } else { "join.seeds = ['10.0.0.11:7001']" };
    format!(
        "name = 'n{node}'\ncluster = 'lab'\nlisten = '10.0.0.1{node}:7001'\nstart.{start}\n\
         key-file = '{files}/key'\ndirectory = '{files}/n{node}'\n\
         state-directory = '{files}/n{node}'\nshared-memory-reads = false\n\
         timing = {{ election-min-ms = 100, election-max-ms = 150 }}\n\
         port = {{ kind = 'auto', inside = 'eth0' }}\n\
         router.inside.addresses = ['10.0.0.81/24']\n[chain]\nfunctions = ['load-balancer']\n{}",
        services
    )
}

pub(super) fn start_nodes(site: &Site<'_>, services: &str) -> Result<Vec<Daemon>, LabError> {
    site.run(BALANCERS[0], "nearstate key key")?;
    let mut daemons = Vec::new();
    for (host, node) in BALANCERS.into_iter().zip(1..) {
        site.write(&format!("{host}.toml"), &node_file(site, node, services))?;
        let words = format!("nearstate node --config {host}.toml");
        daemons.push(site.start(host, &host.to_string(), &words)?);
    }
    let words = "nearstate status --json --node 10.0.0.11:7001 --cluster lab --key-file key";
    until("the cluster", || {
        let output = site.command(BALANCERS[0], words).output();
        let output = output.map_err(LabError::file("nearstate"))?.stdout;
        let status: Value = serde_json::from_slice(&output).unwrap_or_default();
        let shards = status["nodes"][2]["shards"].as_array();
        Ok(shards.is_some_and(|all| all.iter().all(|it| !it["voters"][2].is_null())))
    })?;
    Ok(daemons)
}
