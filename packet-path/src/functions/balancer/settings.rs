//! Checks the options of services and of their health checks.

use crate::config::chain::{
    BalancingMethod, ChainConfig, CheckConfig, CheckKind, ServiceConfig, ServiceProtocol,
    WhenAllDown,
};
use crate::extension::SettingsError;
use core::ops::RangeInclusive;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::uri::PathAndQuery;
use rustls_pki_types::ServerName;
use std::collections::BTreeSet;

/// Most checked backends of all services. Each needs a record of the cluster while it is down.
pub(crate) const CHECKED_MAX: usize = 1024;
const RETRIES_MAX: u32 = 10;
const SLOW_START_MAX_S: u32 = 3600;
const AFFINITY_MAX_S: u32 = 86_400;
/// Most bytes of a path, of all headers, and of what a probe sends or expects.
const TEXT_BYTES_MAX: usize = 1200;

/// A key, and what is wrong with it.
struct Fault {
    key: &'static str,
    message: String,
}

/// `sharing` has the positions of the services that share backends.
pub(super) fn check(chain: &ChainConfig, sharing: &BTreeSet<usize>) -> Result<(), SettingsError> {
    if let Some(number) = chain.load_balancer.as_ref().and_then(|it| it.with_taken_port()) {
        let message = "a port stands twice, or another service or a backend has it: remove one";
        return Err(SettingsError::new(format!("service.{number}.address"), message));
    }
    let mut checked = 0;
    for (number, service) in chain.services().iter().enumerate() {
        if let Some(Fault { key, message }) = bad_option(service, chain, sharing.contains(&number))
        {
            return Err(SettingsError::new(format!("service.{number}.{key}"), message));
        }
        let Some(check) = &service.check else { continue };
        let table = format!("service.{number}.check");
        let fault = foreign_key(check).or_else(|| bad_number(check)).or_else(|| bad_text(check));
        if let Some(Fault { key, message }) = fault.or_else(|| bad_request(check)) {
            return Err(SettingsError::new(format!("{table}.{key}"), message));
        }
        checked += service.backends.len();
        if checked > CHECKED_MAX {
            let message = format!("a cluster checks at most {CHECKED_MAX} backends: check fewer");
            return Err(SettingsError::new(table, message));
        }
    }
    Ok(())
}

fn bad_option(service: &ServiceConfig, chain: &ChainConfig, shares: bool) -> Option<Fault> {
    let is_udp = service.protocol == ServiceProtocol::Udp;
    let spreads = service.method == BalancingMethod::EachDatagram;
    let has_header = service.proxy_protocol.is_some();
    let follows_numbers = || {
        chain.firewall.iter().any(|it| it.tcp_window.is_some())
            || chain.function_names().iter().any(|it| ["ips", "reassembly"].contains(it))
    };
    let mut ports = service.listed().filter_map(|it| it.check_port);
    let uses_all = service.check.iter().any(|it| it.when_all_down == WhenAllDown::UseAll);
    let conflict = first_conflict([
        ("retries", is_udp && service.retries > 0, "only TCP has it: remove it"),
        ("proxy_protocol", is_udp && has_header, "only TCP has it: remove it"),
        ("proxy_protocol", has_header && service.source_nat.is_empty(), "it needs `source_nat`"),
        (
            "proxy_protocol",
            has_header && follows_numbers(),
            "it changes the numbers that `tcp_window`, `ips` and `reassembly` check: remove one",
        ),
        ("method", spreads && !is_udp, "only UDP has datagrams: use \"round-robin\""),
        ("method", spreads && shares, "it needs backends that no other service or port has"),
        ("method", spreads && service.has_limits(), "it has no use for `max_connections`"),
        (
            "backends",
            service.listed().any(|it| it.max_connections == Some(0)),
            "`max_connections` is 0: leave it out for no limit, or drain with weight = 0",
        ),
        ("affinity_s", spreads && service.affinity_s > 0, "the method excludes it: remove it"),
        (
            "slow_start_s",
            service.slow_start_s > 0 && service.method.keeps_clients(),
            "nodes would give a client different backends: use another method with `affinity_s`",
        ),
        (
            "backends",
            ports.any(|port| port == 0 || service.check.is_none()),
            "`check_port` needs a port from 1 on, and a `check` of the service",
        ),
        (
            "check.starts_down",
            service.starts_down() && uses_all,
            "add when_all_down = \"reject\", or clients reach backends that never passed a probe",
        ),
    ]);
    conflict.or(first_beyond([
        ("retries", service.retries.into(), 0..=RETRIES_MAX),
        ("slow_start_s", service.slow_start_s, 0..=SLOW_START_MAX_S),
        ("affinity_s", service.affinity_s, 0..=AFFINITY_MAX_S),
    ]))
}

