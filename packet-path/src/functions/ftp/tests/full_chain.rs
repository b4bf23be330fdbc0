//! Conversations through chains with all shipped features, which share the bounds of one packet.

use super::session::{Host, Mode, Session};
use crate::extension::TestCluster;
use crate::functions::branches::hosts::service;
use crate::functions::expected::test_network::{Network, end};
use crate::packet::headers::tcp::flags::{ACK, FIN};
use nearstate_placement::Side::{Inside, Outside};

const ORDERS: [&str; 2] = [
    "classifier rate-limiter meter firewall nat nat64 load-balancer ftp tftp",
    "load-balancer firewall classifier meter rate-limiter nat nat64 ftp tftp",
];
const SERVICES: [&str; 2] = ["203.0.113.80:80", "203.0.113.81:80"];
const FEATURES: &str = "nat.filtering = 'address-and-port-dependent'
    nat64 = { addresses = ['198.19.1.0'], filtering = 'address-dependent' }
    load_balancer.table_size = 1009
    firewall.rules = ['allow in tcp port 80 log name web']
    firewall.half_open.budget = 100
    firewall.tcp_window = {}
    classifier.class = [{ name = 'tcp', match = ['out tcp'] }]
    meter.per = 'outside-host'\n";

fn network(functions: &str) -> Network {
    let mut text = FEATURES.to_owned();
    for per in ["class", "inside-host", "outside-host"] {
        text += &format!(
            "[[chain.rate_limiter.limit]]\nname = '{per}'\nper = '{per}'\nrate = '1 Gbit/s'\n"
        );
    }
    for (number, side) in ["in", "out"].repeat(4).into_iter().enumerate() {
        text += &format!(
            "[[chain.firewall.limit]]\nname = 'l{number}'\nmatch = '{side} tcp'\nper = 'all'\n\
             connections = 100\nrate = 100\n"
        );
    }
    let keys = "source_nat = '10.0.0.254'\nmethod = 'least-connections'\ncheck = { kind = 'tcp' }";
    text.extend(SERVICES.map(|address| service(address, &["10.0.1.1:80"], keys)));
    Network::new(functions, &text)
}

#[test]
fn all_features_together_pass_ftp() {
    for functions in ORDERS {
        let client = Host::new(Inside, end("10.0.0.1:4000"), end("192.0.2.1:21"));
        let mut session = Session::open(network(functions), client);
        for (port, mode) in (2000..).zip(Mode::ALL) {
            session.announce(mode, port).connect(&mut session.network).unwrap();
        }
    }
}

#[test]
fn all_features_together_pass_the_clients_of_a_service() {
    for functions in ORDERS {
        let mut network = network(functions);
        for (side, own) in [(Outside, "192.0.2.7:4000"), (Inside, "10.0.0.1:4000")].repeat(2) {
            let mut client = Host::new(side, end(own), end(SERVICES[0]));
            let server = client.connect(&mut network).unwrap();
            for host in [client, server] {
                network.send(host.side, &host.packet().flags(FIN | ACK)).unwrap();
            }
        }
    }
}

#[test]
fn all_features_fit_into_a_chain_with_inspection_and_a_nat_for_servers() {
    let functions = Vec::from_iter(ORDERS[0].split(' ').chain(["feedback"]));
    let functions = format!("{functions:?}").replace("\"nat\"", "\"ips\", \"nat\"");
    let forward =
        |at| format!("{{ protocol = 'tcp', external = '{at}:1', inside = '10.0.0.7:1' }}");
    let keys =
        "source_nat = '10.0.0.254'\nmethod = 'least-connections'\naffinity_s = 60\ncheck = {}";
    let text = format!(
        "[chain]\nfunctions = {functions}\n{}\
         ips.rules = ['drop tcp any any -> any any (content:\"secret\"; sid:1;)']\n\
         rate_limiter.limit = [{{ name = 'all', rate = '1 Gbit/s' }}]\n\
         firewall.limit = [{{ name = 'l', match = 'in tcp', per = 'source', connections = 9 }}]\n\
         nat.addresses = ['198.19.0.0/28']\nnat.mapping = 'address-and-port-dependent'\n\
         nat.static = [{}, {}]\n\
         nat.pool = [{{ name = 'mail', addresses = ['198.19.2.1'], match = ['out tcp'] }}]\n{}",
        FEATURES
            .split_once('\n')
            .unwrap()
            .1
            .replace("rules = [", "rules = ['allow out tcp domain a.test', "),
        forward("203.0.113.1"),
        forward("203.0.113.2"),
        service(SERVICES[0], &["10.0.1.1:80"], keys),
    );
    let text = text.replace(":80' }", ":80', max_connections = 9 }");
    TestCluster::new(&text).unwrap();
}
