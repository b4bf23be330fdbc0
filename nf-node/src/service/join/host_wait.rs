//! Waits for what a host may provide late: the node's address and its interfaces.
//!
//! After the start of a host, DHCP, bonding or a switch that is still learning may take seconds. A
//! node that ended at once would fail again and again, until its service manager stops restarting
//! it. The wait is short enough that a wrong configuration still leads to an error. The edge.

#![expect(clippy::disallowed_methods, reason = "the edge: checks the host, and waits")]

use super::seed_addresses::{listen_at, look_up};
use crate::config::host_names::HostName;
use crate::config::node::{NodeConfig, PortConfig};
use crate::port::interface::{Interface, InterfaceError};
use crate::service::state::error::NodeError;
use nearstate_store::host::clock::boot_now;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::time::Duration;

/// How long a node waits for its host.
const TIMEOUT_MS: u64 = 10_000;
const LOOK_AGAIN: Duration = Duration::from_millis(100);
const LOOK_UP_AGAIN: Duration = Duration::from_secs(1);

/// Waits until the host has the node's address, or until the timeout. Returns the configuration
/// with that address. If it is still missing, the first use of the address fails.
///
/// # Errors
/// If `listen` names a host that has no address, or one where the node must not listen. Also
/// if the host is not attached to a network that the configuration names.
pub(crate) async fn wait_for_address(config: &NodeConfig) -> Result<NodeConfig, NodeError> {
    wait(|| config.on_this_host().err().map(|error| error.to_string())).await;
    let config = &config.on_this_host()?;
    if let Some(name) = &config.names.listen {
        return wait_for_name(config, name).await;
    }
    let address = config.listen.ip();
    wait(|| (!has_address(address)).then(|| format!("it has no address {address} (`listen`)")))
        .await;
    Ok(config.clone())
}

/// Does the same if `listen` is a host name, which may get another address meanwhile.
async fn wait_for_name(config: &NodeConfig, name: &HostName) -> Result<NodeConfig, NodeError> {
    let give_up = boot_now().plus_ms(TIMEOUT_MS);
    let mut is_told = false;
    loop {
        let found = look_up(name).await;
        let is_late = boot_now() >= give_up;
        let why = match found {
            Ok(found) => {
                let config = listen_at(config, &found, has_address)?;
                let address = config.listen.ip();
                if is_late || has_address(address) {
                    return Ok(config);
                }
                format!("this host does not have its address {address}")
            }
            Err(why) if is_late => return Err(NodeError::NoAddress { name: name.clone(), why }),
            Err(why) => why,
        };
        if !core::mem::replace(&mut is_told, true) {
            let wait_s = TIMEOUT_MS / 1000;
            tracing::warn!("waits for up to {wait_s} s: `listen` is {name}, and {why}");
        }
        tokio::time::sleep(LOOK_UP_AGAIN).await;
    }
}

/// Waits until the host has the interfaces, or until the timeout.
pub(crate) async fn wait_for_interfaces(config: &NodeConfig) {
    let missing = |name| match Interface::find(name) {
        Err(error @ (InterfaceError::Missing(_) | InterfaceError::Down(_))) => {
            Some(error.to_string())
        }
        _ => None,
    };
    wait(|| interfaces(&config.port).into_iter().find_map(missing)).await;
}

/// Waits until nothing is missing, and logs what is missing.
async fn wait(missing: impl Fn() -> Option<String>) {
    let give_up = boot_now().plus_ms(TIMEOUT_MS);
    let mut told = None;
    while let Some(what) = missing().filter(|_| boot_now() < give_up) {
        if told.as_ref() != Some(&what) {
            let wait_s = TIMEOUT_MS / 1000;
            tracing::warn!("waits for up to {wait_s} s, because the host is not ready: {what}");
            told = Some(what);
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

fn has_address(address: IpAddr) -> bool {
    // Any port will do. The configured one may be in use, which is another error.
    let bound = TcpListener::bind((address, 0));
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Returns the interfaces that must exist before the node starts.
fn interfaces(port: &PortConfig) -> Vec<&str> {
    match port {
        PortConfig::Auto { inside, outside }
        | PortConfig::AfXdp { inside, outside }
        | PortConfig::AfPacket { inside, outside } => vec![inside, outside],
        PortConfig::Shm { .. }
        | PortConfig::Pcap { .. }
        | PortConfig::Dpdk { .. }
        | PortConfig::Tap { .. } => Vec::new(),
    }
}
