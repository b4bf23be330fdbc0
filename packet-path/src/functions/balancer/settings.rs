//! Checks the health checks in the settings.

use crate::config::chain::{CheckConfig, CheckKind, ServiceConfig};
use crate::extension::SettingsError;
use http::uri::PathAndQuery;
use rustls_pki_types::ServerName;

/// Most checked backends of all services. Each needs a record of the cluster while it is down.
pub(super) const CHECKED_MAX: usize = 1024;
/// Most bytes of a path or a datagram.
const TEXT_BYTES_MAX: usize = 1200;

/// A key of a check, and what is wrong with it.
struct Fault {
    key: &'static str,
    message: String,
}

pub(super) fn check(services: &[ServiceConfig]) -> Result<(), SettingsError> {
    let mut checked = 0;
    for (number, service) in services.iter().enumerate() {
        let Some(check) = &service.check else { continue };
        let table = format!("service.{number}.check");
        let fault = foreign_key(check).or_else(|| bad_number(check)).or_else(|| bad_text(check));
        if let Some(Fault { key, message }) = fault {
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

fn foreign_key(check: &CheckConfig) -> Option<Fault> {
    use CheckKind::{Http, Https, Tls, Udp};
    let keys: [(_, _, &[CheckKind]); 5] = [
        ("path", check.path.is_some(), &[Http, Https]),
        ("status", check.status.is_some(), &[Http, Https]),
        ("host", check.host.is_some(), &[Http, Https, Tls]),
        ("send", check.send.is_some(), &[Udp]),
        ("expect", check.expect.is_some(), &[Udp]),
    ];
    let (key, _, kinds) =
        keys.into_iter().find(|(_, is_set, kinds)| *is_set && !kinds.contains(&check.kind))?;
    let kind = check.kind.name();
    let fitting = kinds[0].name();
    let message = format!("kind {kind:?} has no use for it: remove it, or set kind = {fitting:?}");
    Some(Fault { key, message })
}

fn bad_number(check: &CheckConfig) -> Option<Fault> {
    let numbers = [
        ("interval_ms", check.interval_ms, 100..=3_600_000),
        ("timeout_ms", check.timeout_ms, 10..=60_000),
        ("rise", check.rise, 1..=100),
        ("fall", check.fall, 1..=100),
        ("port", check.port.map_or(1, u32::from), 1..=65_535),
    ];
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
    let lengths = [("path", path.len()), ("send", send), ("expect", expect)];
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
