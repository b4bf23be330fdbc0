//! BIRD and FRR as neighbours of a provider edge: route reflectors and routers of customers.
//!
//! All sessions with the edge have MD5 and graceful restart. No router changes its kernel's routes.

use super::TIMEOUT;
use super::commands::{FAR_ADDRESS, NEAR_ADDRESS, Site, items};
use super::fabric::{CORE_ROUTER, NEAR_ON_LINK, TO_FAR};
use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::experiments::bgp::daemons::{self, BIRD_COMMON, BIRD_EAGER, Brand};
use crate::network::experiments::bgp::nodes::key_file;
use crate::network::experiments::bgp::segments::{KEY, NODES_AS, SEGMENTS};
use crate::network::namespaces::Lab;
use crate::network::system_under_test::{Daemon, within};
use serde_json::Value;
use std::fmt::Write as _;

pub(super) const HOLD_TIME_S: u64 = 9;
/// The first AS of customers' routers, and of the feeders behind them.
const CUSTOMERS_AS: u32 = 65_100;
const FEEDERS_AS: u32 = 64_900;
const BIRD_VPN_TABLES: &str = "vpn4 table vpn4s;\nvpn6 table vpn6s;\n";
/// An IPv4 address is the next hop of both families.
const BIRD_VPN: &str = "rr client; vpn4 mpls { import all; export all; gateway recursive; };\n\
    vpn6 mpls { import all; export all; gateway recursive; extended next hop on; };";

/// What a router is for the edge.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Reflector,
    Customer(Site),
}

/// A neighbour of the edge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Router {
    pub(super) brand: Brand,
    pub(super) role: Role,
    /// Sets its addresses apart from those of other routers.
    pub(super) number: u8,
}

/// A router's own count of the established sessions that it has lost.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Resets {
    pub(super) of_cluster: u64,
    /// Of the ordinary sessions that each node has with a reflector.
    pub(super) of_nodes: u64,
}

impl Router {
    pub(super) fn name(&self) -> String {
        let role = if self.site().is_some() { "customer" } else { "reflector" };
        format!("{}, {role}", self.brand.name())
    }

    pub(super) const fn site(&self) -> Option<Site> {
        if let Role::Customer(site) = self.role { Some(site) } else { None }
    }

    pub(super) const fn host(&self) -> Host {
        match (self.role, self.brand) {
            (Role::Customer(site), _) => site.host,
            (Role::Reflector, Brand::Bird) => Host::Added("bird"),
            (Role::Reflector, Brand::Frr) => Host::Added("frr"),
        }
    }

    /// The address of a reflector.
    pub(super) fn address(&self) -> String {
        format!("10.5.0.{}", 21 + self.number)
    }

    /// Returns addresses on the link to its feeder. The router has the number 1, the feeder 2.
    pub(super) fn feeder_link(&self, number: u8) -> [String; 2] {
        [format!("172.30.{}.{number}", self.number), format!("fd00:{}::{number}", self.number)]
    }

    fn asn(&self) -> u32 {
        self.site().map_or(NODES_AS, |_| CUSTOMERS_AS + u32::from(self.number))
    }

    pub(super) fn feeder_asn(&self) -> u32 {
        self.site().map_or(NODES_AS, |_| FEEDERS_AS + u32::from(self.number))
    }

    /// The edge's ends of its sessions.
    fn edge_addresses(&self) -> Vec<String> {
        self.site().map_or_else(|| vec![NEAR_ON_LINK.to_owned()], |site| site.addresses(1).into())
    }

    /// Returns its `[[peer]]` tables for the edge or for its tenant.
    pub(super) fn as_peer(&self, lab: &Lab) -> Result<String, LabError> {
        let rest = format!(
            "asn = {}\nbfd = true\nhold-time-s = {HOLD_TIME_S}\nkey-file = {:?}\n\
             accept = ['all']\nannounce = ['all']\nprefixes-max = 4000000\n",
            self.asn(),
            key_file(lab)?
        );
        Ok(match self.site() {
            Some(site) => {
                site.addresses(2).map(|it| format!("[[peer]]\naddress = '{it}'\n{rest}")).concat()
            }
            None => format!(
                "[[peer]]\naddress = '{}'\nlocal = '{NEAR_ON_LINK}'\n\
                 families = ['vpnv4', 'vpnv6']\n{rest}",
                self.address()
            ),
        })
    }

