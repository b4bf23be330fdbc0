//! The two segments on which routers and hosts speak BGP, and the routers' view of the hosts.
//!
//! The segments have networks of their own. The routers' cables carry the lab's usual ones, and FRR
//! starts no BFD for an address that several interfaces have.

use crate::network::address_plan::{Host, INSIDE, INSIDE_V6};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::steering::{self, Middle};
use std::fmt::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

/// The AS of the nodes.
pub(crate) const NODES_AS: u32 = 65_001;
/// The MD5 key of the sessions over IPv4.
pub(crate) const KEY: &str = "lab";
/// Pause between two looks at the routes. It limits the resolution of all times.
const LOOK_PAUSE: Duration = Duration::from_millis(5);
const ROUTES_TIMEOUT: Duration = Duration::from_secs(90);

/// One side of the hosts, with its router.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) router: Host,
    /// The hosts' interface.
    pub(crate) side: &'static str,
    pub(crate) router_as: u32,
    /// The Ethernet address that the nodes share.
    pub(crate) mac: &'static str,
    /// The beginnings of all addresses on the segment.
    v4: &'static str,
    v6: &'static str,
    /// What the router announces, for IPv4 and IPv6.
    pub(crate) behind: [&'static str; 2],
}

pub(crate) const SEGMENTS: [Segment; 2] = [
    Segment {
        router: Host::Inner,
        side: "inside",
        router_as: 65_002,
        mac: "02:00:00:00:04:01",
        v4: "10.4.0.",
        v6: "2001:db8:c::",
        behind: [INSIDE, INSIDE_V6],
    },
    Segment {
        router: Host::Outer,
        side: "outside",
        router_as: 65_003,
        mac: "02:00:00:00:05:01",
        v4: "10.5.0.",
        v6: "2001:db8:d::",
        behind: ["0.0.0.0/0", "::/0"],
    },
];

impl Segment {
    fn addresses(&self, number: u16) -> [String; 2] {
        [self.v4, self.v6].map(|beginning| format!("{beginning}{number}"))
    }

    /// Returns the addresses with this number, with the lengths of their networks.
    pub(crate) fn networks(&self, number: u16) -> [String; 2] {
        let [v4, v6] = self.addresses(number);
        [v4 + "/24", v6 + "/64"]
    }

    pub(crate) fn of_router(&self) -> [String; 2] {
        self.addresses(254)
    }

    pub(crate) fn of_host(&self, host: u16) -> [String; 2] {
        self.addresses(10 + host)
    }

    /// Removes the routes of earlier experiments, and sets the hosts' interfaces up.
    pub(super) fn prepare(&self, lab: &Lab) -> Result<(), LabError> {
        // A killed router leaves its routes in the kernel, unless their interface goes too.
        let namespace = lab.namespace(self.router);
        for (family, protocol) in
            ["-4", "-6"].into_iter().flat_map(|it| [(it, "bird"), (it, "bgp")])
        {
            expect(
                Command::new("ip")
                    .args([family, "-n", &namespace, "route", "flush", "proto", protocol]),
            )?;
        }
        for (destination, _) in steering::towards(self.router) {
            // A new lab has no such route.
            let _ = lab.ip(self.router, &format!("route del {destination}\n"));
        }
        lab.nft(self.router, &steering::rules(self.router, Middle::Segment(&[])))?;
        (1..=lab.config.nodes)
            .try_for_each(|it| lab.ip(Host::Node(it), &format!("link set {} up\n", self.side)))
    }

    /// Does the same, and joins the router's cables.
    pub(crate) fn create(&self, lab: &Lab) -> Result<(), LabError> {
        self.prepare(lab)?;
        let [v4, v6] = self.networks(254);
        let mut lines = format!(
            "link add name segment type bridge\nlink set segment up\n\
             addr add {v4} dev segment\naddr add {v6} dev segment nodad\n"
        );
        for host in 1..=lab.config.nodes {
            let _ = writeln!(lines, "link set n{host} master segment");
        }
        lab.ip(self.router, &lines)
    }

    /// Returns the hosts that the router's kernel sends IPv4 packets to.
    fn next_hops(&self, lab: &Lab) -> Result<Vec<u16>, LabError> {
        let namespace = lab.namespace(self.router);
        let routes = expect(Command::new("ip").args(["-n", &namespace, "route", "show"]))?;
        let routes = String::from_utf8_lossy(&routes.stdout);
        let is_used = |host: &u16| {
            let is_unnumbered =
                |it: &str| it.contains("via inet6") && it.contains(&format!("dev n{host} "));
            routes.contains(&format!("via {} ", self.of_host(*host)[0]))
                || routes.lines().any(is_unnumbered)
        };
        Ok((1..=lab.config.nodes).filter(is_used).collect())
    }
}

/// Waits until both routers spread their packets over exactly the first `hosts` hosts. Returns when
/// each of them did.
pub(crate) fn until_next_hops(lab: &Lab, hosts: u16) -> Result<[Instant; 2], LabError> {
    let began = Instant::now();
    let mut found = [None; 2];
    loop {
        for (segment, found) in SEGMENTS.iter().zip(&mut found).filter(|(_, it)| it.is_none()) {
            *found = segment.next_hops(lab)?.into_iter().eq(1..=hosts).then(Instant::now);
        }
        if let [Some(inner), Some(outer)] = found {
            return Ok([inner, outer]);
        }
        if began.elapsed() > ROUTES_TIMEOUT {
            return Err(LabError::Failed(format!(
                "the routers did not get exactly {hosts} next hops in time: see the logs in {}",
                lab.directory().display()
            )));
        }
        std::thread::sleep(LOOK_PAUSE);
    }
}
