//! Router advertisements. `tests/network` lets Linux judge their options.

use super::attachments::layout;
use super::*;

fn config(network: &str) -> String {
    format!(
        "outside.addresses = ['192.0.2.2/24']\n\
         inside = {{ addresses = ['{network}::1/64'], advertisements = {{ interval-s = 60 }} }}"
    )
}

/// Returns the third word of each prefix in an advertisement, and whether it is still valid.
fn prefixes(frame: &Frame) -> Option<Vec<(u8, bool)>> {
    let packet = Ipv6Packet::new_checked(&frame.as_slice()[IP_AT..]).ok()?;
    let mut options = packet.payload().strip_prefix(&[134])?.get(15..)?;
    assert!(errors::is_checksum_right_v6(&packet));
    let mut found = Vec::new();
    while let [kind, units, ..] = *options {
        found.extend((kind == 3).then(|| (options[21], options[4..8] != [0; 4])));
        options = &options[8 * usize::from(units)..];
    }
    Some(found)
}

/// Returns the advertisements of the next seconds.
fn advertised(world: &mut World, seconds: u64) -> Vec<Vec<(u8, bool)>> {
    let mut all = Vec::new();
    for _ in 0..seconds {
        world.router.on_deadline(world.now, &mut world.pool);
        while let Some(Output::Send(frame, _)) = world.router.poll_output() {
            all.extend(prefixes(&frame));
            world.pool.give(frame);
        }
        world.now = world.now.plus_ms(1000);
    }
    all
}

#[test]
fn a_visible_node_advertises_and_ends_a_removed_prefix() {
    let mut world = configured(&config("2001:db8:1"), "n1");
    assert_eq!(advertised(&mut world, 33), vec![vec![(1, true)]; 3]);
    assert!((10..=30).contains(&advertised(&mut world, 600).len()));
    let before = world.router.own.layout.clone();
    world.router.own.adopt(layout(&config("2001:db8:2"), Some(&before), None));
    assert_eq!(advertised(&mut world, 1), [[(2, true), (1, false)]]);
    let (before, without) = (world.router.own.layout.clone(), "addresses = ['2001:db8:2::1/64']");
    let text = format!("outside.addresses = ['192.0.2.2/24']\ninside.{without}");
    world.router.own.adopt(layout(&text, Some(&before), None));
    assert_eq!(advertised(&mut world, 1), [[(2, false), (1, false)]]);
    world.router.own.presence = Presence::Hidden;
    assert!(advertised(&mut world, 100).is_empty());
    world.router = world.router.beside(1);
    assert!(advertised(&mut world, 100).is_empty(), "only the first packet thread advertises");
}

#[test]
fn a_removed_name_server_gets_a_lifetime_of_zero() {
    let with =
        |dns| config("2001:db8:1").replace("interval-s", &format!("dns = {dns}, interval-s"));
    let mut world = configured(&with("['2001:db8::1', '2001:db8::2']"), "n1");
    let before = world.router.own.layout.clone();
    world.router.own.adopt(layout(&with("['2001:db8::2']"), Some(&before), None));
    world.router.on_deadline(world.now, &mut world.pool);
    let mut sent = core::iter::from_fn(|| world.router.poll_leaving());
    let (frame, _) = sent.find(|(frame, _)| prefixes(frame).is_some()).unwrap();
    let server = "2001:db8::1".parse::<core::net::Ipv6Addr>().unwrap().octets();
    assert!(frame.as_slice().ends_with(&[&[25, 3, 0, 0, 0, 0, 0, 0], &server[..]].concat()));
}

#[test]
fn solicitations_are_answered_at_a_limited_rate() {
    let mut world = configured(&config("2001:db8:1"), "n1");
    let mut answers = 0;
    for _ in 0..100 {
        let mut frame = world.frame(Side::Inside, &[0; IP_AT + 48]);
        let group = super::super::vrf::advertising::ALL_ROUTERS;
        let ends = Ends { source: HOST, destination: neighbour::group_mac(group) };
        messages::write_ethernet_header(&mut frame, ends, ethernet::TYPE_IPV6);
        let bytes = &mut frame.as_mut_slice()[IP_AT..];
        let ends = Ends { source: neighbour::link_local(HOST), destination: group };
        messages::write_ipv6_header(bytes, ends, ipv6::PROTOCOL_ICMPV6);
        bytes[ipv6::HEADER_BYTES] = 133;
        errors::fill_checksum_v6(bytes);
        if world.router.on_arrival(world.now, &mut frame) == Arrival::Answered {
            assert_eq!(macs(&frame), (world.router.mac(Side::Inside), HOST));
            assert_eq!(prefixes(&frame), Some(vec![(1, true)]));
            answers += 1;
        }
    }
    assert_eq!(answers, 12);
}

#[test]
fn hosts_inside_keep_their_advertisements_beside_a_link_local_peer_with_an_address() {
    for (name, address, lifetime_s, is_for_peer) in [
        ("inside", "address = 'fe80::1'", 1800, false),
        ("inside", "address = 'fe80::1'", 0, true),
        ("inside", "", 1800, true),
        ("outside", "address = 'fe80::1'", 1800, true),
        ("outside", "address = '2001:db8:2::9'", 1800, false),
    ] {
        let text = format!(
            "inside.addresses = ['2001:db8:1::1/64']\noutside.addresses = ['2001:db8:2::1/64']\n\
             {name}.advertisements = {{ prefixes = [], lifetime-s = {lifetime_s} }}\n\
             [bgp]\nas = 65001\n[[bgp.peer]]\nas = 65000\nattachment = '{name}'\n{address}"
        );
        let router: RouterConfig = toml::from_str(&text).unwrap();
        for on in router.named() {
            let wanted = is_for_peer && on.name == name;
            assert_eq!(router.advertises_to_peer(on), wanted, "{text}");
        }
    }
}