    pub(super) fn start(&self, lab: &Lab) -> Result<Vec<Daemon>, LabError> {
        match self.brand {
            Brand::Bird => Ok(vec![daemons::start_bird(lab, self.host(), &self.bird(lab))?]),
            Brand::Frr => daemons::start_frr(lab, self.host(), self.frr(lab), &["--no_kernel"]),
        }
    }

    fn bird(&self, lab: &Lab) -> String {
        let asn = self.asn();
        let [id, _] = self.feeder_link(1);
        let mut text = format!("{BIRD_COMMON}{BIRD_VPN_TABLES}router id {id};\n");
        let mut session = |name: &str, address: &str, peer_as: u32, rest: &str| {
            let _ = writeln!(
                text,
                "protocol bgp {name} {{ local as {asn}; neighbor {address} as {peer_as}; direct;\n\
                 debug {{ events }}; {BIRD_EAGER}\n{rest} }}"
            );
        };
        let kept = format!("password \"{KEY}\"; bfd graceful; graceful restart on;");
        let unicast = ["ipv4", "ipv6"].map(|it| format!("{it} {{ import all; export all; }};"));
        let channels = if self.site().is_some() { &unicast[..] } else { &[BIRD_VPN.to_owned()] };
        for (at, (address, channel)) in self.edge_addresses().iter().zip(channels).enumerate() {
            session(&format!("edge{at}"), address, NODES_AS, &format!("{kept}\n{channel}"));
        }
        let feeding = format!("passive on; {}", channels.concat());
        session("feeder", &self.feeder_link(2)[0], self.feeder_asn(), &feeding);
        let Some(site) = self.site() else {
            for host in 1..=lab.config.nodes {
                let [address, _] = SEGMENTS[1].of_host(host);
                session(&format!("node{host}"), &address, NODES_AS, "bfd on; ipv4 {};");
            }
            return text;
        };
        let [v4, v6] = site.behind();
        text + &format!(
            "protocol static {{ ipv4; route {v4}/32 blackhole; }}\n\
             protocol static {{ ipv6; route {v6}/128 blackhole; }}\n"
        )
    }

    fn frr(&self, lab: &Lab) -> String {
        let [id, _] = self.feeder_link(1);
        let [feeder, _] = self.feeder_link(2);
        // FRR 8 takes a route that differs only in its label for a duplicate.
        let mut text = format!(
            "router bgp {}\n bgp router-id {id}\n no bgp default ipv4-unicast\n\
             no bgp ebgp-requires-policy\n no bgp network import-check\n bgp graceful-restart\n \
             bgp graceful-restart preserve-fw-state\n\
             no bgp suppress-duplicates\n\
             neighbor {feeder} remote-as {}\n neighbor {feeder} passive\n neighbor {feeder} solo\n",
            self.asn(),
            self.feeder_asn()
        );
        let mut lines = |address: &str, lines: &[&str]| {
            let _ = writeln!(text, " neighbor {address} remote-as {NODES_AS}");
            text.extend(lines.iter().map(|line| format!(" neighbor {address} {line}\n")));
        };
        let edges = self.edge_addresses();
        let password = format!("password {KEY}");
        let watched = "bfd check-control-plane-failure";
        // Without `solo`, FRR sends routes back to their source.
        edges
            .iter()
            .for_each(|it| lines(it, &[&password, "bfd", watched, "solo", "timers connect 2"]));
        let hosts = (1..=lab.config.nodes).filter(|_| self.site().is_none());
        let nodes = Vec::from_iter(hosts.map(|host| SEGMENTS[1].of_host(host)[0].clone()));
        nodes.iter().for_each(|it| lines(it, &["bfd", "passive"]));
        let mut family = |name: &str, peers: &[&String], rest: &str| {
            let peers = peers.iter().map(|peer| format!(" neighbor {peer} activate\n"));
            let peers = String::from_iter(peers);
            let _ = writeln!(text, "address-family {name}\n{peers}{rest} exit-address-family");
        };
        if let Some(site) = self.site() {
            let [v4, v6] = site.behind();
            family("ipv4 unicast", &[&edges[0], &feeder], &format!(" network {v4}/32\n"));
            family("ipv6 unicast", &[&edges[1], &feeder], &format!(" network {v6}/128\n"));
        } else {
            let clients = [&edges[0], &feeder];
            let rest =
                clients.map(|it| format!(" neighbor {it} route-reflector-client\n")).concat();
            family("ipv4 vpn", &clients, &rest);
            family("ipv6 vpn", &clients, &rest);
            family("ipv4 unicast", &Vec::from_iter(&nodes), "");
        }
        text
    }

