//! A long allow list of domains, a report of many pages, and a tenant that learns its own.

use super::settings::applied;
use crate::at_size::answers::{assert_same, texts};
use crate::at_size::items::{self, FIRST_RULES};
use crate::at_size::site::Site;
use crate::at_size::switch::Datagram;
use nearstate_inspect::samples::{crypto, hello, initial};
use nearstate_nf_node::DropReason;
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 77));
const DENIED: u32 = 450;
const RULE: &str = "deny out udp port 4433 domain not @names";
const SET: &str = "\n[[chain.set]]\nname = 'names'\ndomains = true\nfile = 'names.txt'";

fn name(number: u32) -> String {
    format!("host{number}.site.test")
}

/// Returns a hello of QUIC for each name.
fn hellos(vlan: Option<u16>, numbers: Range<u32>) -> Vec<Datagram> {
    Vec::from_iter(numbers.map(|number| {
        let from = SocketAddr::new(CLIENT, 40_000 + (number % 20_000) as u16);
        let payload = initial([1; 2], 0, &crypto(0, &hello(&[&name(number)], 0))).leak();
        Datagram {
            vlan,
            payload,
            ..Datagram::outbound(from, SocketAddr::new(items::SERVER.ip(), 4433))
        }
    }))
}

/// The list has the lower part of these numbers.
fn assert_verdicts(site: &Site, node: usize, numbers: Range<u32>) {
    site.deliver(node, &hellos(None, numbers.start..site.size.prefixes));
    for outcome in site.final_outcomes(node, &hellos(None, site.size.prefixes..numbers.end)) {
        assert_eq!(outcome, Err(DropReason::RuleDenied), "a forbidden name");
    }
}

fn assert_reported(site: &Site, option: &str, numbers: Range<u32>) {
    let names = |it: &Value| texts(it["domains"].as_object().unwrap().keys());
    let report = site.until(&format!("domains {option}"), |it| names(it).len() >= numbers.len());
    assert_same(names(&report), numbers.clone().map(name).collect());
    let rules = site.run(&format!("domains --rules {option}"));
    assert_eq!(rules.matches(".site.test").count(), numbers.len());
}

pub(super) fn add(site: &mut Site) {
    let count = site.size.prefixes;
    site.write("names.txt", &Vec::from_iter((0..count).map(name)).join("\n"));
    let shown = site.run("config show");
    let at = shown.find(FIRST_RULES[1]).unwrap() - 1;
    site.write("named.toml", &format!("{}'{RULE}', {}{SET}", &shown[..at], &shown[at..]));
    applied(site, &site.json("config apply named.toml"));
    assert_same(texts(site.run("sets show names").lines()), (0..count).map(name).collect());
    assert_verdicts(site, 2, count - 10..count + DENIED);
    assert_reported(site, "--denied", count..count + DENIED);

    let tenant = items::tenant(1);
    let file = site.run(&format!("tenant show {tenant} --file"));
    site.write("learning.toml", &(file + "firewall.learn_domains = true\n"));
    site.json("tenant apply learning.toml");
    site.settle();
    site.deliver(2, &hellos(Some(items::vlan(1)), count..count + 20));
    assert_reported(site, &format!("--tenant {tenant}"), count..count + 20);
}

pub(super) fn after_kill(site: &mut Site) {
    let count = site.size.prefixes;
    site.kill(1);
    assert_verdicts(site, 3, count - 20..count + DENIED + 10);
}
