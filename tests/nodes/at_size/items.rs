//! The generated items: each follows from its number, so a step knows what an answer must have.

use super::size::{BACKENDS, BUSY_FLOWS, NEIGHBOURS, SKIPPED_SIGNATURES, Size};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;

/// The other end of all flows from inside.
pub(super) const SERVER: SocketAddr = SocketAddr::new(address([203, 0, 113, 1], 0), 443);
/// The host with the most flows and bytes. The tenants have its address too.
pub(super) const BUSY_HOST: IpAddr = address([10, 0, 0, 5], 0);
/// The payload of the busy host, which the first signature matches.
pub(super) const ALARM: &[u8] = b"alarm, and then some more bytes than other flows have";
pub(super) const FIRST_PORT: u16 = 2000;
/// The name of the large tenant, which has the number 1.
pub(super) const LARGE: &str = "t1";
/// The first rules of the firewall. The numbered ones follow, and then `LAST_RULE`.
pub(super) const FIRST_RULES: [&str; 2] =
    ["deny out any to @blocked name blocked", "allow in udp to 10.200.0.0/16 name served"];
pub(super) const LAST_RULE: &str = "allow out any name rest";
pub(super) const EDGE: &str = "as = 65001\naddress = '10.255.0.1'\n\
    [[peer]]\naddress = '192.0.2.1'\nas = 65000\naccept = ['all']\n";
/// The Ethernet address to which the test's frames go.
const MAC: &str = "mac = '02:00:00:00:00:02'";
/// No flow ends by itself during a check.
const TIMEOUTS: &str = "timeouts.udp_s = 86400";

const fn address(first: [u8; 4], offset: u32) -> IpAddr {
    IpAddr::V4(Ipv4Addr::from_bits(u32::from_be_bytes(first) + offset))
}

fn lines(numbers: Range<u32>, line: impl Fn(u32) -> String) -> String {
    numbers.map(|number| line(number) + "\n").collect()
}

pub(super) const fn host(number: u32) -> IpAddr {
    address([10, 1, 0, 0], number)
}

/// Returns the inside endpoints of the first flows of a host.
pub(super) fn flows_of(host: IpAddr, count: u32) -> impl Iterator<Item = SocketAddr> {
    (0..count as u16).map(move |flow| SocketAddr::new(host, FIRST_PORT + flow))
}

/// Returns the destination that a numbered rule denies.
pub(super) const fn denied(rule: u32) -> SocketAddr {
    SocketAddr::new(address([40, 0, 0, 0], 2 * rule), 1 + rule as u16)
}

pub(super) fn rule(number: u32) -> String {
    let to = denied(number);
    format!("deny out udp to {} port {} name r{number}", to.ip(), to.port())
}

pub(super) fn rules(size: &Size) -> impl Iterator<Item = String> {
    let first = FIRST_RULES.map(str::to_owned).into_iter();
    first.chain((0..size.rules).map(rule)).chain([LAST_RULE.to_owned()])
}

/// Returns the first address of an element of the set. No two elements touch.
pub(super) const fn blocked(number: u32) -> IpAddr {
    address([30, 0, 0, 0], number << 9)
}

pub(super) fn prefix(number: u32) -> String {
    format!("{}/24", blocked(number))
}

/// Returns a file of the set. Comments make even a short list longer than a message.
pub(super) fn set_file(numbers: Range<u32>) -> String {
    let comment = "x".repeat((1 << 20) / numbers.len());
    lines(numbers, |number| format!("{} # {comment}", prefix(number)))
}

pub(super) const fn routed(number: u32) -> IpAddr {
    address([20, 0, 0, 0], number << 8)
}

pub(super) fn route(number: u32) -> String {
    format!("{}/24", routed(number))
}

pub(super) const fn neighbour(number: u32) -> IpAddr {
    address([10, 0, 4, 0], number)
}

/// Returns the external endpoint of a forward.
pub(super) const fn forward(number: u32) -> SocketAddr {
    SocketAddr::new(address([198, 19, 8, 1], 0), 10_000 + number as u16)
}

