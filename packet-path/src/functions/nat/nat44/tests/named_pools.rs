//! External addresses by rule, in both kinds of NAT.

use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::functions::expected::test_network::{Network, end, settings};
use crate::packet::PacketBuilder;
use crate::test_cluster::TestCluster;
use nearstate_placement::Side::{Inside, Outside};

const POOLS: &str = "set = [{ name = 'billing', elements = ['10.0.7.0/24'] }]
    zone = [
      { name = 'inside', networks = ['10.0.0.0/16'] },
      { name = 'guests', networks = ['10.9.0.0/16'] },
    ]
    nat.pool = [
      { name = 'bank', addresses = ['198.51.100.7'], \
        match = ['out any from @billing to 203.0.113.0/24'] },
      { name = 'billing', addresses = ['198.51.100.8'], match = ['out any from @billing'] },
      { name = 'guests', addresses = ['198.51.100.9'], \
        match = ['from zone guests to zone outside any'] },
    ]";

/// Returns the last byte of a flow's external address, and checks the way back.
fn address(network: &mut Network, from: &str, to: &str) -> u8 {
    let [from, to] = [from, to].map(end);
    let packet = |from, to| match (from, to) {
        (nearstate_store::Endpoint { port: 0, .. }, _) => PacketBuilder::other(from, to, 50),
        _ => PacketBuilder::udp(from, to),
    };
    let external = network.flow(Inside, &packet(from, to)).unwrap().source;
    assert_eq!(network.flow(Outside, &packet(to, external)).unwrap().destination, from);
    external.ipv4().unwrap().octets()[3]
}

#[test]
fn the_first_matching_pool_gives_the_address_and_open_flows_keep_it() {
    for mapping in ["endpoint-independent", "address-and-port-dependent"] {
        let more = format!("nat.mapping = '{mapping}'\n{POOLS}");
        let mut network = Network::new("firewall nat", &more);
        let flows = [
            ("10.0.7.1:4000", "203.0.113.5:443", 7),
            ("10.0.7.1:4001", "192.0.2.5:443", 8),
            ("10.0.7.1:0", "192.0.2.5:0", 8),
            ("10.9.0.1:4000", "203.0.113.5:443", 9),
            ("10.0.0.1:4000", "203.0.113.5:443", 1),
            ("10.0.0.1:0", "203.0.113.5:0", 1),
        ];
        for _ in 0..2 {
            for (from, to, expected) in flows {
                assert_eq!(address(&mut network, from, to), expected, "{mapping}: {from} to {to}");
            }
            let changed = more.replace("10.0.7.0/24", "10.0.0.0/24");
            network.cluster.apply(&settings("firewall nat", &changed)).unwrap();
        }
        assert_eq!(address(&mut network, "10.0.7.1:5000", "203.0.113.5:443"), 1);
        assert_eq!(address(&mut network, "10.0.0.1:5000", "203.0.113.5:443"), 7);
    }
}

#[test]
fn a_written_pool_keeps_its_addresses_to_itself() {
    let config = ClusterDocument::parse(&settings("firewall nat", POOLS)).unwrap().chain;
    let text = toml::to_string(&config).unwrap();
    assert_eq!(text.matches("198.51.100.7").count(), 1, "{text}");
    assert_eq!(toml::from_str::<ChainConfig>(&text).unwrap(), config);
}

#[test]
fn mistakes_in_pools_have_messages() {
    for (right, wrong, said) in [
        ("'bank'", "'guests'", "a name of its own"),
        ("100.7", "100.8", "is in two pools"),
        ("100.7", "100.1", "named pools have all addresses"),
        ("['out any from @billing']", "[]", "give a selector"),
        ("'out any from @billing'", "'in any'", "begin with `out`"),
        ("@billing'", "@sales'", "sales"),
    ] {
        let text = settings("firewall nat", &POOLS.replace(right, wrong));
        let error = TestCluster::new(&text).map(drop).unwrap_err();
        assert!(error.contains(said), "{error}");
    }
}
