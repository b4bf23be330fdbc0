//! The addresses of the clients, and the servers that answer them.

use super::clients::{ANSWERED_ADDRESS, BODY, Clients, Exchanges, HOSTS, Protocol};
use super::{Function, Load};
use crate::network::address_plan::{Host, SERVER, client};
use crate::network::error::LabError;
use crate::network::experiments::speed::meter::{self, Reading};
use crate::network::namespaces::{Lab, find_program};
use crate::network::servers::nginx_temporary_paths;
use crate::network::system_under_test::{Daemon, until};
use std::net::{SocketAddrV4, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The address of the balancer's services.
pub(super) const SERVICE: &str = "203.0.113.30";
const TIME_WAITS_MAX: &str = "/proc/sys/net/ipv4/tcp_max_tw_buckets";

impl Protocol {
    pub(super) const fn port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Dns => 53,
        }
    }
}

/// Returns the addresses of the balancer's backends, which are on the lab's inside host.
pub(super) fn backends() -> [String; 2] {
    [0, 1].map(client)
}

/// Clients and servers of one function. Dropping this removes them.
pub(super) struct Hosts<'a> {
    lab: &'a Lab,
    pub(super) of_clients: Host,
    network: [u8; 3],
    target: &'static str,
    _servers: Servers<'a>,
}

/// Servers on a host without TIME-WAIT. That would delay a port that an earlier gateway has used.
struct Servers<'a> {
    lab: &'a Lab,
    host: Host,
    time_waits_before: String,
    _daemons: [Daemon; 2],
}

impl Drop for Servers<'_> {
    fn drop(&mut self) {
        // This fails only if the lab is gone.
        let _ = self.lab.at(self.host, || std::fs::write(TIME_WAITS_MAX, &self.time_waits_before));
    }
}

impl<'a> Hosts<'a> {
    pub(super) fn start(lab: &'a Lab, function: Function) -> Result<Self, LabError> {
        let hosts = if function == Function::Balancer {
            let _servers = start_servers(lab, Host::Clients, &backends())?;
            Self { lab, of_clients: Host::Servers, network: [192, 0, 2], target: SERVICE, _servers }
        } else {
            let _servers = start_servers(lab, Host::Servers, &[SERVER.to_owned()])?;
            Self { lab, of_clients: Host::Clients, network: [10, 1, 0], target: SERVER, _servers }
        };
        hosts.change_addresses("replace").map(|()| hosts)
    }

    fn change_addresses(&self, verb: &str) -> Result<(), LabError> {
        let [a, b, c] = self.network;
        let lines = HOSTS.map(|host| format!("addr {verb} {a}.{b}.{c}.{host}/32 dev eth0\n"));
        self.lab.ip(self.of_clients, &lines.collect::<String>())
    }

    pub(super) fn clients(&self, Load { protocol, at_once }: Load) -> Clients {
        let server = SocketAddrV4::new(self.target.parse().expect("an address"), protocol.port());
        Clients { protocol, at_once, network: self.network, servers: vec![server] }
    }

    /// Runs clients for a time. The exchanges include those of the warm-up.
    pub(super) fn measure(
        &self,
        clients: &Clients,
        time: Duration,
    ) -> Result<(Reading, Exchanges), LabError> {
        let answered = AtomicU64::new(0);
        let mut exchanges = Exchanges::default();
        let generator = |ended: &AtomicBool| {
            exchanges = self.lab.at(self.of_clients, || clients.run(ended, &answered))?;
            Ok(())
        };
        let count = || Ok(answered.load(Ordering::Relaxed));
        Ok((meter::measure([generator].into_iter(), count, time)?, exchanges))
    }
}

impl Drop for Hosts<'_> {
    fn drop(&mut self) {
        // Addresses that remain disturb no other experiment.
        let _ = self.change_addresses("del");
    }
}

fn start_servers<'a>(
    lab: &'a Lab,
    host: Host,
    addresses: &[String],
) -> Result<Servers<'a>, LabError> {
    find_program("nginx").and(find_program("dnsmasq"))?;
    let text = format!(
        "daemon off;\nmaster_process off;\nuser root;\npid {}.pid;\nevents {{}}\n\
         http {{\naccess_log off;\n{}server {{\nlisten 80;\nreturn 200 '{BODY}';\n}}\n}}\n",
        lab.directory().join("connections").display(),
        nginx_temporary_paths(lab),
    );
    let mut web = lab.command(host, "nginx");
    web.args(["-e", "stderr", "-c"]).arg(lab.write("connections.conf", &text)?);
    let mut names = lab.command(host, "dnsmasq");
    names.args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"]);
    names.args(["--user=root", "--pid-file", "--bind-interfaces"]);
    names.arg(format!("--address=/lab.test/{ANSWERED_ADDRESS}"));
    names.arg(format!("--listen-address={}", addresses.join(",")));
    let _daemons =
        [Daemon::start(lab, web, "nginx.log")?, Daemon::start(lab, names, "dnsmasq.log")?];
    for protocol in [Protocol::Http, Protocol::Dns] {
        wait_for_listener(lab, host, &addresses[0], protocol)?;
    }
    let time_waits_before = lab.at(host, || std::fs::read_to_string(TIME_WAITS_MAX))?;
    lab.at(host, || std::fs::write(TIME_WAITS_MAX, "0"))?;
    Ok(Servers { lab, host, time_waits_before, _daemons })
}

/// Waits until a server accepts TCP connections on its own host.
pub(super) fn wait_for_listener(
    lab: &Lab,
    host: Host,
    address: &str,
    protocol: Protocol,
) -> Result<(), LabError> {
    until("a server", || {
        Ok(lab.at(host, || TcpStream::connect((address, protocol.port()))).is_ok())
    })
}