pub(super) const fn service(number: u32) -> SocketAddr {
    SocketAddr::new(address([198, 19, 9, 1], number), 4433)
}

pub(super) const fn backend(service: u32, number: u32) -> SocketAddr {
    SocketAddr::new(address([10, 200, 0, 1], (service << 8) + number), 8443)
}

/// Returns a client of the first service.
pub(super) const fn client(number: u32) -> SocketAddr {
    SocketAddr::new(address([198, 51, 100, 1], number), 5000)
}

/// Returns the address that a decision blocks.
pub(super) const fn offender(number: u32) -> IpAddr {
    address([50, 0, 0, 1], 2 * number)
}

fn signature(number: u32) -> String {
    let word = if number == 0 { "alarm".to_owned() } else { format!("word-{number}-") };
    let sid = number + 1;
    format!("alert udp any any -> any any (msg:\"Rule {sid}\"; content:\"{word}\"; sid:{sid};)")
}

pub(super) fn signature_file(size: &Size) -> String {
    let skipped = |number| format!("alert udp any any -> any any (lua:x; sid:9{number:06};)");
    lines(0..size.signatures, signature) + &lines(0..SKIPPED_SIGNATURES, skipped)
}

/// Returns the chain, which names the files `blocked.txt` and `local.rules`.
pub(super) fn chain(size: &Size) -> String {
    let rules: String = rules(size).map(|rule| format!("  \"{rule}\",\n")).collect();
    let forwards = lines(0..size.forwards, |number| {
        let inside = address([10, 100, 0, 1], number);
        format!("{{ protocol = 'tcp', external = '{}', inside = '{inside}:22' }},", forward(number))
    });
    let services = lines(0..size.services, |number| {
        let backends =
            lines(0..BACKENDS, |it| format!("{{ endpoint = '{}' }},", backend(number, it)));
        let head = "[[chain.load_balancer.service]]\nprotocol = 'udp'";
        format!("{head}\naddress = '{}'\nbackends = [\n{backends}]", service(number))
    });
    format!(
        "[chain]\n\
         functions = ['firewall', 'meter', 'ips', 'nat', 'load-balancer', 'feedback']\n\
         {TIMEOUTS}\nmeter = {{ per = 'inside-host', host_idle_s = 86400 }}\n\
         ips.rules_file = 'local.rules'\n\
         [[chain.set]]\nname = 'blocked'\nfile = 'blocked.txt'\n\
         [chain.firewall]\nrules = [\n{rules}]\n\
         [chain.nat]\naddresses = ['198.19.0.0/26']\nstatic = [\n{forwards}]\n\
         [chain.load_balancer]\ntable_size = 1009\n{services}"
    )
}

/// Returns the `[router]` of a node.
pub(super) fn router(node: usize) -> String {
    let neighbours =
        lines(0..NEIGHBOURS, |it| format!("'{} at 02:00:00:00:00:04',", neighbour(it)));
    format!(
        "[router.inside]\naddresses = ['10.0.0.1/16']\nroutes = ['10.0.0.0/8 via 10.0.4.0']\n\
         {MAC}\n\
         neighbours = ['{BUSY_HOST} at 02:00:00:00:00:05',\n{neighbours}]\n\
         [router.outside]\naddresses = ['192.0.2.2/24']\nnode-addresses = ['192.0.2.1{node}']\n\
         routes = ['default via 192.0.2.254']\nneighbours = ['192.0.2.254 at 02:00:00:00:00:01']\n\
         {MAC}\n[router.bgp]\nas = 65001\n\
         peer = [{{ address = '192.0.2.1', as = 65000, announce = ['pools'], \
         accept = ['deny all path ^64999', 'all path ^65000 set local-preference 200'] }}]\n"
    )
}

pub(super) fn tenant(number: u32) -> String {
    format!("t{number}")
}

pub(super) const fn vlan(tenant: u32) -> u16 {
    100 + tenant as u16
}