fn first_conflict<const N: usize>(all: [(&'static str, bool, &str); N]) -> Option<Fault> {
    let (key, _, message) = all.into_iter().find(|(_, applies, _)| *applies)?;
    Some(Fault { key, message: message.to_owned() })
}

fn bad_request(check: &CheckConfig) -> Option<Fault> {
    let method = check.method.as_deref().unwrap_or("GET");
    let is_method = (1..=32).contains(&method.len())
        && method.bytes().all(|it| it.is_ascii_uppercase())
        && method != "CONNECT";
    let mut names = check.headers.iter().map(|line| Some(CheckConfig::header(line)?.0));
    let is_framing = |name| name == CONTENT_LENGTH || name == TRANSFER_ENCODING;
    first_conflict([
        ("method", !is_method, "write an HTTP method in capitals, such as \"OPTIONS\""),
        ("expect", method == "HEAD" && check.expect.is_some(), "HEAD gets no body: use GET"),
        ("headers", names.clone().any(|it| it.is_none()), "write each as \"Name: value\""),
        ("headers", names.any(|it| it.is_some_and(is_framing)), "the probe sets the length itself"),
    ])
}

fn foreign_key(check: &CheckConfig) -> Option<Fault> {
    use CheckKind::{Http, Https, Tcp, Tls};
    let keys: [(_, _, &[CheckKind]); 6] = [
        ("path", check.path.is_some(), &[Http, Https]),
        ("status", check.status.is_some(), &[Http, Https]),
        ("host", check.host.is_some(), &[Http, Https, Tls]),
        ("method", check.method.is_some(), &[Http, Https]),
        ("headers", !check.headers.is_empty(), &[Http, Https]),
        ("proxy_protocol", check.proxy_protocol.is_some(), &[Tcp, Tls, Http, Https]),
    ];
    let (key, _, kinds) =
        keys.into_iter().find(|(_, is_set, kinds)| *is_set && !kinds.contains(&check.kind))?;
    let kind = check.kind.name();
    let fitting = kinds[0].name();
    let message = format!("kind {kind:?} has no use for it: remove it, or set kind = {fitting:?}");
    Some(Fault { key, message })
}

fn bad_number(check: &CheckConfig) -> Option<Fault> {
    first_beyond([
        ("interval_ms", check.interval_ms, 100..=3_600_000),
        ("timeout_ms", check.timeout_ms, 10..=60_000),
        ("rise", check.rise, 1..=100),
        ("fall", check.fall, 1..=100),
        ("port", check.port.map_or(1, u32::from), 1..=65_535),
    ])
}

fn first_beyond<const N: usize>(
    numbers: [(&'static str, u32, RangeInclusive<u32>); N],
) -> Option<Fault> {
    let (key, found, range) =
        numbers.into_iter().find(|(_, found, range)| !range.contains(found))?;
    Some(Fault {
        key,
        message: format!("it is {found}; give {} to {}", range.start(), range.end()),
    })
}

fn bad_text(check: &CheckConfig) -> Option<Fault> {
    let path = check.path.as_deref().unwrap_or("/");
    let [send, expect] =
        [&check.send, &check.expect].map(|bytes| bytes.as_ref().map_or(0, |bytes| bytes.0.len()));
    let headers = check.headers.iter().map(String::len).sum();
    let lengths = [("path", path.len()), ("headers", headers), ("send", send), ("expect", expect)];
    if let Some((key, bytes)) = lengths.into_iter().find(|(_, bytes)| *bytes > TEXT_BYTES_MAX) {
        let message = format!("it has {bytes} bytes; give at most {TEXT_BYTES_MAX}");
        return Some(Fault { key, message });
    }
    if !path.starts_with('/') || !path.is_ascii() || path.parse::<PathAndQuery>().is_err() {
        let message = format!("{path:?} is no path: begin with /, and write a space as %20");
        return Some(Fault { key: "path", message });
    }
    let host = check.host.as_deref().filter(|host| ServerName::try_from(*host).is_err())?;
    let message =
        format!("{host:?} is no host name: write it as \"www.example.com\", without a port");
    Some(Fault { key: "host", message })
}
