//! A service of the load balancer, and its text in the settings.

use crate::filter::ranges::Ranges;
use crate::toml_text::{Names, comments, quoted};
use core::fmt::Display;
use std::net::IpAddr;

/// Keys with their values as TOML, in the order of their first use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Keys(Vec<(&'static str, String)>);

impl Keys {
    /// Sets a number, a boolean, or a value that is TOML already.
    pub(super) fn set(&mut self, key: &'static str, value: impl Display) {
        match self.0.iter_mut().find(|it| it.0 == key) {
            Some(known) => known.1 = value.to_string(),
            None => self.0.push((key, value.to_string())),
        }
    }

    pub(super) fn text(&mut self, key: &'static str, value: impl Display) {
        self.set(key, quoted(value));
    }

    pub(super) fn remove(&mut self, key: &str) -> bool {
        self.0.extract_if(.., |it| it.0 == key).count() > 0
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.iter().any(|it| it.0 == key)
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(key, value)| self.set(key, value));
    }

    pub(super) fn joined(&self, separator: &str) -> String {
        Vec::from_iter(self.0.iter().map(|(key, value)| format!("{key} = {value}"))).join(separator)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Backend {
    pub(super) name: Option<String>,
    pub(super) comments: Vec<String>,
    /// `None` for a name in DNS.
    pub(super) address: Option<IpAddr>,
    /// Empty for the port that the client has called.
    pub(super) port: String,
    pub(super) keys: Keys,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) comments: Vec<String>,
    pub(super) is_udp: bool,
    /// Whether its backends do not answer through the balancer by themselves.
    pub(super) needs_source_nat: bool,
    pub(super) keys: Keys,
    pub(super) backends: Vec<Backend>,
    pub(super) check: Option<Keys>,
    /// The clients that get no connection.
    pub(super) denied: Ranges,
}

/// Writes an address with a port, a list of ports, or none.
pub(super) fn endpoint(address: IpAddr, ports: &str) -> String {
    let colon = if ports.is_empty() { "" } else { ":" };
    if address.is_ipv4() {
        format!("{address}{colon}{ports}")
    } else {
        format!("[{address}]{colon}{ports}")
    }
}

impl Service {
    pub(super) fn text(&self, name: &str, address: &str) -> String {
        let mut keys = Keys::default();
        keys.text("name", name);
        keys.text("protocol", if self.is_udp { "udp" } else { "tcp" });
        keys.text("address", address);
        keys.extend(&self.keys);
        let mut text =
            format!("\n{}[[chain.load_balancer.service]]\n", comments("", &self.comments));
        text += &format!("{}\nbackends = [\n", keys.joined("\n"));
        let mut names = Names::default();
        for backend in &self.backends {
            let mut keys = Keys::default();
            backend.name.iter().for_each(|it| keys.text("name", names.take(it)));
            keys.extend(&backend.keys);
            text +=
                &format!("{}  {{ {} }},\n", comments("  ", &backend.comments), keys.joined(", "));
        }
        text += "]\n";
        text.extend(
            self.check
                .iter()
                .map(|it| format!("\n[chain.load_balancer.service.check]\n{}\n", it.joined("\n"))),
        );
        text
    }
}
