//! Tables of good and bad messages.

use super::*;
use crate::config::{COMMUNITIES_MAX, PeerConfig};
use crate::neighbour::{LinkId, Neighbour};
use crate::policy::Community;

const ORIGIN: &str = "40010100";
const PATH: &str = "400206 0201 0000fde8";
const HOP: &str = "400304 c0000202";
const REACH: &str = "800e1a 000201 10 20010db8000000000000000000000001 00 2020010db8";
const PREFIX: &str = "18 c63364";
const EXTERNAL: Dialect = Dialect { has_long_as: true, is_internal: false, is_of_edge: false };
const INTERNAL: Dialect = Dialect { is_internal: true, ..EXTERNAL };
const SHORT: Dialect = Dialect { has_long_as: false, ..EXTERNAL };

pub(crate) fn bytes(hex: &str) -> Vec<u8> {
    let hex = hex.replace(' ', "");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Returns an update from hexadecimal text, in which letters stand for good attributes.
pub(crate) fn update_of(attributes: &str, prefixes: &str) -> Vec<u8> {
    let hex = attributes.replace('O', ORIGIN).replace('P', PATH).replace('H', HOP);
    export::update(&[], &bytes(&hex.replace('R', REACH)), &bytes(prefixes))
}

fn outcome(message: &[u8], dialect: Dialect) -> String {
    match Update::parse(&message[HEADER_BYTES..], dialect) {
        Err(notification) => format!("reset {}/{}", notification.code, notification.subcode),
        Ok(update) if update.flaw.is_some() => {
            assert!(update.reached.is_empty());
            format!("withdraw {}", update.withdrawn.iter().flat_map(|it| it.iter()).count())
        }
        Ok(update) if update.discarded > 0 => "discard".to_owned(),
        Ok(_) => "good".to_owned(),
    }
}

#[test]
fn errors_of_attributes_are_treated_as_rfc_7606_says() {
    let withdrawn = "PH, OH, OP, PH 40010103, PH 4001020000, PH c0010100, OH 400206 0501 00000001, \
        OH 400206 0202 00000001, OH 400202 0200, OH 400207 0201 00000001 02, \
        OH 400206 0201 00000000, OP 400303 010203, OPH 800403 000001, OPH c00800, \
        OPH c00803 010203, OPH c01004 01020304, OPH c01908 0102030405060708, OPH c02004 01020304, \
        OPH 406300, OPH c06305 01, OPH c0, OPH d06300";
    let discarded = "OPH 400601 00, OPH c00706 0001 01020304, OPH c00708 00000000 01020304, \
        OPH 400501 00, OPH 800901 00, OPH 800a01 00, OPH 40010109, OPH c01101 00, \
        OPH 800f03 000180";
    let good = "OPH, HPO, PH 5001000102, PH 60010100, OPH c06302 0102, OPH 400600, \
        OPH c01008 ffffffffffffffff, OPH c00708 00000001 01020304, OPH 801a01 00, ROPH, OH 400200";
    for (list, dialect, wanted) in [
        (withdrawn, EXTERNAL, "withdraw 1"),
        (discarded, EXTERNAL, "discard"),
        (good, EXTERNAL, "good"),
        ("OPH 400501 00, OPH 800901 00, OPH 800a00, OPH 800a01 00", INTERNAL, "withdraw 1"),
        ("OPH 400504 00000001 800904 01020304 800a04 01020304", INTERNAL, "good"),
        ("OH 400200 c01101 00, OH 400200 c01201 00", SHORT, "discard"),
        ("RPH, ROPH 400601 00 c00800", EXTERNAL, "withdraw 2"),
        ("RROPH, OPH 800f03 000201 800f03 000201, OPH 800e09 00", EXTERNAL, "reset 3/1"),
        ("OPH 800e09 000201 04 01020304 00, OPH 800f02 0002", EXTERNAL, "reset 3/9"),
        ("OPH 800f04 000201 81, OPH 800f05 000201 1020, OPH c00f03 000201", EXTERNAL, "reset 3/9"),
    ] {
        for attributes in list.split(',') {
            assert_eq!(outcome(&update_of(attributes, PREFIX), dialect), wanted, "{attributes}");
        }
    }
}

#[test]
fn only_updates_with_unreadable_prefixes_end_the_session() {
    for (message, wanted) in [
        (update_of("OPH", "21 0102030405"), "reset 3/10"),
        (update_of("OPH", "18 0102"), "reset 3/10"),
        (update_of("OP c06305 01", ""), "reset 3/1"),
        (message(Kind::Update, &bytes("0001 21 0000")), "reset 3/10"),
        (message(Kind::Update, &bytes("0005 0000")), "reset 3/1"),
        (message(Kind::Update, &bytes("0000 0001")), "reset 3/1"),
        (update_of("ROP 400301 00", ""), "good"),
        (update_of("RO", ""), "withdraw 1"),
        (withdrawal(Family::Ipv4, &[]), "good"),
        (withdrawal(Family::Ipv6, &[]), "good"),
    ] {
        assert_eq!(outcome(&message, EXTERNAL), wanted, "{message:02x?}");
    }
}

#[test]
fn the_long_path_replaces_the_end_of_the_short_one() {
    let short = "OH 40020c 0202 0001 5ba0 0102 0003 0004";
    let long = "c01110 0201 00010000 0102 00000003 00000004";
    for (attributes, wanted) in [
        (format!("{short} {long}"), "1 65536 {3 4}"),
        (format!("{short} {long} c00706 0001 01020304 c01208 00010000 01020304"), "1 23456 {3 4}"),
        (format!("{short} {long} c00706 0001 01020304 c01201 00"), "1 65536 {3 4}"),
        (format!("OH 400204 0201 0001 {long}"), "1"),
    ] {
        let message = update_of(&attributes, PREFIX);
        let path = Update::parse(&message[HEADER_BYTES..], SHORT).unwrap().attributes.path;
        assert_eq!(path.to_string(), wanted);
    }
}

#[test]
fn the_longest_announcement_fits_and_is_read_back() {
    let address = "fe80::1".parse().unwrap();
    let mut config = PeerConfig::new(Neighbour { link: LinkId(0), address }, 1, address);
    config.communities = (0..999).map(|n| Community::Large([n; 3])).collect();
    (config.prepend, config.med) = (255, Some(1));
    let prefixes = ["2001:db8::1/128".parse().unwrap(); PREFIXES_PER_UPDATE];
    for dialect in [SHORT, EXTERNAL] {
        let export =
            Export::new(70_000, &config, dialect, Family::Ipv6, false, &crate::policy::NO_ACTIONS)
                .unwrap();
        let message = export.announcement(&prefixes);
        let update = Update::parse(&message[HEADER_BYTES..], dialect).unwrap();
        assert_eq!(update.attributes.path.to_string(), ["70000"; 256].join(" "));
        assert_eq!(update.attributes.communities().count(), COMMUNITIES_MAX);
        assert!(update.reached[0].prefixes.iter().eq(prefixes));
    }
}

#[test]
fn opens_with_unknown_capabilities_pass_and_broken_ones_do_not() {
    for (hex, wanted) in [
        ("04 0001 005a 01020304 00", Ok((1, vec![Family::Ipv4]))),
        ("04 0001 0000 ffffffff 0b 0209 4901ff 010400020001", Ok((1, vec![Family::Ipv6]))),
        ("04 0001 005a 01020304 08 0206 01047777 0077", Ok((1, vec![]))),
        ("04 5ba0 005a 01020304 ffff0009 020006 410400010000", Ok((65536, vec![Family::Ipv4]))),
        ("03 0001 005a 01020304 00", Err(1)),
        ("04 0001 005a 00000000 00", Err(3)),
        ("04 0001 005a 01020304 02 0100", Err(4)),
        ("04 0001 0002 01020304 00", Err(6)),
        ("04 0001 005a 01020304 04 0202 4104", Err(0)),
        ("04 0001 005a 01020304 05 0203 410100", Err(0)),
        ("04 0001 005a 01020304 00 00", Err(0)),
    ] {
        let open = Open::parse(&bytes(hex));
        assert_eq!(open.map(|it| (it.asn, it.families)).map_err(|it| it.subcode), wanted, "{hex}");
    }
}

#[test]
fn bad_headers_are_refused_before_their_bodies_arrive() {
    for (hex, wanted) in [("0012 04", 2), ("0014 04", 2), ("1001 02", 2), ("0013 09", 3)] {
        let refusal = first_message(&[&MARKER[..], &bytes(hex)].concat()).err();
        assert_eq!(refusal.map(|it| (it.code, it.subcode)), Some((1, wanted)), "{hex}");
    }
    assert_eq!(first_message(&[0; HEADER_BYTES]).err(), Some(Notification::NOT_SYNCHRONIZED));
}

#[test]
fn a_repeated_large_community_is_sent_and_shown_once() {
    let address = "192.0.2.1".parse().unwrap();
    let mut config = PeerConfig::new(Neighbour { link: LinkId(0), address }, 1, address);
    let [once, twice] = [1, 2].map(|count| {
        config.communities = vec![Community::Large([1, 2, 3]); count];
        Export::new(1, &config, EXTERNAL, Family::Ipv4, false, &crate::policy::NO_ACTIONS)
    });
    assert_eq!(once, twice);
    let message = update_of(&format!("OPH c02018 {}", "00000007".repeat(6)), PREFIX);
    let update = Update::parse(&message[HEADER_BYTES..], EXTERNAL).unwrap();
    assert!(update.attributes.communities().eq([Community::Large([7; 3])]));
}

#[test]
fn a_stack_of_labels_costs_only_its_route() {
    for (family, stacked, single) in [
        (Family::Ipv4Labelled, "50 00bb80 00bb91 0aff0007", "38 00bb80 0aff0107"),
        (
            Family::Vpnv6,
            "90 00bb80 00bb91 0000fde800000001 20010db8",
            "78 00bb81 0000fde800000001 20010db9",
        ),
    ] {
        let list = bytes(&[stacked, single].concat());
        let routes = Prefixes::new(family, &list).unwrap().routes();
        assert!(
            routes
                .map(|it| (it.prefix.prefix_len(), it.label.is_some()))
                .eq([(32, false), (32, true)])
        );
    }
}
