//! Turns the proxies of HAProxy and the virtual servers of keepalived into services.

mod clients;
mod haproxy;
mod haproxy_checks;
mod haproxy_servers;
mod keepalived;
mod keepalived_syntax;
mod service;

use crate::report::Report;
use crate::toml_text::{Names, list};
use crate::{ImportError, Options, Place};
use ipnet::IpNet;
use service::{Keys, Service, endpoint};
use std::net::IpAddr;

const SERVICES_MAX: usize = 256;
/// The default and the longest lifetime of an idle connection.
const IDLE_S: [u64; 2] = [7440, 1_048_575];

/// An address that keepalived moves between hosts.
struct VirtualAddress {
    place: Place,
    address: IpNet,
    interface: String,
}

/// Where a service listens.
struct Listener {
    place: Place,
    address: IpAddr,
    ports: String,
}

pub(crate) struct Balancer<'a> {
    options: &'a Options,
    virtual_addresses: Vec<VirtualAddress>,
    sections: Vec<haproxy::Section>,
    names: Names,
    /// The address and the text of each service.
    services: Vec<(IpAddr, String)>,
    guards: Vec<clients::Guard>,
    /// Whether some backends need the cluster as their gateway.
    is_gateway: bool,
    dns: Keys,
    idle_s: u64,
}

impl<'a> Balancer<'a> {
    pub(crate) fn new(options: &'a Options) -> Self {
        let (virtual_addresses, sections, names, services, guards, dns) = Default::default();
        Self {
            options,
            virtual_addresses,
            sections,
            names,
            services,
            guards,
            is_gateway: false,
            dns,
            idle_s: 0,
        }
    }

    pub(crate) fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// Returns the address that the settings have for one in a file.
    fn replaced(&self, old: IpAddr) -> Result<IpAddr, String> {
        let new = *self.options.replaced.get(&old).unwrap_or(&old);
        match new.is_loopback() || new.is_unspecified() {
            true => Err(format!("only its own host reaches {old}: give --replace {old}=ADDRESS")),
            false => Ok(new),
        }
    }

    fn add(
        &mut self,
        service: &Service,
        listener @ Listener { place, address, ports }: &Listener,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let has_version = |it: &IpAddr| it.is_ipv4() == address.is_ipv4();
        let mut backends = service.backends.iter().filter_map(|it| it.address);
        if !backends.clone().all(|it| has_version(&it)) {
            report.refuse(place, "a service and its backends need one IP version");
            return Ok(());
        }
        if backends.any(|it| it == *address) {
            report.differs(
                place,
                "a backend has this address, and a service needs a free one: change it in the file",
            );
        }
        if self.services.len() >= SERVICES_MAX {
            return Err(place.error(format_args!(
                "a balancer has at most {SERVICES_MAX} services: divide the file"
            )));
        }
        let sources = Vec::from_iter(self.options.source_nat.iter().copied().filter(has_version));
        let mut service = service.clone();
        self.is_gateway |= sources.is_empty();
        self.guards.extend((!service.is_udp).then(|| clients::Guard::of(&service, listener)));
        if !sources.is_empty() {
            service.keys.set("source_nat", list(sources));
        } else if service.needs_source_nat {
            return Err(place.error(
                "its backends must answer to the cluster: give a free address of their \
                 network with --source-nat",
            ));
        }
        self.services.push((
            *address,
            service.text(&self.names.take(&service.name), &endpoint(*address, ports)),
        ));
        Ok(())
    }

    /// Returns the options of a gateway that also has the addresses of keepalived.
    pub(crate) fn with_virtual_addresses(&self, report: &mut Report) -> Options {
        let mut options = self.options.clone();
        for VirtualAddress { place, address, interface } in &self.virtual_addresses {
            let mut links = options.inside.iter_mut().chain(&mut options.outside);
            let Some(link) = links.find(|it| it.name == *interface) else {
                report
                    .refuse(place, "its interface is unknown: name it with --inside or --outside");
                continue;
            };
            report.differs(
                place,
                "the nodes share the addresses in their `[router]`: give it to `nearstate init`",
            );
            link.addresses.push(*address);
        }
        options
    }

    pub(crate) fn settings(&self, report: &mut Report) -> String {
        for VirtualAddress { place, address, .. } in &self.virtual_addresses {
            let is_spare = self.services.iter().all(|it| Ok(it.0) != self.replaced(address.addr()));
            if is_spare && self.is_gateway {
                report.differs(place, "no service has this address: give it to `nearstate init`");
            } else if is_spare {
                report.refuse(
                    place,
                    "no service has this address: import the file of HAProxy or the \
                     gateway's rules with it",
                );
            }
        }
        if self.services.is_empty() {
            return String::new();
        }
        let mut text =
            "# With two interfaces, add rules: nodes forward all other packets too.\n".to_owned();
        let firewall = clients::firewall(&self.guards, report);
        let functions = firewall.iter().map(|_| "firewall").chain(["load-balancer"]);
        text += &format!("[chain]\nfunctions = {}\n", list(functions));
        if self.idle_s > IDLE_S[0] {
            text += &format!("timeouts.tcp_established_s = {}\n", self.idle_s.min(IDLE_S[1]));
        }
        text.extend(firewall);
        if self.dns != Keys::default() {
            text += &format!("\n[chain.dns]\n{}\n", self.dns.joined("\n"));
        }
        text += &format!("\n[chain.load_balancer]\nseed = {}\n", self.options.seed);
        text.extend(self.services.iter().map(|it| it.1.as_str()));
        text
    }
}
