//! Reads the sections of HAProxy, and the directives of frontends.

use super::clients::Clients;
use super::haproxy_servers::{Pool, milliseconds};
use super::service::Service;
use super::{Balancer, Listener};
use crate::filter::ranges::Ranges;
use crate::report::Report;
use crate::source::Line;
use crate::toml_text::list;
use crate::{Host, ImportError, Source};
use std::net::{IpAddr, SocketAddr};

const PROXIES: [&str; 3] = ["frontend", "backend", "listen"];
const OTHER_SECTIONS: [&str; 14] = [
    "global",
    "defaults",
    "resolvers",
    "userlist",
    "peers",
    "mailers",
    "program",
    "http-errors",
    "ring",
    "cache",
    "log-forward",
    "crt-store",
    "fcgi-app",
    "traces",
];
/// Directives, options and timeouts without an effect on relayed connections, by their beginnings.
const OF_PROCESS: [&str; 21] = [
    "log",
    "stats",
    "error",
    "description",
    "id",
    "email-alert",
    "monitor",
    "backlog",
    "bind-process",
    "enabled",
    "compression",
    "capture",
    "unique-id",
    "load-server-state",
    "server-state",
    "clitcpka",
    "srvtcpka",
    "hash-type",
    "fullconn",
    "http-reuse",
    "guid",
];
const OPTIONS_OF_PROCESS: [&str; 19] = [
    "tcplog",
    "httplog",
    "log",
    "dontlog",
    "http-",
    "httpclose",
    "forwardfor",
    "originalto",
    "tcpka",
    "clitcpka",
    "srvtcpka",
    "splice-",
    "tcp-smart-",
    "contstats",
    "abortonclose",
    "socket-stats",
    "nolinger",
    "independent-streams",
    "forceclose",
];
const BIND_OF_PROCESS: [&str; 8] =
    ["v4v6", "v6only", "transparent", "tfo", "name", "process", "thread", "backlog"];

pub(super) struct Section {
    head: Line,
    lines: Vec<Line>,
    /// The position of its defaults.
    defaults: Option<usize>,
}

impl Section {
    fn kind(&self) -> &str {
        &self.head.words[0]
    }

    fn name(&self) -> &str {
        self.head.words.get(1).map_or("", String::as_str)
    }
}

/// Returns the lines of a section after those that it inherits.
fn lines_of<'a>(section: &'a Section, all: &'a [Section]) -> Vec<&'a Line> {
    let lineage = Vec::from_iter(core::iter::successors(Some(section), |it| all.get(it.defaults?)));
    lineage.into_iter().rev().flat_map(|it| &it.lines).collect()
}

fn last_value<'a>(lines: &[&'a Line], directive: &str) -> Option<&'a str> {
    lines
        .iter()
        .rfind(|it| it.words[0] == directive)
        .map(|it| it.words.get(1).map_or("", String::as_str))
}

