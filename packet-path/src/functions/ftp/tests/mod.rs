//! Tests of the FTP helper with whole conversations through real pipes.

mod full_chain;
mod model;
mod session;

use super::CONTROL;
use crate::extension::{Fate, TestCluster};
use crate::functions::expected::EXPECTATION;
use crate::functions::expected::test_network::{FILTERINGS, Network, end, settings};
use crate::nf::state_key::KeyKind;
use crate::packet::cutter::cut;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::integers::get_u32;
use crate::packet::{PacketBuilder, Transport, parse};
use crate::tail::TailSize;
use nearstate_placement::Side::{Inside, Outside};
use session::{Host, Mode, Session, segment_of};

const ALL: &str = "firewall nat ftp";
const FORWARD: &str =
    "nat.static = [{ protocol = 'tcp', external = '198.51.100.1:2121', inside = '10.0.0.9:21' }]\n";
const ALLOW: &str = "firewall.rules = ['allow in tcp port 21']\n";

fn client_inside(functions: &str, more: &str) -> Session {
    let client = Host::new(Inside, end("10.0.0.1:4000"), end("192.0.2.1:21"));
    Session::open(Network::new(functions, more), client)
}

fn visitor(server: &str) -> Host {
    Host::new(Outside, end("192.0.2.7:4000"), end(server))
}

#[test]
fn all_modes_pass_a_nat_with_each_filter_in_both_directions() {
    let ports = "ftp.ports = [21, 2121, 21]";
    for (functions, rules) in [("nat ftp", ""), (ALL, ALLOW)] {
        for filtering in FILTERINGS {
            let more = format!("{filtering}\n{FORWARD}{rules}{ports}");
            client_inside(functions, &more).transfer(&Mode::ALL);
            let neighbour = Host::new(Inside, end("10.0.0.1:4000"), end("198.51.100.1:2121"));
            for client in [visitor("198.51.100.1:2121"), neighbour] {
                Session::open(Network::new(functions, &more), client).transfer(&Mode::ALL);
            }
        }
    }
}

#[test]
fn no_reply_can_overtake_the_handshake_of_an_active_transfer_behind_a_nat_for_servers() {
    for (functions, more) in [("nat ftp", ""), (ALL, "firewall.check_handshake = false")] {
        let mut session = client_inside(functions, &format!("{}\n{more}", FILTERINGS[3]));
        let server = session.announce(Mode::Port, 2000);
        let client = Host::new(Inside, end("10.0.0.1:2000"), server.own);
        let cluster = &mut session.network.cluster;
        let commits = [(server, SYN), (client, SYN | ACK), (server, ACK)].map(|(host, flags)| {
            let fate = cluster.send(0, host.side, &host.packet().flags(flags).build());
            assert!(matches!(fate, Fate::Left(..)), "{fate:?}");
            cluster.pipe_counts().event(crate::Event::Commits)
        });
        assert_eq!(commits[1], commits[2], "{functions}");
    }
}

const POOL: &str = "nat.pool = \
    [{ name = 'ftp', addresses = ['198.51.100.21'], match = ['out tcp port 21'] }]";

#[test]
fn data_connections_get_the_pool_of_their_control_connection() {
    for functions in ["nat ftp", "firewall nat ftp tftp"] {
        for filtering in FILTERINGS {
            let more = format!("{filtering}\n{POOL}\nftp.expected_per_host = 1");
            let mut session = client_inside(functions, &more);
            let of_pool = end("198.51.100.21:0").address;
            assert_eq!(session.server.peer.address, of_pool);
            for (port, mode) in [(3000, Mode::Pasv), (3001, Mode::Epsv)] {
                let mut opener = session.announce(mode, port);
                let network = &mut session.network;
                network.kill_one();
                assert_eq!(opener.connect(network).unwrap().peer.address, of_pool, "{filtering}");
                let second = opener.calling(port, opener.peer).connect(network).unwrap();
                assert_ne!(second.peer.address, of_pool, "{filtering}");
            }
            session.transfer(&Mode::ALL);
        }
    }
}

#[test]
fn a_pool_opens_no_data_connection_that_rules_deny() {
    let rules = "firewall.rules = ['allow out tcp port 21', 'deny out any']";
    let mut session = client_inside(ALL, &format!("{POOL}\n{rules}"));
    let refused = session.announce(Mode::Pasv, 2000).connect(&mut session.network);
    assert_eq!(refused.unwrap_err(), "rule-denied");
}

