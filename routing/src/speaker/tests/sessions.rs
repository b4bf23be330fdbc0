//! How sessions begin, survive and end.

use super::*;

fn key(text: &str) -> Option<Md5Key> {
    (!text.is_empty()).then(|| Md5Key::new(text.as_bytes()).unwrap())
}

#[test]
fn a_collision_leaves_one_session_and_no_fault() {
    let mut network = Network::pair(|_, _| {});
    network.run(600);
    assert!(network.is_established());
    for node in 0..2 {
        assert_eq!(network.nodes[node].events.len(), 1, "{:?}", network.nodes[node].events);
        assert_eq!((network.count(node, "collisions"), network.peer(node).last_error), (1, None));
    }
}

#[test]
fn routes_cross_a_bad_link_in_both_directions() {
    for seed in 0..15 {
        let mut configs = star(&[1, 2]);
        for peer in configs.iter_mut().flat_map(|config| &mut config.peers) {
            peer.key = key(if seed % 4 == 0 { "secret" } else { "" });
            (peer.mtu, peer.hold_time) = (400, Duration::from_secs(90));
        }
        let mut network = Network::new(configs, seed);
        network.loss_percent = 1 + seed % 15;
        let count = if seed == 9 { 12_000 } else { 1200 };
        (0..2).for_each(|node| network.offer(node, many_prefixes(count)));
        network.run(100);
        network.offer(0, many_prefixes(count / 2));
        assert!(!network.nodes[0].speaker.is_flushed());
        network.run(100);
        for (node, wanted) in [(0, count), (1, count / 2)] {
            assert_eq!(network.peer(node).accepted, wanted.into(), "seed {seed}");
            assert_eq!(network.count(node, "sessions-established"), 1, "seed {seed}");
        }
    }
}

#[test]
fn a_wrong_as_is_reported_once_on_both_sides() {
    let mut network = Network::pair(|node, peer| peer.asn += u32::from(node == 0));
    network.run(300);
    assert_eq!(network.told(0, "AS 4200000002, but the settings say 4200000003"), 1);
    assert_eq!(network.told(1, "expects another AS than 4200000002"), 1);
    assert!((5..40).contains(&network.count(0, "wrong-as")));
    network.change(0, |peer| peer.asn -= 1);
    network.run(1);
    assert!(network.is_established());
}

#[test]
fn keys_must_be_equal_and_never_show() {
    for (own, other, words) in [
        ("secret", "other", "wrong key"),
        ("secret", "", "uses no key"),
        ("", "secret", "uses a key"),
    ] {
        let mut network = Network::pair(|node, peer| peer.key = key([own, other][node]));
        network.run(60);
        assert_eq!([network.told(0, words), network.told(0, "no answer")], [1, 1]);
        assert!(network.count(0, "wrong-key") > 1);
        let Node { config, speaker, events, .. } = &network.nodes[0];
        let shown = format!("{config:?} {speaker:?} {events:?} {:?}", network.peer(0));
        assert!(!shown.contains("secret") && !shown.contains("115, 101"));
        network.change(1, |peer| peer.key = key(own));
        assert!(network.is_established());
    }
}

#[test]
fn a_restarted_node_resets_its_old_session() {
    for (restarted, secret) in [(0, ""), (0, "secret"), (1, "secret")] {
        let mut network = Network::pair(|node, peer| {
            (peer.key, peer.is_passive) = (key(secret), node == 1);
        });
        network.nodes[restarted] =
            Node::new(network.nodes[restarted].config.clone(), 9, network.now);
        // A passive node waits for the peer's next keepalive. An active one draws it at once.
        network.run(if restarted == 0 { 1 } else { 11 });
        assert!(network.is_established());
        assert_eq!(network.count(1 - restarted, "connections-lost"), 1);
    }
}

#[test]
fn silence_ends_the_session_and_its_routes() {
    let mut network = Network::pair(|_, _| {});
    network.offer(1, many_prefixes(3000));
    network.run(1);
    network.loss_percent = 100;
    network.run(28);
    assert!(network.nodes[0].fib.has_routes_on(LINK));
    network.run(2);
    assert_eq!([network.count(0, "hold-expired"), network.told(0, "silent") as u64], [1, 1]);
    assert!(
        !network.nodes[0].fib.has_routes_on(LINK)
            && network.nodes[0].speaker.peers.shared.routes.rib.is_empty()
    );
}

#[test]
fn only_a_fall_of_bfd_ends_the_session() {
    let mut network = Network::pair(|_, _| {});
    for (is_up, ends) in [(false, 0), (true, 0), (false, 1), (false, 1)] {
        network.nodes[0].speaker.on_bfd(network.now, neighbour(1), is_up);
        network.run(2);
        assert_eq!(network.count(0, "bfd-down"), ends);
    }
    assert!(network.is_established() && network.told(1, "BFD down (6/10)") == 1);
}

#[test]
fn a_flapping_link_is_damped() {
    let mut network = Network::pair(|_, _| {});
    for is_up in [false, true].repeat(30) {
        network.nodes[0].speaker.on_link(network.now, LINK, is_up);
        assert!(is_up || network.peer(0).state == "idle");
        network.run(1);
    }
    assert!((3..12).contains(&network.count(0, "link-down")));
    network.run(31);
    assert!(network.is_established());
}

#[test]
fn too_many_prefixes_end_the_session() {
    let mut network = Network::pair(|_, peer| peer.prefixes_max = 10);
    network.offer(1, many_prefixes(10));
    network.run(1);
    assert_eq!(network.peer(0).accepted, 10);
    network.offer(1, many_prefixes(11));
    network.run(20);
    assert!(network.told(0, "more than 10") > 0 && network.told(1, "too many prefixes") > 0);
    assert!(network.count(0, "too-many-prefixes") == 1 && network.routes(0).is_empty());
    network.change(0, |peer| peer.prefixes_max = 11);
    network.run(20);
    assert_eq!(network.peer(0).accepted, 11);
    network.change(0, |peer| peer.prefixes_max = 5);
    assert!(network.told(0, "more than 5") > 0);
}

#[test]
fn the_peer_learns_why_a_node_leaves() {
    let mut network = Network::pair(|_, _| {});
    network.change(0, |peer| peer.families = Family::ALL.to_vec());
    assert!(network.is_established() && network.told(1, "configuration change") == 1);
    let config = network.nodes[0].config.clone();
    network.nodes[0].speaker.reconfigure(network.now, SpeakerConfig { peers: vec![], ..config });
    network.run(9);
    assert_eq!([network.told(1, "de-configured"), network.told(1, "refuses")], [1, 1]);
    network.change(0, |_| {});
    network.nodes[0].speaker.shut_down(network.now);
    assert!(!network.nodes[0].speaker.is_closed());
    network.run(1);
    assert_eq!(network.told(1, "administrative shutdown (6/2) \"the node stops\""), 1);
    assert!(network.nodes[0].speaker.is_closed());
}
