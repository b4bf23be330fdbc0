//! The interfaces and routes of this host, as `ip` reports them.

use super::Fallible;
use ipnet::IpNet;
use nearstate_import::Link;
use serde::Deserialize;
use std::io::Write as _;
use std::net::IpAddr;
use std::process::{Command, Stdio};

/// Runs a program with this input, and returns its output.
pub(in crate::cli) fn output_of(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> Fallible<String> {
    let path = format!(
        "{}:/usr/sbin:/sbin",
        std::env::var("PATH").unwrap_or_else(|_| "/usr/bin".to_owned())
    );
    let mut command = Command::new(program);
    command
        .env("PATH", path)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child =
        command.spawn().map_err(|it| format!("`{program}` cannot be run: {it}; install it"))?;
    // A program that ends early tells its reason below.
    let _ = child.stdin.take().map(|mut it| it.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    let [out, err] =
        [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    if output.status.success() {
        Ok(out)
    } else {
        Err(format!("`{program} {}` has failed: {}", arguments.join(" "), err.trim()).into())
    }
}

#[derive(Clone, Debug, Deserialize)]
struct HostAddress {
    local: IpAddr,
    prefixlen: u8,
    scope: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::cli) struct HostLink {
    #[serde(rename = "ifname")]
    pub(in crate::cli) name: String,
    #[serde(rename = "ifindex")]
    pub(in crate::cli) index: u32,
    #[serde(rename = "address")]
    pub(in crate::cli) mac: String,
    #[serde(rename = "link")]
    pub(super) parent: Option<String>,
    link_type: String,
    master: Option<String>,
    flags: Vec<String>,
    addr_info: Vec<HostAddress>,
}

impl HostLink {
    pub(in crate::cli) fn all() -> Fallible<Vec<Self>> {
        Ok(serde_json::from_str(&output_of("ip", &["-json", "address"], "")?)?)
    }

    pub(in crate::cli) fn mac_octets(&self) -> Fallible<[u8; 6]> {
        let octets = self.mac.split(':').map(|it| u8::from_str_radix(it, 16).ok());
        let octets = octets.collect::<Option<Vec<u8>>>().and_then(|it| it.try_into().ok());
        octets.ok_or_else(|| format!("{} has no Ethernet address", self.name).into())
    }

    /// Whether a node could forward on it.
    pub(super) fn is_candidate(&self) -> bool {
        self.link_type == "ether" && self.master.is_none()
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|it| it == flag)
    }

    /// Returns the addresses that other networks can reach.
    pub(in crate::cli) fn addresses(&self) -> Vec<IpNet> {
        let global = self.addr_info.iter().filter(|it| it.scope == "global");
        global.filter_map(|it| IpNet::new(it.local, it.prefixlen).ok()).collect()
    }

    pub(in crate::cli) fn has(&self, address: IpAddr) -> bool {
        self.addr_info.iter().any(|it| it.local == address)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct HostRoute {
    /// A prefix, an address or `default`.
    pub(super) dst: String,
    pub(super) gateway: Option<IpAddr>,
    pub(super) dev: String,
}

impl HostRoute {
    pub(super) fn all() -> Fallible<Vec<Self>> {
        let of = |family| {
            Fallible::<Vec<Self>>::Ok(serde_json::from_str(&output_of(
                "ip",
                &["-json", family, "route"],
                "",
            )?)?)
        };
        Ok([of("-4")?, of("-6").unwrap_or_default()].concat())
    }
}

/// Reads `eth1` or `eth1=10.0.0.1/24,10.1.0.0/16`. A prefix without host bits is a routed network.
pub(super) fn link(text: &str) -> Result<Link, String> {
    let (name, list) = text.split_once('=').unwrap_or((text, ""));
    let is_name = (1..16).contains(&name.len())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    let all: Result<Vec<IpNet>, _> =
        list.split([',', ' ']).filter(|it| !it.is_empty()).map(str::parse).collect();
    let all = all
        .ok()
        .filter(|_| is_name)
        .ok_or("write an interface and addresses with their lengths, as in eth1=10.0.0.1/24")?;
    let (routed, addresses) = all
        .into_iter()
        .partition(|it| it.trunc() == *it && it.prefix_len() + 1 < it.max_prefix_len());
    Ok(Link { name: name.to_owned(), addresses, routed })
}

pub(in crate::cli) fn joined(
    all: impl IntoIterator<Item = impl ToString>,
    separator: &str,
) -> String {
    Vec::from_iter(all.into_iter().map(|it| it.to_string())).join(separator)
}
