//! A peer that restarts gracefully, with one route of each family.

use super::*;
use crate::bgp::tests::update_of;
use crate::bgp::{self, Exceptions, Kind, Notification, Open, Restart};
use crate::neighbour::Families;
use crate::speaker::fuzzing::Script;
use crate::tcp::RST;

const BOTH: &str = "10.0.0.0/8 2001:db8::/32";

fn open(unlisted: &[Family], lost: &[Family]) -> Open {
    let [unlisted, lost] = [unlisted, lost].map(|all| Families::with(|it| all.contains(&it)));
    Open {
        restart: Some(Restart {
            exceptions: Exceptions { unlisted, lost },
            ..Restart::of_all(60, false)
        }),
        ..Script::open()
    }
}

impl Script {
    fn with_routes(open: &Open) -> Self {
        let mut script = Self::established(open);
        let reach = "800e1a 000201 10 fe800000000000000000000000000001 00 2020010db8";
        script.send(&update_of(&format!("{reach} OPH"), "08 0a"));
        script
    }

    fn lost(mut self) -> Self {
        self.header.flags = RST;
        self.send(&[]);
        self
    }

    fn back(mut self, open: &Open) -> Self {
        self.kept(5);
        self.connect();
        self.send(&[open.to_message(), bgp::message(Kind::Keepalive, &[])].concat());
        assert_eq!(self.speaker.peers(self.now)[0].state, "established");
        self
    }

    fn kept(&mut self, seconds: u64) -> String {
        self.wait(Duration::from_secs(seconds));
        Vec::from_iter(self.speaker.routes(&RouteQuery::new(9)).into_iter().map(|it| it.prefix))
            .join(" ")
    }
}

#[test]
fn routes_stay_for_the_restart_time_in_the_listed_families() {
    for (open, kept) in [
        (open(&[], &[]), BOTH),
        (open(&[Family::Ipv6], &[]), "10.0.0.0/8"),
        (open(&Family::ALL, &[]), ""),
        (Script::open(), ""),
    ] {
        let mut script = Script::with_routes(&open).lost();
        assert_eq!([script.kept(59), script.kept(2)], [kept, ""]);
        assert!(script.speaker.peers.shared.routes.rib.is_empty());
    }
}

#[test]
fn the_next_session_ends_each_family_by_its_open_or_its_marker() {
    let usual = &open(&[], &[]);
    let back = |open: &Open| Script::with_routes(usual).lost().back(open);
    assert_eq!(back(&open(&[], &[Family::Ipv4])).kept(0), "2001:db8::/32");
    assert_eq!(back(&Script::open()).kept(0), "");
    assert_eq!(back(usual).lost().kept(0), "", "a second restart");
    let mut script = back(usual);
    script.send(&update_of("OPH", "08 0a"));
    assert_eq!(script.kept(0), BOTH);
    for (family, kept) in [(Family::Ipv4, BOTH), (Family::Ipv6, "10.0.0.0/8")] {
        script.send(&bgp::withdrawal(family, &[]));
        assert_eq!(script.kept(0), kept);
    }
}

#[test]
fn a_notification_or_a_dead_link_leaves_no_route() {
    let mut script = Script::with_routes(&open(&[], &[]));
    script.send(&Notification::SHUTDOWN.to_message());
    assert_eq!(script.kept(0), "");
    let mut script = Script::with_routes(&open(&[], &[])).lost();
    script.speaker.on_link(script.now, LinkId(0), false);
    assert_eq!(script.kept(0), "");
}
