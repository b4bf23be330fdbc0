//! Tests of classes, and of the settings of all functions that use them.

use super::*;
use crate::config::cluster_document::ClusterDocument;
use crate::extension::TestCluster;
use crate::packet::PacketBuilder;
use crate::trace::{Found, trace_packet};
use nearstate_store::splitmix::splitmix64;
use nearstate_store::{Endpoint, Key, ShardId};

pub(crate) const CLASSES: &str = "classifier.class = [\
    { name = 'Web', match = ['out tcp port 80', 'out udp port 443'] }, \
    { name = 'lab', match = ['out any from 10.0.0.0/31'] }]\n";

/// Returns a frame of this length from a host inside to a port of a server.
pub(crate) fn datagram(host: u16, port: u16, bytes: usize) -> Vec<u8> {
    let [high, low] = host.to_be_bytes();
    PacketBuilder::udp(Endpoint::v4([10, 0, high, low], 4000), Endpoint::v4([192, 0, 2, 1], port))
        .payload(&vec![0; bytes - 42])
        .build()
}

fn settings() -> String {
    format!(
        "[chain]\nfunctions = ['classifier', 'rate-limiter', 'meter', 'nat']\n{CLASSES}\
         nat.addresses = ['198.19.0.0/28']\nmeter = {{ classes = ['lab', 'WEB', 'lab'] }}\n\
         rate_limiter.limit = [{{ name = 'a', rate = '9 pps', class = 'web', \
         per = 'inside-host' }}]"
    )
}

#[test]
fn classes_equal_those_of_a_model_in_both_directions() {
    let classes = Classes::read(&ClusterDocument::parse(&settings()).unwrap().chain).unwrap();
    let mut seed = 1;
    for _ in 0..1_000 {
        let [host, a, b, c, ..] = splitmix64(&mut seed).to_le_bytes().map(|byte| byte % 4);
        let port = |choice| [80, 443, 53, 4000][usize::from(choice)];
        let source = Endpoint::v4([10, 0, 0, host], port(a));
        let destination = Endpoint::v4([192, 0, 2, 1], port(b));
        let tuple = FlowTuple { protocol: if c < 2 { 6 } else { 17 }, source, destination };
        let expected = match (tuple.protocol, destination.port, host) {
            (6, 80, _) | (17, 443, _) => "web",
            (_, _, 0 | 1) => "lab",
            _ => "other",
        };
        for (side, tuple) in [(Side::Inside, tuple), (Side::Outside, tuple.reversed())] {
            assert_eq!(Ok(classes.of(side, &tuple)), classes.find(expected), "{tuple}");
        }
    }
}

#[test]
fn a_trace_names_class_limit_and_count() {
    let cluster = TestCluster::new(&settings()).unwrap();
    let (chain, frame) = (cluster.chain(), datagram(7, 443, 100));
    let mut nothing = |_, _: &Key| Some(Found { entry: None, shard: ShardId(1), access: None });
    let sent = (Side::Inside, &frame[..]);
    let trace = trace_packet(chain.chain(), chain.steering(), cluster.now(), sent, &mut nothing);
    let text = trace.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    for words in ["class web", "the limit a out of 10.0.0.7", "the count web out", "leaves"] {
        assert!(text.contains(words), "{words} is missing in\n{text}");
    }
}

#[test]
fn settings_that_cannot_work_are_refused_with_key_and_reason() {
    let more = ["b", "c", "d"].map(|name| format!("{{ name = '{name}', rate = '1 pps' }}, "));
    let stacked = format!("limit = [{}", more.concat());
    let order = "'classifier', 'rate-limiter', 'meter', 'nat'";
    for (from, to, words) in [
        ("'meter', 'nat'", "'nat', 'meter'", "nat changes the addresses between classifier and"),
        (order, "'nat', 'classifier', 'rate-limiter', 'meter'", "nat hides the hosts inside"),
        ("limit = [", &stacked, "more than 3 limits apply to packets of class web"),
        ("limit = [", "limit = [{ name = 'A', rate = '1 pps' }, ", "the name `a` is in use"),
        ("name = 'lab'", "name = 'web'", "the name `web` is in use"),
        ("name = 'lab'", "name = 'other'", "the name `other` is in use"),
        ("name = 'lab'", "name = 'the lab'", "use 1 to 16 letters"),
        ("['out any from 10.0.0.0/31']", "[]", "give a selector"),
        ("port 443", "port 70000", "class.0.match.1"),
        (CLASSES, "", "there is no class"),
        ("class = 'web'", "class = 'wbe'", "one of: web, lab, other"),
        ("'9 pps'", "'9'", "limit.0.rate"),
        ("'9 pps'", "'9 pps', burst-ms = 1", "from 20 to 60000"),
        ("'9 pps'", "'9 pps', ipv6_host_bits = 129", "from 16 to 128"),
        ("'lab', 'WEB', 'lab'", "", "name a class"),
        ("{ classes", "{ host_idle_s = 1, classes", "meter.host_idle_s"),
    ] {
        let error = TestCluster::new(&settings().replace(from, to)).map(drop).unwrap_err();
        assert!(error.contains(words), "{to}: {error}");
    }
}