#[test]
fn all_modes_pass_a_nat_under_inspection() {
    let rule = r#"ips.rules = ['alert tcp any any -> any any (content:"never"; sid:1;)']"#;
    for (functions, more) in [("firewall ips nat ftp", rule), ("ftp reassembly nat", "")] {
        let allow = if functions.contains("firewall") { ALLOW } else { "" };
        let network = Network::new(functions, &format!("{FORWARD}{allow}{more}"));
        let of_visitor = Session::open(network, visitor("198.51.100.1:2121"));
        for mut session in [client_inside(functions, more), of_visitor] {
            for (port, mode) in (2000..).zip(Mode::ALL) {
                session.announce(mode, port).connect(&mut session.network).unwrap();
                // These acknowledge the longer text.
                assert_eq!(session.reply("200 Fine\r\n"), "200 Fine\r\n");
                assert_eq!(session.command("NOOP\r\n"), "NOOP\r\n");
            }
        }
    }
}

#[test]
fn all_modes_pass_a_firewall_in_both_ip_versions() {
    let closed = "ftp.before_rules = true\nfirewall.rules = \
                  ['allow in tcp port 21', 'allow out tcp port 21', 'deny in any', 'deny out any']";
    for (side, rules) in [(Inside, ALLOW), (Outside, ALLOW), (Inside, closed), (Outside, closed)] {
        let open = |client, server| {
            Session::open(
                Network::new("ftp firewall", rules),
                Host::new(side, end(client), end(server)),
            )
        };
        open("203.0.113.1:4000", "192.0.2.1:21").transfer(&Mode::ALL);
        open("[2001:db8:1::1]:4000", "[2001:db8:2::1]:21").transfer(&[Mode::Eprt, Mode::Epsv]);
    }
}

#[test]
fn a_connection_from_port_0_takes_no_expectation() {
    let mut session = client_inside(ALL, "");
    let mut opener = session.announce(Mode::Port, 2000);
    opener.calling(0, opener.peer).connect(&mut session.network).unwrap_err();
    assert_eq!(session.network.cluster.count("admitted", ""), 0);
    opener.connect(&mut session.network).unwrap();
}

#[test]
fn rules_that_deny_come_first_by_default() {
    let mut session = client_inside(ALL, "firewall.rules = ['deny in tcp port 3389']");
    let refused = session.announce(Mode::Port, 3389).connect(&mut session.network);
    assert_eq!(refused.unwrap_err(), "rule-denied");
}

#[test]
fn a_port_is_open_once_for_the_peer_until_it_expires_or_is_replaced() {
    let mut session = client_inside(ALL, "ftp.expected_per_host = 1");
    let mut replaced = session.announce(Mode::Port, 2000);
    let repeat = session.client.packet().payload(Mode::Port.line(end("10.0.0.1:2001")).as_bytes());
    let mut opener = session.announce(Mode::Port, 2001);
    let network = &mut session.network;
    assert!(replaced.connect(network).is_err());
    assert!(Host { own: end("192.0.2.2:20"), ..opener }.connect(network).is_err());
    opener.connect(network).unwrap();
    network.send(Inside, &repeat).unwrap();
    let mut second = opener.calling(20, opener.peer);
    assert!(second.connect(network).is_err());

    session.announce(Mode::Eprt, 2001);
    second.connect(&mut session.network).unwrap();
    let mut late = session.announce(Mode::Port, 2002);
    session.network.cluster.advance_ms(65_000);
    assert_eq!(late.connect(&mut session.network).unwrap_err(), "no-state");
    let counts =
        ["expected", "rewritten", "admitted"].map(|it| session.network.cluster.count(it, ""));
    assert_eq!(counts, [4, 4, 2]);
}

#[test]
fn bad_messages_pass_unchanged_and_open_nothing() {
    let good = "PORT 10,0,0,1,8,0\r\n";
    let mut session = client_inside(ALL, "");
    let mut texts =
        vec!["PORT 10,0,0,2,8,0\r\n", "PORT 10,0,0,1,0,22\r\n", "227 (10,0,0,1,8,0)\r\n"];
    texts.extend(["RETR ", good]);
    texts.extend((1..good.len()).flat_map(|at| [&good[..at], &good[at..]]));
    texts.extend(["POST / HTTP/1.1\r\n\r\n", good]);
    for text in texts {
        assert_eq!(session.command(text), text);
    }
    assert_eq!(session.reply(good), good);
    let cluster = &session.network.cluster;
    assert!(cluster.entries(EXPECTATION.kind).is_empty());
    assert_eq!(cluster.entries(KeyKind::NatOut as u8).len(), 1);
    let ignored = ["third-party", "low-port", "malformed"].map(|it| cluster.count("ignored", it));
    assert_eq!(ignored, [1, 1, 14]);
}

#[test]
fn tls_passes_untouched_and_keeps_an_earlier_shift() {
    let mut session = client_inside(ALL, "");
    session.command("AUTH TLS\r\n");
    session.reply("530 Not now\r\n");
    session.announce(Mode::Port, 2000);
    session.command("AUTH TLS\r\n");
    session.reply("234 Go on\r\n");
    for record in ["\x16\x03\x01\n", "PORT 10,0,0,1,8,0\r\n"] {
        assert_eq!([session.command(record), session.reply(record)], [record; 2]);
    }
    assert_eq!(session.network.cluster.count("unreadable", ""), 1);
}