/// Returns the external address of a tenant's NAT.
pub(super) const fn tenant_address(tenant: u32) -> IpAddr {
    address([100, 64, 0, 0], tenant)
}

pub(super) const fn tenant_flows(tenant: u32) -> u32 {
    if tenant == 1 { BUSY_FLOWS } else { 1 + tenant % 3 }
}

/// The tenant that also has a service.
pub(super) const BALANCING: u32 = 3;
const TENANT_SERVICE: &str = "load_balancer.service = [{ protocol = 'udp', \
    address = '100.65.0.1:80', method = 'least-connections', \
    backends = [{ endpoint = '10.0.0.200:80' }] }]";

const SERVER_NAT: &str =
    "nat.mapping = 'address-and-port-dependent'\nfirewall.check_handshake = false";

/// Whether a tenant has the NAT for servers. The second half of the tenants do.
pub(super) fn maps_connections(size: &Size, tenant: u32) -> bool {
    tenant > BALANCING.max(size.tenants / 2)
}

/// Returns the file of a tenant. Of all peers only the first of the large tenant exists.
pub(super) fn tenant_file(size: &Size, number: u32) -> String {
    let (entries, is_passive, functions) = match number {
        1 => (20_000, false, format!("'meter', 'ips', 'nat']\nips.rules = ['{}']", signature(0))),
        BALANCING => (400, true, format!("'nat', 'load-balancer']\n{TENANT_SERVICE}")),
        _ if maps_connections(size, number) => (400, true, format!("'nat']\n{SERVER_NAT}")),
        _ => (400, true, "'nat']".to_owned()),
    };
    let entries = entries + if number == size.tenants { 4 * size.adopted } else { 0 };
    let peers = lines(1..size.peers, |it| {
        format!("[[peer]]\naddress = '10.0.0.{}'\nas = 65100\npassive = true", 10 + it)
    });
    // The comments make the files of all tenants longer than a message.
    let comment = "x".repeat((1 << 20) / size.tenants as usize);
    format!(
        "# {comment}\nname = '{}'\n[quota]\nentries = {entries}\n\
         [router.inside]\nvlan = {}\naddresses = ['10.0.0.1/24']\n\
         neighbours = ['{BUSY_HOST} at 02:00:00:00:01:05']\n\
         [[peer]]\naddress = '10.0.0.2'\nas = 65100\naccept = ['all']\npassive = {is_passive}\n\
         {peers}[chain]\nfunctions = ['firewall', {functions}\n{TIMEOUTS}\n\
         nat.addresses = ['{}']\n\
         set = [{{ name = 'own', elements = [{}] }}, {{ name = 'banned', timeout_s = '1d' }}]\n\
         firewall.rules = ['deny out udp port 25 name mail', 'deny out tcp port @own', \
         '{LAST_RULE}']\n",
        tenant(number),
        vlan(number),
        tenant_address(number),
        vlan(number),
    )
}

/// Returns the configuration of BIRD: a router outside, and that of the large tenant.
pub(super) fn bird(size: &Size) -> String {
    // Routes with different paths need different updates, as those of a real table do.
    let line =
        |it| format!("route {} blackhole {{ bgp_path.prepend({}); }};", route(it), 1 + it / 8);
    let router = |table: &str, local: &str, network: &str, routes: u32| {
        format!(
            "ipv4 table {table};\nprotocol static {{ ipv4 {{ table {table}; }};\n{}}}\n\
             protocol bgp {{ local {local}; neighbor range {network} as 65001; \
             dynamic name \"{table}\"; error wait time 1, 2;\n\
             ipv4 {{ table {table}; import none; export all; }}; }}\n",
            lines(0..routes, line)
        )
    };
    "router id 192.0.2.1;\nprotocol device {}\n".to_owned()
        + &router("outer", "192.0.2.1 as 65000", "192.0.2.0/24", size.routes)
        + &router("tenant", "10.0.0.2 as 65100", "10.0.0.0/24", size.tenant_routes)
}
