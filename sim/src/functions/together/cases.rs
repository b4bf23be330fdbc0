//! The talks that fit a draw, and what the manual promises for each.

use super::draw::{Draw, NAT64_PREFIX, SECOND_UPLINK, external};
use crate::traffic::wires::{Attachment, Tenant, Wire};
use Conversation::{
    Datagrams, Denied, Ftp, Limited, Listed, Ping, Signature, Stream, Tftp, Unsolicited,
};
use nearstate_nf_node::packet::prefix::Prefix;
use nearstate_store::{Address, Endpoint};

/// What two hosts say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conversation {
    /// A whole TCP connection.
    Stream,
    /// Datagrams of UDP, and ICMP errors about them.
    Datagrams,
    Ping,
    /// Active FTP. The server then opens the data connection.
    Ftp,
    FtpData,
    /// A request of TFTP. The server then answers from another port.
    Tftp,
    TftpData,
    /// A connection with a signature in two segments.
    Signature,
    /// A connection that a rule denies.
    Denied,
    /// A connection that no rule allows and no mapping expects.
    Unsolicited,
    /// A datagram to an address in a set: of all documents, or only of the first.
    Listed {
        is_always: bool,
    },
    /// A connection that stays open, of a host that may have one.
    Limited,
}

impl Conversation {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Stream => "tcp",
            Datagrams => "udp with errors",
            Ping => "ping",
            Ftp => "ftp",
            Self::FtpData => "ftp data",
            Tftp => "tftp",
            Self::TftpData => "tftp data",
            Signature => "signature",
            Denied => "denied",
            Unsolicited => "unsolicited",
            Listed { .. } => "listed",
            Limited => "limited",
        }
    }

    /// Returns the port that the client calls, and the one of a backend or a forward behind it.
    pub(super) const fn ports(self) -> [u16; 2] {
        match self {
            Stream | Signature => [80, 8080],
            Datagrams | Listed { .. } => [5300, 5353],
            Ftp => [21; 2],
            Tftp => [69; 2],
            Denied => [25; 2],
            Unsolicited => [22; 2],
            Limited => [2222; 2],
            Ping | Self::FtpData | Self::TftpData => [0; 2],
        }
    }
}

/// The endpoints from which a chain may choose.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub(super) network: Prefix,
    /// `None` allows any port.
    pub(super) port: Option<u16>,
    /// Whether a chosen endpoint has one holder for all destinations.
    pub(super) is_mapping: bool,
}

impl Choice {
    pub(super) fn only(endpoint: Endpoint) -> Self {
        let length = if endpoint.ipv4().is_some() { 32 } else { 128 };
        let network = Prefix::new(endpoint.ip(), length).expect("an address is a prefix");
        Self { network, port: Some(endpoint.port), is_mapping: false }
    }

    fn any_port(network: &str) -> Self {
        Self { network: prefix(network), port: None, is_mapping: false }
    }

    pub(super) fn allows(&self, endpoint: Endpoint) -> bool {
        self.network.holds(&endpoint.address) && self.port.is_none_or(|it| it == endpoint.port)
    }
}

/// The way of a talk through a chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) name: &'static str,
    /// The first of the clients.
    client: Address,
    target: Address,
    /// The sources that the server may see. `None`: the client's own.
    pub(super) source: Option<Choice>,
    server: Server,
}

impl Route {
    /// Whether its client's packets would also be valid on the wire of the other tenant.
    pub(super) fn fits_both(&self) -> bool {
        let is_to_host = matches!(self.server, Server::Target | Server::At(_));
        is_to_host && attachment_of(&self.client) != Attachment::Outside
    }
}

/// The endpoint that gets a client's packets.
#[derive(Clone, Copy, Debug)]
enum Server {
    Target,
    /// The called port at another address.
    At(Address),
    /// A backend in this network.
    Among(Prefix),
    /// The target has port 443, and leads to this endpoint.
    Forwarded(Endpoint),
    /// The target itself, at the port that the rules allow.
    Allowed,
}

/// A kind of talks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) route: Route,
    pub(super) conversation: Conversation,
}

/// The two ends of a talk as its client sees them, and what its server may see.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    pub(super) client: Endpoint,
    pub(super) target: Endpoint,
    pub(super) source: Choice,
    pub(super) server: Choice,
}

/// Number of hosts that begin the talks of a route. They spread its state over the slots.
const CLIENTS: usize = 8;
/// Ports of clients lie above those of servers. The next port is for the data of FTP.
const FIRST_PORT: u16 = 10_000;
const FORWARDED_PORT: u16 = 443;
const ALLOWED_PORT: u16 = 8443;

