//! Reads the virtual addresses and the virtual servers of keepalived.

use super::keepalived_syntax::{Directive, parse};
use super::service::{Backend, Keys, Service, endpoint};
use super::{Balancer, Listener, VirtualAddress};
use crate::report::Report;
use crate::source::Includes;
use crate::{Host, ImportError, Source};
use std::net::IpAddr;

/// Directives that a check inherits from its real and its virtual server.
const OF_CHECKS: [&str; 11] = [
    "helo_name",
    "delay_loop",
    "connect_timeout",
    "retry",
    "nb_get_retry",
    "delay_before_retry",
    "warmup",
    "virtualhost",
    "inhibit_on_failure",
    "alpha",
    "connect_port",
];
const NO_SUCH: &str = "a service has no such setting";

/// Returns the value of a directive in the first of some blocks that has it.
fn value<'a>(blocks: &[&'a Directive], name: &str) -> Option<&'a str> {
    let found = blocks.iter().flat_map(|it| &it.body).find(|it| it.line.words[0] == name)?;
    Some(found.line.words.get(1).map_or("", String::as_str))
}

fn count(all: &[Directive]) -> usize {
    all.iter().map(|it| count(&it.body).max(1)).sum()
}

impl Balancer<'_> {
    pub(crate) fn read_keepalived(
        &mut self,
        source: &Source,
        host: &dyn Host,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let all = parse(source, Includes { host, count: 0 })?;
        report.statements += count(&all);
        for directive in &all {
            let place = &directive.line.place;
            match directive.line.words()[0] {
                "vrrp_instance" => self.add_instance(directive, report),
                "virtual_server" => self.add_virtual_server(directive, &all, report)?,
                "virtual_server_group" => {}
                "static_routes" | "static_rules" => {
                    report.refuse(place, "write routes into `[router]` of each node")
                }
                _ => report.apart(place, "it concerns only keepalived and its host"),
            }
        }
        Ok(())
    }

    fn add_instance(&mut self, instance: &Directive, report: &mut Report) {
        report
            .apart(&instance.line.place, "nodes elect the holder of their addresses without VRRP");
        for Directive { line, body } in &instance.body {
            if ["virtual_routes", "virtual_rules"].contains(&line.words()[0]) {
                report.refuse(&line.place, "write routes into `[router]` of each node");
            }
            for Directive { line, .. } in
                body.iter().filter(|_| line.words[0].starts_with("virtual_ipaddress"))
            {
                let words = line.words();
                let device = words.iter().copied().skip_while(|it| *it != "dev").nth(1);
                let interface =
                    device.or(value(&[instance], "interface")).unwrap_or_default().to_owned();
                match words[0].parse().or_else(|_| words[0].parse::<IpAddr>().map(Into::into)) {
                    Ok(address) => self.virtual_addresses.push(VirtualAddress {
                        place: line.place.clone(),
                        address,
                        interface,
                    }),
                    Err(_) => report.refuse(&line.place, "it is no address"),
                }
            }
        }
    }

    /// Reads an address and a port. The port 0 stands for all.
    fn end<'a>(&self, words: &[&'a str]) -> Result<(IpAddr, &'a str), String> {
        let port = words.get(1).copied().filter(|it| *it != "0").unwrap_or_default();
        let address = words
            .first()
            .and_then(|it| it.parse().ok())
            .filter(|_| port.is_empty() || port.parse::<u16>().is_ok());
        Ok((self.replaced(address.ok_or("it needs one address and a port")?)?, port))
    }

    fn add_virtual_server(
        &mut self,
        server: &Directive,
        all: &[Directive],
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let words = server.line.words();
        let group = all.iter().filter(|_| words.get(1) == Some(&"group")).find(|it| {
            it.line.words[0] == "virtual_server_group"
                && it.line.words.get(1) == server.line.words.get(2)
        });
        let ends = group.map_or_else(
            || vec![(&server.line, 1)],
            |it| it.body.iter().map(|it| (&it.line, 0)).collect(),
        );
        let Some(mut service) = self.virtual_service(server, report) else {
            report.refuse(
                &server.line.place,
                "it is left out, so that no client gets a backend that keepalived avoids",
            );
            return Ok(());
        };
        for (line, skipped) in ends {
            let Ok((address, port)) =
                self.end(&line.words()[skipped..]).map_err(|why| report.refuse(&line.place, &why))
            else {
                continue;
            };
            service.name = words
                .get(2)
                .filter(|_| group.is_some())
                .map_or_else(|| format!("vs-{address}-{port}"), |it| (*it).to_owned());
            let ports = if port.is_empty() { "1-65535" } else { port }.to_owned();
            self.add(&service, &Listener { place: line.place.clone(), address, ports }, report)?;
        }
        Ok(())
    }

    fn virtual_service(&self, server: &Directive, report: &mut Report) -> Option<Service> {
        let mut service = Service { comments: server.line.comments.clone(), ..Service::default() };
        let mut is_usable = true;
        service.keys.text("method", "least-connections");
        for directive in &server.body {
            let place = &directive.line.place;
            match directive.line.words()[..] {
                ["lb_algo" | "lvs_sched", "rr" | "wrr"] => {
                    service.keys.text("method", "round-robin")
                }
                ["lb_algo" | "lvs_sched", "lc" | "wlc" | "sed" | "nq"]
                | ["lb_kind" | "lvs_method", "NAT"]
                | ["protocol", "TCP"] => {}
                ["lb_algo" | "lvs_sched", "sh" | "mh"] => {
                    service.keys.text("method", "client-address")
                }
                ["lb_kind" | "lvs_method", "DR" | "TUN", ..] => {
                    service.needs_source_nat = true;
                    report.differs(
                        place,
                        "answers pass the cluster, and backends see its address; they \
                         must listen at their own",
                    );
                }
                ["protocol", "UDP"] => service.is_udp = true,
                ["persistence_timeout", ref time @ ..] => {
                    service.keys.set(
                        "affinity_s",
                        time.first().and_then(|it| it.parse().ok()).unwrap_or(360_u32).min(86_400),
                    );
                }
                ["real_server" | "sorry_server", ..] => {
                    let added = self.add_real_server(directive, server, &mut service, report);
                    is_usable &= added.map_err(|why| report.refuse(place, &why)).is_ok();
                }
                [word, ..] if OF_CHECKS.contains(&word) => {}
                [
                    "omega" | "ha_suspend" | "smtp_alert" | "nat_mask" | "ip_family"
                    | "sh-fallback" | "mh-fallback",
                    ..,
                ] => {
                    report.apart(place, "it concerns only keepalived and its host");
                }
                ref other => {
                    is_usable &= !matches!(
                        other[0],
                        "protocol" | "lb_algo" | "lvs_sched" | "quorum" | "weight"
                    );
                    report.refuse(place, NO_SUCH);
                }
            }
        }
        is_usable.then_some(service)
    }

    fn add_real_server(
        &self,
        real: &Directive,
        server: &Directive,
        service: &mut Service,
        report: &mut Report,
    ) -> Result<(), String> {
        let (address, port) = self.end(&real.line.words()[1..])?;
        let mut keys = Keys::default();
        let number = |text: &str| text.parse::<u32>().map_err(|_| format!("{text} is no number"));
        let has_weights = !matches!(
            value(&[server], "lb_algo").or(value(&[server], "lvs_sched")),
            Some("rr" | "lc")
        );
        let kind = value(&[real, server], "lb_kind").or(value(&[real, server], "lvs_method"));
        let own_port = server.line.words.get(2).map_or(port, String::as_str);
        if matches!(kind, Some("DR" | "TUN")) && !["", own_port].contains(&port) {
            return Err("DR and TUN ignore this port: write that of the virtual server".to_owned());
        }
        keys.text("endpoint", endpoint(address, port));
        (real.line.words[0] == "sorry_server").then(|| keys.set("backup", true));
        for directive in &real.body {
            match directive.line.words()[..] {
                ["weight", weight] => {
                    keys.set("weight", number(weight)?.min(if has_weights { 65_535 } else { 1 }))
                }
                ["uthreshold", "0"] => {}
                ["uthreshold", most] => keys.set("max_connections", number(most)?),
                [kind] if kind.ends_with("_CHECK") || kind.ends_with("_GET") => {
                    let own = check(&[directive, real, server]).ok_or_else(|| {
                        format!("its {kind} does more than a probe: one connection, URL and status")
                    })?;
                    if kind == "SMTP_CHECK" {
                        report.differs(
                            &directive.line.place,
                            "the probe only waits for the greeting",
                        );
                    }
                    if *service.check.get_or_insert_with(|| own.clone()) != own {
                        return Err("all backends of a service have one check".to_owned());
                    }
                    value(&[directive], "connect_port")
                        .filter(|it| *it != port)
                        .map(number)
                        .transpose()?
                        .inspect(|it| keys.set("check_port", it));
                }
                [word, ..] if OF_CHECKS.contains(&word) => {}
                ["notify_up" | "notify_down", ..] => {
                    report.apart(&directive.line.place, "nodes have alerts and metrics")
                }
                _ => report.refuse(&directive.line.place, NO_SUCH),
            }
        }
        service.backends.push(Backend {
            name: None,
            comments: real.line.comments.clone(),
            address: Some(address),
            port: port.to_owned(),
            keys,
        });
        Ok(())
    }
}

