//! Reads the servers of a backend of HAProxy, and how it chooses among them.

use super::Balancer;
use super::haproxy_checks::Probe;
use super::service::{Backend, Keys, Service, endpoint};
use crate::Place;
use crate::report::Report;
use crate::source::Line;
use std::collections::BTreeMap;

const FLAGS: [&str; 9] = [
    "check",
    "backup",
    "disabled",
    "enabled",
    "send-proxy",
    "send-proxy-v2",
    "check-ssl",
    "check-send-proxy",
    "tfo",
];
const VALUED: [&str; 27] = [
    "weight",
    "maxconn",
    "port",
    "inter",
    "rise",
    "fall",
    "slowstart",
    "on-marked-down",
    "check-sni",
    "init-state",
    "verify",
    "ca-file",
    "crt",
    "verifyhost",
    "fastinter",
    "downinter",
    "resolvers",
    "resolve-prefer",
    "resolve-opts",
    "init-addr",
    "id",
    "cookie",
    "maxqueue",
    "minconn",
    "on-marked-up",
    "observe",
    "error-limit",
];
/// Options that a service lacks or has in another way.
const DIFFERENCES: [(&str, &str); 7] = [
    ("maxconn", "further clients repeat their SYN, and wait in no queue"),
    ("ca-file", "probes accept any certificate"),
    ("crt", "probes send no certificate"),
    ("fastinter", "probes have one interval"),
    ("downinter", "probes have one interval"),
    ("minconn", "the limit does not follow the load"),
    ("observe", "only probes judge a backend"),
];

pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let (digits, unit) =
        text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let units = [
        ("us", 1),
        ("", 1_000),
        ("ms", 1_000),
        ("s", 1_000_000),
        ("m", 60_000_000),
        ("h", 3_600_000_000),
        ("d", 86_400_000_000),
    ];
    Some(
        digits
            .parse::<u64>()
            .ok()?
            .checked_mul(units.iter().find(|it| it.0 == unit)?.1)?
            .div_ceil(1000),
    )
}

/// The options of a server. A flag has an empty value.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerOptions<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> ServerOptions<'a> {
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns a number, or a time in milliseconds.
    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name).and_then(milliseconds)
    }

    pub(super) fn proxy_version(&self) -> Option<u8> {
        self.has("send-proxy-v2").then_some(2).or(self.has("send-proxy").then_some(1))
    }

    fn read(
        &mut self,
        mut words: &[&'a str],
        place: &Place,
        report: &mut Report,
    ) -> Result<(), String> {
        while let Some(&word) = words.split_off_first() {
            DIFFERENCES.iter().filter(|it| it.0 == word).for_each(|it| report.differs(place, it.1));
            if word == "on-marked-up" {
                report.refuse(place, "backups keep their connections when another backend returns");
            }
            if let Some(flag) =
                word.strip_prefix("no-").or((word == "enabled").then_some("disabled"))
            {
                self.0.remove(flag);
            } else if FLAGS.contains(&word) {
                self.0.insert(word, "");
            } else if VALUED.contains(&word) {
                let value = words
                    .split_off_first()
                    .filter(|it| !VALUED[..7].contains(&word) || milliseconds(it).is_some());
                self.0.insert(word, value.ok_or_else(|| format!("`{word}` lacks a valid value"))?);
            } else {
                return Err(format!("a backend has no `{word}`"));
            }
        }
        Ok(())
    }
}

struct Server<'a> {
    line: &'a Line,
    name: &'a str,
    address: &'a str,
    options: ServerOptions<'a>,
}

#[derive(Default)]
pub(super) struct Pool<'a> {
    keys: Keys,
    probe: Probe<'a>,
    defaults: ServerOptions<'a>,
    servers: Vec<Server<'a>>,
    retries: Option<u64>,
    redispatches: bool,
    takes_first: Option<&'a Line>,
    sticks: bool,
    sticks_for_ms: Option<u64>,
    /// Whether a refused line decides which backend may get a client.
    is_broken: bool,
}

impl<'a> Pool<'a> {
    /// Returns whether the line is a directive of backends.
    pub(super) fn read(&mut self, line: &'a Line, report: &mut Report) -> bool {
        let place = &line.place;
        let mut result = Ok(());
        if line.words[0] == "balance" {
            self.takes_first = (line.words() == ["balance", "first"]).then_some(line);
        }
        match line.words()[..] {
            ["balance"] | ["balance", "roundrobin" | "static-rr"] => {
                self.keys.text("method", "round-robin")
            }
            ["balance", "leastconn"] => self.keys.text("method", "least-connections"),
            ["balance", "source"] | ["balance", "hash", "src"] => {
                self.keys.text("method", "client-address")
            }
            ["balance", method] if method.starts_with("random") => self.keys.text("method", "hash"),
            ["balance", "first"] => {}
            ["balance", ..] => {
                result = Err("take roundrobin, leastconn, source, random or first".to_owned())
            }
            ["retries", count] => {
                self.retries = count.parse().ok();
                report.differs(
                    place,
                    "clients repeat their SYNs themselves; `redispatch` moves them",
                );
            }
            ["no", "option", "redispatch"] | ["option", "redispatch", "0"] => {
                self.redispatches = false
            }
            ["option", "redispatch", ..] => self.redispatches = true,
            ["option", "allbackups"] => self.keys.set("all_backups", true),
            ["no", "option", "allbackups"] => drop(self.keys.remove("all_backups")),
            ["stick-table", ref rest @ ..] => {
                self.sticks_for_ms = rest
                    .iter()
                    .skip_while(|it| **it != "expire")
                    .nth(1)
                    .and_then(|it| milliseconds(it));
            }
            ["stick", "on" | "match" | "store-request", "src"] => self.sticks = true,
            ["default-server", ref rest @ ..] => result = self.defaults.read(rest, place, report),
            ["server", name, address, ref rest @ ..]
            | ["server-template", name, _, address, ref rest @ ..] => {
                let mut options = self.defaults.clone();
                result = options.read(rest, place, report);
                self.servers.push(Server { line, name, address, options });
            }
            _ => return self.probe.note(line),
        }
        self.is_broken |= result.map_err(|why| report.refuse(place, &why)).is_err();
        true
    }