impl Case {
    /// Returns the ends of the talk with this number.
    pub(super) fn ends(&self, number: usize) -> Ends {
        let Self { route, conversation } = *self;
        let mut octets = route.client.octets();
        octets[15] += if conversation == Limited { 0 } else { (number % CLIENTS) as u8 };
        let port = FIRST_PORT + 2 * (number % 25_000) as u16;
        let client = Endpoint { address: Address::from_octets(octets), port };
        let [called, behind] = if conversation == Ping { [port; 2] } else { conversation.ports() };
        let at = |address, port| Endpoint { address, port };
        let (port, mut server) = match route.server {
            Server::Target => (called, Choice::only(at(route.target, called))),
            Server::At(address) => (called, Choice::only(at(address, called))),
            Server::Among(network) => {
                (called, Choice { network, port: Some(behind), is_mapping: false })
            }
            Server::Forwarded(inside) => (FORWARDED_PORT, Choice::only(inside)),
            Server::Allowed => (ALLOWED_PORT, Choice::only(at(route.target, ALLOWED_PORT))),
        };
        // A ping has its identifier in the place of both ports.
        server.port = server.port.filter(|_| conversation != Ping);
        let source = route.source.unwrap_or_else(|| Choice::only(client));
        Ends { client, target: at(route.target, port), source, server }
    }
}

fn prefix(text: &str) -> Prefix {
    text.parse().expect("it is a prefix")
}

fn address(text: &str) -> Address {
    prefix(text).address().into()
}

fn route(name: &'static str, client: &str, target: &str) -> Route {
    Route {
        name,
        client: address(client),
        target: address(target),
        source: None,
        server: Server::Target,
    }
}

const HOST: [&str; 2] = ["10.0.0.1", "2001:db8:1::1"];
const REMOTE: [&str; 2] = ["192.0.2.1", "2001:db8:ff::1"];
const DMZ: [&str; 2] = ["203.0.113.1", "2001:db8:2::1"];
const GUEST: &str = "10.20.0.1";
const PARTNER: &str = "172.16.0.1";

/// Collects the cases of one tenant.
struct Cases<'a> {
    draw: &'a Draw,
    tenant: Tenant,
    all: Vec<Case>,
}

impl Cases<'_> {
    fn add(&mut self, route: Route, conversations: &[Conversation]) {
        let has_function = |conversation: &&Conversation| match conversation {
            Ftp => self.draw.has("ftp"),
            Tftp => self.draw.has("tftp"),
            Signature => self.draw.has("ips"),
            Denied | Listed { .. } => self.draw.has("firewall"),
            Limited => self.draw.has("limits"),
            _ => true,
        };
        let fitting = conversations.iter().filter(has_function);
        self.all.extend(fitting.map(|&conversation| Case { route, conversation }));
    }

    /// Returns the pool with these last bytes, if the chain has its NAT.
    fn pool(&self, nat: &str, end: &str) -> Option<Choice> {
        let pool = Choice::any_port(&format!("{}.{end}", external(self.tenant)[0]));
        self.draw.has(nat).then_some(Choice { is_mapping: true, ..pool })
    }

    fn outbound(&mut self) {
        let source = self.pool("nat", "0.0/29");
        let out = |target| Route { source, ..route("IPv4 out", HOST[0], target) };
        let all = [Stream, Datagrams, Ping, Tftp, Signature, Denied, Ftp];
        self.add(out(REMOTE[0]), &all);
        self.add(out(REMOTE[0]), &[Limited]);
        self.add(out("192.0.2.100"), &[Listed { is_always: false }]);
        self.add(out("192.0.2.200"), &[Listed { is_always: true }]);
        self.add(route("IPv6 out", HOST[1], REMOTE[1]), &all);
        if let source @ Some(_) = self.pool("nat64", "4.0/31") {
            let route = route("NAT64", HOST[1], &format!("{NAT64_PREFIX}{}", REMOTE[0]));
            let server = Server::At(address(REMOTE[0]));
            // The helper translates no commands of FTP for a NAT64.
            self.add(Route { source, server, ..route }, &all[..all.len() - 1]);
        }
    }

    fn inbound(&mut self) {
        let [v4, _] = external(self.tenant);
        if self.draw.has("firewall") {
            self.add(route("IPv4 in", REMOTE[0], HOST[0]), &[Unsolicited]);
            self.add(route("IPv6 in", REMOTE[1], HOST[1]), &[Unsolicited]);
        }
        if let source @ Some(_) = self.pool("nat", "0.0/29") {
            let forward = format!("{v4}.9.1");
            let server = Server::Forwarded(Endpoint::v4([10, 0, 3, 1], ALLOWED_PORT));
            self.add(
                Route { server, ..route("forward", REMOTE[0], &forward) },
                &[Stream, Signature],
            );
            self.add(Route { source, server, ..route("hairpin", HOST[0], &forward) }, &[Stream]);
            self.add(route("IPv4 in", REMOTE[0], &format!("{v4}.0.2")), &[Unsolicited]);
            if self.draw.has_zones {
                let hairpin = |name, from| Route { source, server, ..route(name, from, &forward) };
                self.add(hairpin("hairpin from the DMZ", DMZ[0]), &[Stream]);
                self.add(hairpin("hairpin of guests", GUEST), &[Unsolicited]);
            }
            if self.draw.has("forwards") {
                let second = route("second forward", REMOTE[0], &format!("{v4}.9.2"));
                self.add(Route { server, ..second }, &[Stream, Signature]);
            }
        }
    }

    fn services(&mut self) {
        let [v4, v6] = external(self.tenant);
        let service = |name, client, target: &str, backends| Route {
            server: Server::Among(prefix(backends)),
            ..route(name, client, target)
        };
        let all = [Stream, Datagrams, Signature];
        let web = format!("{v4}.8.1");
        self.add(service("IPv4 service", REMOTE[0], &web, "10.0.1.2/31"), &all);
        let route = service("IPv6 service", REMOTE[1], &format!("{v6}::1"), "2001:db8:1:1::2/127");
        self.add(route, &[Stream, Signature]);
        let route = service("service from inside", HOST[0], &web, "10.0.1.2/31");
        self.add(Route { source: Some(Choice::any_port(&web)), ..route }, &[Stream, Datagrams]);
        if self.draw.has("source-nat") {
            for (name, client) in [("source NAT", REMOTE[0]), ("source NAT from inside", HOST[0])] {
                let route = service(name, client, &format!("{v4}.8.2"), "10.0.2.2/31");
                self.add(Route { source: Some(Choice::any_port("10.0.9.1")), ..route }, &all);
            }
        }
    }

    fn zones(&mut self) {
        let source = self.pool("nat", "0.0/29");
        let allowed = |route| Route { server: Server::Allowed, ..route };
        self.add(route("inside to DMZ", HOST[0], DMZ[0]), &[Stream, Datagrams, Ping, Signature]);
        self.add(route("inside to DMZ", HOST[1], DMZ[1]), &[Stream]);
        self.add(allowed(route("DMZ to inside", DMZ[0], HOST[0])), &[Stream]);
        self.add(route("DMZ to inside", DMZ[0], HOST[0]), &[Unsolicited]);
        self.add(route("DMZ out", DMZ[0], REMOTE[0]), &[Stream, Datagrams, Ftp]);
        self.add(allowed(route("DMZ in", REMOTE[0], DMZ[0])), &[Stream]);
        self.add(Route { source, ..route("guests out", GUEST, REMOTE[0]) }, &[Stream, Denied]);
        self.add(route("guests to inside", GUEST, HOST[0]), &[Unsolicited]);
        self.add(Route { source, ..route("to a partner", HOST[0], PARTNER) }, &[Stream, Datagrams]);
    }
}

