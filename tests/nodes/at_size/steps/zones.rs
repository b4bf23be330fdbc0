//! A tenant with the most zones that it may have, each of which calls all forwards of the others.

use crate::at_size::site::Site;
use crate::at_size::switch::Datagram;
use nearstate_nf_node::DropReason;
use std::net::SocketAddr;

const ZONES: u8 = 15;
/// They fill most of a tenant's file.
const FORWARDS: u16 = 450;
const FIRST_PORT: u16 = 500;

fn name(zone: u8) -> String {
    if zone == 0 { "inside".to_owned() } else { format!("z{zone}") }
}

fn vlan(zone: u8) -> u16 {
    3000 + u16::from(zone)
}

fn external(forward: u16) -> SocketAddr {
    ([100, 66, 1, 1], FIRST_PORT + forward).into()
}

/// Returns the zone of a forward's server, after all forwards have moved by so many zones.
fn zone_of(forward: u16, moves: u16) -> u8 {
    ((forward + moves) % u16::from(ZONES)) as u8
}

fn server(forward: u16, moves: u16) -> SocketAddr {
    ([10, zone_of(forward, moves), 0, 5], FIRST_PORT + forward).into()
}

fn zone_tables(zone: u8) -> String {
    let name = name(zone);
    let head = match zone {
        0 => "[router.inside]".to_owned(),
        _ => {
            format!("[[router.attachment]]\nname = '{name}'\nzone = '{name}'\ninterface = 'inside'")
        }
    };
    format!(
        "{head}\nvlan = {}\naddresses = ['10.{zone}.0.1/24']\n\
         neighbours = ['10.{zone}.0.5 at 02:00:00:00:01:05']\n\
         [[chain.zone]]\nname = '{name}'\nnetworks = ['10.{zone}.0.0/24']\n",
        vlan(zone)
    )
}

/// A rule lets each zone call the next one, and another denies the one after that.
fn apply(site: &Site, moves: u16) {
    let rules = String::from_iter((0..ZONES).map(|zone| {
        let [own, next, denied] = [0, 1, 2].map(|step| name((zone + step) % ZONES));
        format!(
            "'allow from zone {own} to zone {next} any', \
             'deny from zone {own} to zone {denied} any',"
        )
    }));
    let forwards = String::from_iter((0..FORWARDS).map(|it| {
        let [external, inside] = [external(it), server(it, moves)];
        format!("{{ protocol = 'udp', external = '{external}', inside = '{inside}' }},\n")
    }));
    let file = format!(
        "name = 'zoned'\n[chain]\nfunctions = ['firewall', 'nat']\n\
         firewall.judges_hairpins = true\nfirewall.rules = [{rules} 'allow in udp']\n\
         nat.addresses = ['{}']\nnat.static = [{forwards}]\n{}",
        external(0).ip(),
        String::from_iter((0..ZONES).map(zone_tables))
    );
    site.write("zoned.toml", &file);
    site.json("tenant apply zoned.toml");
    site.settle();
}

fn assert_hairpins(site: &Site, node: usize, moves: u16) {
    for zone in 0..ZONES {
        let client = ([10, zone, 0, 7], 4000).into();
        let call = |to| Datagram { vlan: Some(vlan(zone)), ..Datagram::outbound(client, to) };
        let calls = Vec::from_iter((0..FORWARDS).map(external).map(call));
        for (forward, outcome) in (0..).zip(site.final_outcomes(node, &calls)) {
            let wanted = match (zone_of(forward, moves) + ZONES - zone) % ZONES {
                0 | 1 => Ok(server(forward, moves)),
                2 => Err(DropReason::RuleDenied),
                _ => Err(DropReason::NoState),
            };
            assert_eq!(outcome.map(|it| it.to), wanted, "{client} to {}", external(forward));
        }
    }
}

/// The second file moves the servers of half of the open hairpins into a denied zone.
pub(super) fn hairpins(site: &mut Site) {
    for moves in [0, 1] {
        apply(site, moves);
        assert_hairpins(site, 2, moves);
    }
}

pub(super) fn after_kill(site: &mut Site) {
    site.kill(1);
    assert_hairpins(site, 3, 1);
}