    pub(super) fn service(
        mut self,
        balancer: &Balancer<'_>,
        report: &mut Report,
    ) -> Option<Service> {
        let mut service = Service { needs_source_nat: true, ..Service::default() };
        service.keys.text("method", "round-robin");
        service.keys.extend(&self.keys);
        if self.redispatches {
            service.keys.set("retries", self.retries.unwrap_or(3).min(10));
        }
        if self.sticks {
            service.keys.set(
                "affinity_s",
                self.sticks_for_ms.unwrap_or(u64::MAX).div_ceil(1000).min(86_400),
            );
        }
        let model = self.servers.iter().find(|it| it.options.has("check")).or(self.servers.first());
        let model = model.map_or(&self.defaults, |it| &it.options);
        model.proxy_version().inspect(|it| service.keys.set("proxy_protocol", it));
        model
            .number("slowstart")
            .inspect(|it| service.keys.set("slow_start_s", it.div_ceil(1000).min(3600)));
        if model.has("check") || self.servers.is_empty() {
            service.check = self.probe.check(model, report);
            self.is_broken |= service.check.is_none();
        }
        for server in &self.servers {
            match server.backend(model, balancer, report) {
                Ok(backend) => service.backends.push(backend),
                Err(why) => report.refuse(&server.line.place, &why),
            }
        }
        if service.check.as_ref().is_none_or(|it| it.has("port")) {
            service.backends.iter_mut().for_each(|it| _ = it.keys.remove("check_port"));
        }
        if let Some(line) = self.takes_first {
            if service.keys.remove("all_backups")
                || self.servers.iter().any(|it| it.line.words().contains(&"id"))
                || service.backends.iter().any(|it| it.keys.has("max_connections"))
            {
                report.refuse(
                    &line.place,
                    "backups stand in for it only without `maxconn`, `id` and `allbackups`",
                );
                return None;
            }
            service.backends.sort_by_key(|it| it.keys.has("backup"));
            service.backends.iter_mut().skip(1).for_each(|it| it.keys.set("backup", true));
        }
        (!self.is_broken).then_some(service)
    }
}

impl Server<'_> {
    fn backend(
        &self,
        model: &ServerOptions<'_>,
        balancer: &Balancer<'_>,
        report: &mut Report,
    ) -> Result<Backend, String> {
        let Self { line, name, address, options } = self;
        let differs = |names: &[&str]| names.iter().any(|it| options.get(it) != model.get(it));
        if differs(&["send-proxy", "send-proxy-v2"]) {
            return Err("all backends of a service get the same PROXY header".to_owned());
        } else if differs(&[
            "check",
            "check-ssl",
            "inter",
            "rise",
            "fall",
            "on-marked-down",
            "slowstart",
        ]) {
            report.differs(
                &line.place,
                "it gets the check and the slow start of the first checked server",
            );
        }
        let text = address.trim_start_matches("ipv4@").trim_start_matches("ipv6@");
        let (host, port) =
            text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, ""));
        let address = host
            .trim_matches(['[', ']'])
            .parse()
            .ok()
            .map(|it| balancer.replaced(it))
            .transpose()?;
        let is_name = host.starts_with(char::is_alphanumeric)
            && !host.contains(['@', '/'])
            && host != "localhost";
        if !port.bytes().all(|it| it.is_ascii_digit()) || address.is_none() && !is_name {
            return Err(
                "a backend is an address or a host's name, with a port or without".to_owned()
            );
        }
        let mut keys = Keys::default();
        keys.text(
            "endpoint",
            address.map_or_else(|| text.trim_end_matches(':').to_owned(), |it| endpoint(it, port)),
        );
        options
            .has("disabled")
            .then_some(0)
            .or(options.number("weight"))
            .inspect(|it| keys.set("weight", it));
        options.has("backup").then(|| keys.set("backup", true));
        options.number("port").inspect(|it| keys.set("check_port", it));
        options
            .number("maxconn")
            .filter(|it| *it > 0)
            .inspect(|it| keys.set("max_connections", it));
        Ok(Backend {
            name: Some((*name).to_owned()),
            comments: line.comments.clone(),
            address,
            port: port.to_owned(),
            keys,
        })
    }
}