    fn ask_frr(&self, lab: &Lab, words: &str) -> Result<Value, LabError> {
        let said = daemons::ask_frr(lab, self.host(), words)?;
        serde_json::from_slice(&said).map_err(|it| LabError::Failed(format!("`{words}`: {it}")))
    }

    /// Tells whether the router has BGP and BFD with the edge, on all sessions.
    pub(super) fn is_up(&self, lab: &Lab) -> Result<bool, LabError> {
        let edges = self.edge_addresses();
        if self.brand == Brand::Frr {
            let bgp = self.ask_frr(lab, "show bgp neighbors json")?;
            let bfd = self.ask_frr(lab, "show bfd peers json")?;
            let is_watched = |edge: &str| {
                items(&bfd).iter().any(|it| it["peer"] == edge && it["status"] == "up")
            };
            return Ok(edges
                .iter()
                .all(|it| bgp[it]["bgpState"] == "Established" && is_watched(it)));
        }
        let [bgp, bfd] = ["show protocols", "show bfd sessions"]
            .map(|it| daemons::ask_bird(lab, self.host(), it));
        let has = |text: &str, first: &str, word: &str| {
            text.lines().any(|it| it.starts_with(&format!("{first} ")) && it.contains(word))
        };
        let is_up = |(at, edge): (usize, &String)| {
            has(&bgp, &format!("edge{at}"), "Established") && has(&bfd, edge, " Up ")
        };
        Ok(edges.iter().enumerate().all(is_up))
    }

    fn bird_log(&self, lab: &Lab) -> Result<String, LabError> {
        let path = lab.directory().join(format!("bird-{}.log", self.host()));
        std::fs::read_to_string(&path).map_err(LabError::file(path))
    }

    /// Waits until BIRD has lost all sessions with the edge, and counts those told of a removal.
    pub(super) fn ends_by_notification(&self, lab: &Lab) -> Result<usize, LabError> {
        let sessions = self.edge_addresses().len() as u64;
        within(
            TIMEOUT,
            "the end of the sessions",
            || Ok(self.resets(lab)?.of_cluster >= sessions),
        )?;
        let is_told =
            |it: &&str| it.contains(" edge") && it.contains("Received: Peer de-configured");
        Ok(self.bird_log(lab)?.lines().filter(is_told).count())
    }

    /// FRR has a counter. BIRD has a line in its log for each session that leaves `Established`.
    pub(super) fn resets(&self, lab: &Lab) -> Result<Resets, LabError> {
        if self.brand == Brand::Bird {
            let log = self.bird_log(lab)?;
            let closed = || log.lines().filter(|line| line.ends_with(": BGP session closed"));
            let count = |name: &str| closed().filter(|line| line.contains(name)).count() as u64;
            return Ok(Resets { of_cluster: count(" edge"), of_nodes: count(" node") });
        }
        let all = self.ask_frr(lab, "show bgp neighbors json")?;
        let dropped = |address: &String| all[address]["connectionsDropped"].as_u64();
        let of_cluster: Option<u64> = self.edge_addresses().iter().map(dropped).sum();
        let of_node = |host| dropped(&SEGMENTS[1].of_host(host)[0]);
        Ok(Resets {
            of_cluster: of_cluster.ok_or_else(|| LabError::Failed("FRR tells no resets".into()))?,
            of_nodes: (1..=lab.config.nodes).filter_map(of_node).sum(),
        })
    }
}

/// Returns the file of a BIRD that reflects between the addresses of both edges. It also gives the
/// near one the transport label to the far one, by labelled unicast.
pub(super) fn reflector_between_edges(address: &str) -> String {
    let session = |name: &str, edge: &str, more: &str| {
        format!(
            "protocol bgp {name} {{ local {address} as {NODES_AS}; neighbor {edge} as {NODES_AS};\n\
             password \"{KEY}\"; debug {{ events }}; {BIRD_EAGER}\n{BIRD_VPN}\n{more} }}\n"
        )
    };
    format!(
        "log stderr all;\nprotocol device {{}}\n{BIRD_VPN_TABLES}router id {address};\n\
         protocol static {{ ipv4; route {FAR_ADDRESS}/32 via {CORE_ROUTER} mpls {TO_FAR}; }}\n{}{}",
        session("edge0", NEAR_ADDRESS, "ipv4 mpls { import all; export all; };"),
        session("far", FAR_ADDRESS, ""),
    )
}