#[test]
fn a_third_unacknowledged_announcement_is_ignored() {
    let mut session = client_inside(ALL, "");
    let text = session.command("PORT 10,0,0,1,8,0\r\nPORT 10,0,0,1,8,1\r\nPORT 10,0,0,1,8,2\r\n");
    assert_eq!(text.matches("PORT 198,51,100,1,").count(), 2);
    assert_eq!(session.network.cluster.count("ignored", "unacknowledged"), 1);
    session.reply("200 Good\r\n");
    session.transfer(&[Mode::Port]);
}

#[test]
fn sack_blocks_and_icmp_quotes_get_the_numbers_of_the_inside_host() {
    let mut session = client_inside(ALL, "");
    let mut edges = Vec::new();
    for port in [2000, 2001] {
        session.announce(Mode::Port, port);
        edges.push([session.client.sent, session.server.received].map(u32::to_be_bytes));
    }
    let Session { mut network, client, server } = session;
    let [inside, outside] = [0, 1].map(|at| [[1, 1, 5, 10], edges[0][at], edges[1][at]].concat());
    let frame = network.send(Outside, &server.packet().tcp_options(&outside)).unwrap();
    assert_eq!(segment_of(&frame).options(), inside);

    let sent = network.send(Inside, &client.packet().payload(b"NOOP\r\n")).unwrap();
    let error = PacketBuilder::icmp_error(end("192.0.2.254:0"), (3, 4), &sent).quote_limit(28);
    let frame = network.send(Outside, &error).unwrap();
    let Transport::IcmpError { inner_transport, .. } = parse(&frame).unwrap().transport else {
        panic!("the error has changed its kind");
    };
    assert_eq!(get_u32(&frame, usize::from(inner_transport) + 4), client.sent);
}

#[test]
fn a_data_port_on_another_address_is_named_by_pasv_and_refused_for_epsv() {
    let text = settings("nat ftp", FORWARD).replace("['198.51.100.1']", "['198.51.100.2']");
    let network = Network { cluster: TestCluster::new(&text).unwrap(), seed: 1 };
    let mut session = Session::open(network, visitor("198.51.100.1:2121"));
    assert_eq!(session.reply("229 (|||2000|)\r\n"), "502 (|||2000|)\r\n");
    assert!(session.reply("227 (198,51,100,1,8,0)\r\n").starts_with("227 (198,51,100,2,"));
    assert_eq!(session.network.cluster.count("other-address", ""), 2);
}

#[test]
fn a_server_with_an_external_address_of_its_own_keeps_its_ports() {
    let more =
        format!("{ALLOW}nat.static = [{{ external = '198.51.100.9', inside = '10.0.0.9' }}]");
    let mut session = Session::open(Network::new(ALL, &more), visitor("198.51.100.9:21"));
    session.transfer(&Mode::ALL);
    assert_eq!(session.announce(Mode::Pasv, 3000).peer, end("198.51.100.9:3000"));
}

#[test]
fn commands_through_a_nat64_stay_as_they_are() {
    let more = "nat64 = { addresses = ['198.51.100.2'], prefix = '2001:db8:64::/96' }";
    let client = Host::new(Inside, end("[2001:db8:1::1]:4000"), end("[2001:db8:64::192.0.2.1]:21"));
    let mut session = Session::open(Network::new("firewall nat nat64 ftp", more), client);
    let line = Mode::Eprt.line(client.own);
    assert_eq!(session.command(&line), line);
    assert_eq!(session.network.cluster.count("ignored", "untranslatable"), 1);
    session.transfer(&[Mode::Epsv]);
}

#[test]
fn a_forwarded_range_of_data_ports_admits_only_expected_connections() {
    let range =
        "{ protocol = 'tcp', external = '198.51.100.1:7000-7009', inside = '10.0.0.9:2000' }";
    let more = FORWARD.replace(']', &format!(", {range}]")) + ALLOW;
    let mut session = Session::open(Network::new(ALL, &more), visitor("198.51.100.1:2121"));
    let mut opener = session.announce(Mode::Epsv, 2003);
    assert_eq!(opener.peer, end("198.51.100.1:7003"));
    opener.connect(&mut session.network).unwrap();
    assert!(visitor("198.51.100.1:7004").connect(&mut session.network).is_err());
}

