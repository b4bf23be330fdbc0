//! Rules with conditions and actions, and an operator's orders. `tests/network` compares with FRR.

use super::*;

#[test]
fn a_rule_keeps_its_text_or_says_what_to_write() {
    for text in [
        "deny all community 1:2:3 path ^1_(2|3)$",
        "10.0.0.0/8 le 9 set local-preference 1 med 2 prepend 3 community no-export blackhole",
    ] {
        assert_eq!(text.parse::<PrefixRule>().unwrap().to_string(), text);
    }
    for (text, advice) in [
        ("all path (", "regular"),
        ("all path 1{99999}", "short"),
        ("all path", "after the prefix"),
        ("all set", "after `set`"),
        ("all set med x", "after `set`"),
        ("all set prepend 17", "at most"),
        ("deny all set med 1", "either"),
    ] {
        assert!(text.parse::<PrefixRule>().unwrap_err().contains(advice), "{text}");
    }
}

#[test]
fn a_community_makes_a_blackhole_and_refused_routes_follow_the_filter() {
    let mut network = Network::pair(|_, peer| {
        peer.export = list("10.0.0.0/24 set community blackhole,10.0.1.0/24 set prepend 1");
        peer.accept = list("all community blackhole set blackhole,deny all path 2_4,all");
        peer.next_hop_v4 = Some([203, 0, 113, 1].into());
    });
    network.offer(1, many_prefixes(3));
    network.run(1);
    let refused = |network: &Network| {
        Vec::from_iter(
            network.nodes[0].speaker.refused(&RouteQuery::new(9)).into_iter().map(|it| it.reason),
        )
    };
    assert_eq!(
        network.nodes[0].fib.look_up([10, 0, 0, 1].into(), |_| true).unwrap().via.address,
        BLACKHOLE
    );
    assert_eq!(
        refused(&network),
        ["the rule `deny all path 2_4`", "its next hop or label is unusable"]
    );
    network.change(1, |peer| peer.next_hop_v4 = None);
    network.change(0, |peer| peer.accept = list("all path 2_4"));
    assert_eq!(network.prefixes(0), "10.0.1.0/24");
    assert_eq!(refused(&network), ["no rule of `accept` matches"; 2]);
    network.offer(1, Vec::new());
    network.run(1);
    assert_eq!((refused(&network).len(), network.count(0, "sessions-established")), (0, 1));
}

#[test]
fn any_external_as_excludes_the_own() {
    for (other, is_established) in [(65002, true), (65001, false)] {
        let mut configs = star(&[65001, other]);
        configs[0].peers[0].asn = ANY_EXTERNAL_AS;
        let mut network = Network::new(configs, 1);
        network.run(1);
        assert_eq!(
            (network.is_established(), network.peer(0).asn == other),
            (is_established, is_established)
        );
    }
}

#[test]
fn any_external_as_with_a_local_as_excludes_both_own_ones() {
    for (other, is_external) in [(65002, true), (65001, false), (65009, false)] {
        let mut configs = star(&[65001, other]);
        configs[0].peers[0].asn = ANY_EXTERNAL_AS;
        configs[0].peers[0].local_as = Some(65009);
        configs[1].peers[0].asn = 65009;
        let mut network = Network::new(configs, 1);
        network.run(1);
        assert_eq!(network.is_established(), is_external, "{other}");
        assert_eq!(network.peer(0).asn == other, is_external, "{other}");
    }
}