/// Reads a check. Its block comes first, and those that it inherits from follow.
fn check(blocks: &[&Directive]) -> Option<Keys> {
    let mut keys = Keys::default();
    let kinds =
        [("TCP_CHECK", "tcp"), ("SMTP_CHECK", "tcp"), ("HTTP_GET", "http"), ("SSL_GET", "https")];
    let kind = kinds.iter().find(|it| it.0 == blocks[0].line.words[0])?.1;
    keys.text("kind", kind);
    (blocks[0].line.words[0] == "SMTP_CHECK").then(|| keys.text("expect", "220"));
    for Directive { line, body } in
        blocks[0].body.iter().filter(|it| !OF_CHECKS.contains(&it.line.words()[0]))
    {
        (line.words[0] == "url" && !keys.has("status")).then(|| keys.text("status", "200-299"))?;
        for Directive { line, .. } in body {
            match line.words()[..] {
                ["path", path] => keys.text("path", path),
                ["status_code", ref codes @ ..] => keys.text("status", codes.join(",")),
                _ => return None,
            }
        }
    }
    value(blocks, "virtualhost").filter(|_| kind != "tcp").inspect(|it| keys.text("host", it));
    let ms = |name, default| {
        Some((value(blocks, name).unwrap_or(default).parse::<f64>().ok()? * 1000.0) as u64)
    };
    keys.set("interval_ms", ms("delay_loop", "60")?.clamp(100, 3_600_000));
    keys.set("timeout_ms", ms("connect_timeout", "5")?.clamp(10, 60_000));
    keys.set("rise", 1);
    keys.set(
        "fall",
        value(blocks, "retry")
            .or(value(blocks, "nb_get_retry"))
            .unwrap_or("1")
            .parse::<u32>()
            .ok()?
            .min(99)
            + 1,
    );
    keys.set("keeps_connections", value(blocks, "inhibit_on_failure").is_some());
    keys.set("starts_down", value(blocks, "alpha").is_some());
    keys.text("when_all_down", "reject");
    Some(keys)
}