impl Balancer<'_> {
    pub(crate) fn read_haproxy(
        &mut self,
        source: &Source,
        host: &dyn Host,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        for line in source.lines(Some(host))? {
            let words = line.words();
            if words[0].starts_with('.') {
                return Err(line
                    .place
                    .error("only HAProxy can decide this condition: keep the lines that apply"));
            } else if PROXIES.contains(&words[0]) || OTHER_SECTIONS.contains(&words[0]) {
                let named = words.iter().skip_while(|it| **it != "from").nth(1);
                let is_parent = |it: &Section| {
                    it.kind() == "defaults"
                        && named.map_or(words[0] != "defaults", |name| it.name() == *name)
                };
                if self.sections.len() > 16 * super::SERVICES_MAX {
                    return Err(line.place.error("the file has too many sections: divide it"));
                }
                let defaults = self.sections.iter().rposition(is_parent);
                if named.is_some() && defaults.is_none() {
                    return Err(line.place.error("its defaults are not declared before it"));
                }
                self.sections.push(Section { head: line, lines: Vec::new(), defaults });
            } else {
                report.statements += 1;
                self.sections
                    .last_mut()
                    .ok_or_else(|| line.place.error("it stands before all sections"))?
                    .lines
                    .push(line);
            }
        }
        Ok(())
    }

    pub(crate) fn add_proxies(&mut self, report: &mut Report) -> Result<(), ImportError> {
        let all = std::mem::take(&mut self.sections);
        let lines = all.iter().flat_map(|it| &it.lines);
        let used = Vec::from_iter(
            lines.filter(|it| it.words[0].ends_with("_backend")).filter_map(|it| it.words.get(1)),
        );
        let limits = all.iter().flat_map(|it| &it.lines).filter(|it| it.words[0] == "maxconn");
        limits.for_each(|it| {
            report.differs(&it.place, "the size of the tables limits the connections")
        });
        for section in &all {
            match section.kind() {
                "frontend" | "listen" => self.add_frontend(section, &all, report)?,
                "backend" if !used.iter().any(|it| *it == section.name()) => {
                    report.apart(&section.head.place, "no frontend names this section")
                }
                "backend" | "defaults" => {}
                "resolvers" => self.add_resolvers(section, report),
                "log-forward" => report.refuse(
                    &section.head.place,
                    "add a service for UDP with the method each-datagram",
                ),
                _ => report
                    .apart(&section.head.place, "the section concerns only the process of HAProxy"),
            }
        }
        Ok(())
    }

    fn add_resolvers(&mut self, section: &Section, report: &mut Report) {
        let mut servers = Vec::new();
        for line in &section.lines {
            match line.words()[..] {
                ["nameserver", _, server]
                    if server.parse::<SocketAddr>().is_ok() && servers.len() < 3 =>
                {
                    servers.push(server)
                }
                ["hold", "obsolete", time] => {
                    self.dns.set("hold_s", milliseconds(time).unwrap_or(0).div_ceil(1000))
                }
                ["parse-resolv-conf"] => {}
                _ => report
                    .differs(&line.place, "nodes look names up every 5 s, as `[chain.dns]` says"),
            }
        }
        if self.dns.has("servers") {
            report.refuse(&section.head.place, "a chain has one list of name servers");
        } else if !servers.is_empty() {
            self.dns.set("servers", list(servers));
        }
    }

    fn add_frontend(
        &mut self,
        front: &Section,
        all: &[Section],
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let lines = lines_of(front, all);
        let always = lines
            .iter()
            .find(|it| it.words[0] == "use_backend" && it.words.len() == 2)
            .map(|it| it.words[1].as_str());
        let back = match always.or(last_value(&lines, "default_backend")) {
            Some(name) => {
                all.iter().find(|it| PROXIES[1..].contains(&it.kind()) && it.name() == name)
            }
            None => Some(front),
        };
        let Some(back) = back else {
            report.refuse(&front.head.place, "the files lack its backend");
            return Ok(());
        };
        let back_lines = lines_of(back, all);
        let relays = lines
            .iter()
            .any(|it| it.words[0].starts_with("server") || it.words[0].ends_with("_backend"));
        let is_own = lines.iter().any(|it| {
            ["stats", "monitor-uri"].contains(&it.words()[0])
                || it.words().contains(&"prometheus-exporter")
        });
        if !relays && is_own || last_value(&lines, "disabled").is_some() {
            report.apart(
                &front.head.place,
                "the section relays nothing; nodes have a dashboard and metrics",
            );
            return Ok(());
        }
        if [&lines, &back_lines]
            .iter()
            .any(|it| last_value(it, "mode").is_some_and(|mode| mode != "tcp"))
        {
            report.refuse(&front.head.place, "only `mode tcp` becomes a service");
            return Ok(());
        }
        let mut pool = Pool::default();
        // A frontend inherits the directives of backends, and has no use for them.
        let denied = self
            .read_directives(&lines, &mut Pool::default(), true, report)
            .zip(self.read_directives(&back_lines, &mut pool, false, report));
        let service = pool.service(self, report);
        let listeners = self.listeners(front, report)?;
        let Some((service, denied)) = service.zip(denied.map(|(a, b)| a.or(&b))) else {
            report.refuse(&front.head.place, "it is left out, because it needs a refused line");
            return Ok(());
        };
        let sections = if core::ptr::eq(front, back) { vec![front] } else { vec![front, back] };
        let commented = sections.iter().flat_map(|it| [&it.head].into_iter().chain(&it.lines));
        let comments = commented
            .filter(|it| it.words[0] != "server")
            .flat_map(|it| it.comments.clone())
            .collect();
        let service = Service { name: front.name().to_owned(), comments, denied, ..service };
        listeners.iter().try_for_each(|it| self.add(&service, it, report))
    }

    /// Returns the denied clients, if the settings can do without the refused lines.
    fn read_directives<'a>(
        &mut self,
        lines: &[&'a Line],
        pool: &mut Pool<'a>,
        is_front: bool,
        report: &mut Report,
    ) -> Option<Ranges> {
        let mut is_open = true;
        let mut clients = Clients::default();
        // A rule also sees the later lines of its ACL.
        let (acls, others): (Vec<&Line>, _) = lines.iter().partition(|it| it.words[0] == "acl");
        let mut unused = Report::default();
        let begins = |word: &str, among: &[&str]| among.iter().any(|it| word.starts_with(it));
        for line in acls.into_iter().chain(others) {
            let place = &line.place;
            match line.words()[..] {
                ["mode" | "maxconn" | "bind" | "default_backend", ..] | ["use_backend", _] => {}
                ["timeout", "client" | "server" | "tunnel", time] => {
                    self.idle_s = self.idle_s.max(milliseconds(time).unwrap_or(0) / 1000);
                    report.differs(
                        place,
                        "idle connections last at least that long, by `tcp_established_s`",
                    );
                }
                ["tcp-request", "connection" | "session", ..] if !is_front => {}
                _ if clients.read(line).is_some() => {}
                ["acl", ..] => report.apart(place, "an ACL acts only through its rules"),
                _ if pool.read(line, if is_front { &mut unused } else { &mut *report }) => {}
                ["timeout", ..] => {
                    report.apart(place, "clients and backends keep their own timeouts")
                }

                ["option", option, ..] if begins(option, &OPTIONS_OF_PROCESS) => {
                    report.apart(place, "it concerns logs, sockets or HTTP")
                }
                [word, ..] if word == "no" || begins(word, &OF_PROCESS) => {
                    report.apart(place, "it concerns logs, sockets or HTTP")
                }
                _ => {
                    report.refuse(
                        place,
                        "a service has one pool, reads no content, and tests only `src`",
                    );
                    is_open = false;
                }
            }
        }
        is_open.then_some(clients.denied)
    }

    /// Returns one listener for each address, with all its ports.
    fn listeners(
        &self,
        front: &Section,
        report: &mut Report,
    ) -> Result<Vec<Listener>, ImportError> {
        let mut all: Vec<Listener> = Vec::new();
        let binds =
            front.lines.iter().filter(|it| it.words[0] == "bind").map(|it| (it, &it.words[1..]));
        // Old versions have the address after the name.
        let in_head =
            front.head.words.get(2..).filter(|it| it.len() == 1).map(|it| (&front.head, it));
        for (Line { place, .. }, words) in binds.chain(in_head) {
            let is_plain = |pair: &&[String]| {
                BIND_OF_PROCESS.contains(&pair[1].as_str())
                    || BIND_OF_PROCESS[4..].contains(&pair[0].as_str())
            };
            if let Some(pair) = words.windows(2).find(|it| !is_plain(it)) {
                report.refuse(place, &format!("a service has no `{}`", pair[1]));
                continue;
            }
            for text in words.iter().take(1).flat_map(|it| it.split(',')) {
                let (host, ports) = text.rsplit_once(':').unwrap_or((text, ""));
                for address in self
                    .bound(host, ports, words.iter().any(|it| it == "v6only"))
                    .map_err(|why| report.refuse(place, &why))
                    .unwrap_or_default()
                {
                    match all.iter_mut().find(|it| it.address == address) {
                        Some(same) if same.ports.split(',').any(|it| it == ports) => {}
                        Some(same) => same.ports += &format!(",{ports}"),
                        None => all.push(Listener {
                            place: place.clone(),
                            address,
                            ports: ports.to_owned(),
                        }),
                    }
                }
                if all.len() > super::SERVICES_MAX {
                    return Err(place.error("it has too many addresses"));
                }
            }
        }
        if all.is_empty() && front.lines.iter().all(|it| it.words[0] != "bind") {
            report.apart(&front.head.place, "the section has no `bind`");
        }
        Ok(all)
    }

    fn bound(&self, host: &str, ports: &str, is_v6_only: bool) -> Result<Vec<IpAddr>, String> {
        let host = if matches!(host, "ipv6@" | "ipv6@*") { "::" } else { host };
        let host =
            host.trim_start_matches("ipv4@").trim_start_matches("ipv6@").trim_matches(['[', ']']);
        let address: Option<IpAddr> =
            if matches!(host, "" | "*") { Some([0; 4].into()) } else { host.parse().ok() };
        let address = address.filter(|_| ports.splitn(2, '-').all(|it| it.parse::<u16>().is_ok()));
        let address = address.ok_or("a service needs an IP address and a port")?;
        if !address.is_unspecified() {
            return Ok(vec![self.replaced(address)?]);
        }
        let mut all = self.options.addresses.clone();
        if all.is_empty() {
            all.extend(
                self.virtual_addresses.iter().flat_map(|it| self.replaced(it.address.addr())),
            );
        }
        all.retain(|it| it.is_ipv4() == address.is_ipv4() || it.is_ipv4() && !is_v6_only);
        if all.is_empty() {
            Err("give the address that clients call with --address".to_owned())
        } else {
            Ok(all)
        }
    }
}