#[test]
fn beside_a_load_balancer_only_the_connections_of_the_nat_get_help() {
    let functions = "nat load-balancer ftp";
    let service = "[[chain.load_balancer.service]]\nprotocol = 'tcp'\n\
                   address = '198.51.100.1:21'\nbackends = [{ endpoint = '10.0.0.9:21' }]";
    client_inside(functions, service).transfer(&Mode::ALL);
    let mut session = Session::open(Network::new(functions, service), visitor("198.51.100.1:21"));
    assert_eq!(session.announce(Mode::Epsv, 2000).peer.port, 2000);
    assert_eq!(session.network.cluster.count("ignored", "untranslatable"), 1);
}

#[test]
fn data_connections_overrule_rules_but_no_limits_or_window_checks() {
    let more = "ftp.before_rules = true\n[chain.firewall]\nrules = ['reject in any']\n\
                tcp_window.slack_bytes = 0\nhalf_open.budget = 9\n\
                limit = [{ name = 'one', match = 'in any', per = 'source', connections = 1 }]";
    let mut session = client_inside(ALL, more);
    let mut opener = session.announce(Mode::Port, 2000);
    opener.connect(&mut session.network).unwrap();
    assert!(session.network.send(Outside, &opener.packet().seq(1 << 30)).is_err());
    assert!(session.announce(Mode::Port, 2001).connect(&mut session.network).is_err());
}

#[test]
fn long_frames_pass_only_where_the_helper_needs_none_of_their_text() {
    let mut session = client_inside(ALL, "");
    let old = session.client.packet().payload(b"PORT 10,");
    session.announce(Mode::Port, 2000);
    let new = session.client.packet().payload(b"RETR abc");
    session.network.cluster.set_tail(TailSize { segments: 1, payload_bytes: 8, segment_bytes: 8 });
    assert_eq!(session.network.send(Inside, &new), Err("ftp-long-frame"));
    session.reply("211-Text");
    session.command("\x16\x03\x01hello");
    assert_eq!(session.network.send(Inside, &old), Err("ftp-long-frame"));
}

#[test]
fn a_command_in_fragments_passes_and_opens_nothing() {
    let Session { mut network, client, .. } = client_inside(ALL, "");
    let whole = client.packet().ident(7).payload(b"PORT 10,0,0,1,8,0\r\nLIST\r\n").build();
    for (node, fragment) in cut(&whole, 7, &[5]).iter().enumerate() {
        assert!(matches!(network.cluster.send(node, Inside, fragment), Fate::Left(..)));
    }
    assert_eq!(["unreadable", "expected"].map(|it| network.cluster.count(it, "")), [1, 0]);
}

/// R5382-6.
#[test]
fn the_ftp_helper_leaves_connections_alone_that_went_on_without_it() {
    let line = "PORT 10,0,0,1,8,0\r\n";
    for first in ["firewall nat", ALL] {
        let mut session = client_inside(first, "");
        for functions in ["firewall nat", ALL] {
            session.network.cluster.apply(&settings(functions, "")).unwrap();
            session.reply("200 Good\r\n");
            assert_eq!(session.command(line), line);
        }
    }
}

#[test]
fn a_forged_reset_ends_no_entry_before_its_session() {
    let forwarded = Session::open(Network::new("nat ftp", FORWARD), visitor("198.51.100.1:2121"));
    for (mut session, mode) in [(client_inside(ALL, ""), Mode::Port), (forwarded, Mode::Pasv)] {
        session.announce(mode, 2000);
        let outside = if mode == Mode::Port { session.server } else { session.client };
        session.network.send(Outside, &outside.packet().flags(RST).seq(77)).unwrap();
        if mode == Mode::Port {
            // The firewall needs this segment too.
            session.command("");
        }
        session.network.cluster.advance_ms(300_000);
        session.announce(mode, 2001).connect(&mut session.network).unwrap();
    }
}

#[test]
fn a_shift_outlasts_silence_and_a_forged_syn_and_all_state_ends_soon_after_the_close() {
    let mut session = client_inside(ALL, "");
    session.announce(Mode::Port, 2000);
    session.network.send(Outside, &session.server.packet().flags(SYN).seq(77)).unwrap();
    session.network.cluster.advance_ms(300_000);
    let mut opener = session.announce(Mode::Port, 2001);
    let listener = opener.connect(&mut session.network).unwrap();
    for host in [opener, listener, session.client, session.server] {
        session.network.send(host.side, &host.packet().flags(FIN | ACK)).unwrap();
    }
    session.network.cluster.advance_ms(300_000);
    for kind in [CONTROL.kind, EXPECTATION.kind, KeyKind::NatOut as u8] {
        assert!(session.network.cluster.entries(kind).is_empty(), "{kind}");
    }
}

#[test]
fn a_new_connection_between_the_same_ports_begins_without_a_shift() {
    let mut old = client_inside("nat ftp", "");
    old.announce(Mode::Port, 2000);
    Session::open(old.network, Host { sent: 5000, ..old.client }).transfer(&Mode::ALL);
}