/// Returns the cases of a draw. Both tenants have the same list, with their own addresses.
pub(super) fn cases(draw: &Draw, tenant: Tenant) -> Vec<Case> {
    let mut cases = Cases { draw, tenant, all: Vec::new() };
    cases.outbound();
    cases.inbound();
    if draw.has("load-balancer") {
        cases.services();
    }
    if draw.has_zones {
        cases.zones();
    }
    let own = external(tenant).map(str::to_owned);
    let own = [prefix(&format!("{}.0.0/16", own[0])), prefix(&format!("{}::/48", own[1]))];
    let is_outside = |address: &Address| attachment_of(address) == Attachment::Outside;
    // On the outside of the nodes, only its external addresses lead to a tenant.
    let needs_own_outside = |Route { client, target, source, .. }: &Route| {
        let is_to_tenant = own.iter().any(|it| it.holds(target));
        !is_to_tenant && (is_outside(client) || is_outside(target) && source.is_none())
    };
    cases.all.retain(|case| !(draw.shares_outside && needs_own_outside(&case.route)));
    cases.all
}

fn attachment_of(host: &Address) -> Attachment {
    let zones = [Attachment::Inside, Attachment::Dmz, Attachment::Guests, Attachment::Partner];
    let holds = |zone: &Attachment| zone.networks().iter().any(|it| prefix(it).holds(host));
    zones.into_iter().find(holds).unwrap_or(Attachment::Outside)
}

/// Returns the wire between the nodes and a tenant's host that talks with `peer`.
pub(super) fn wire_to(draw: &Draw, tenant: Tenant, host: &Address, peer: &Address) -> Wire {
    let is_of_uplink = || SECOND_UPLINK.iter().any(|it| prefix(it).holds(peer));
    let attachment = match (attachment_of(host), tenant) {
        (Attachment::Outside, Tenant::Other) if draw.shares_outside => return Wire::SHARED,
        (Attachment::Outside, Tenant::Default) if draw.has_uplinks && is_of_uplink() => {
            Attachment::Uplink
        }
        (attachment, _) => attachment,
    };
    Wire { tenant, attachment }
}
