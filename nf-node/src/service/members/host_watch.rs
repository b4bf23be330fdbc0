//! Keeps the host from forwarding packets past the node, and warns of settings that harm them.
//!
//! The task looks again and again, because a reload of the host's firewall may remove the node's
//! table, and Docker switches forwarding on when it starts.

use crate::config::node::NodeConfig;
use crate::port::interface::Interface;
use crate::router::layout::Layout;
use crate::service::routing::layout_of;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Time between two looks.
const INTERVAL: Duration = Duration::from_secs(2);

/// What a look has found.
#[derive(Default)]
struct Look {
    is_bypassed: bool,
    warnings: BTreeSet<String>,
}

/// Watches the interfaces of a running node. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    watch(|| routing.layout(), &state.is_bypassed).await
}

/// Does the same while a node waits for others. After a boot the host has no rule yet.
pub(crate) async fn run_before_start(config: &NodeConfig) -> ! {
    let Some(router) = &config.router else { core::future::pending::<!>().await };
    let layout = Arc::new(layout_of(config, router));
    watch(|| layout.clone(), &AtomicBool::default()).await
}

/// Adds the rules once, for a node without a cluster.
pub(crate) fn look_once(layout: &Layout) {
    look(layout).warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
}

#[expect(clippy::disallowed_methods, reason = "the edge: no simulation has a host")]
async fn watch(layout: impl Fn() -> Arc<Layout>, is_bypassed: &AtomicBool) -> ! {
    let mut logged = BTreeSet::new();
    loop {
        let layout = layout();
        // The kernel may wait for a lock, or load a module.
        let found = tokio::task::spawn_blocking(move || look(&layout)).await.unwrap_or_default();
        is_bypassed.store(found.is_bypassed, Ordering::Relaxed);
        found.warnings.difference(&logged).for_each(|warning| tracing::warn!("{warning}"));
        logged = found.warnings;
        tokio::time::sleep(INTERVAL).await;
    }
}

fn look(layout: &Layout) -> Look {
    let mut found = Look::default();
    for (name, addresses) in layout.interfaces() {
        let Ok(interface) = Interface::find(name) else { continue };
        if interface.has_lro() {
            found.warnings.insert(format!(
                "{name} merges TCP segments by LRO, and the node drops such frames as too long: \
                 run `ethtool -K {name} lro off`"
            ));
        }
        if !interface.has_address_among(addresses) {
            continue;
        }
        match interface.block_transit() {
            Ok(false) => {}
            Ok(true) => tracing::info!(
                "the table `inet nearstate-{name}` of nftables now keeps the host from forwarding \
                 the node's packets"
            ),
            Err(error) if interface.forwards() => {
                found.is_bypassed = true;
                found.warnings.insert(format!(
                    "the host forwards packets of {name} past the firewall, and the node cannot \
                     add a rule of nftables ({error}): give the node CAP_NET_ADMIN, or set \
                     net.ipv4.conf.{name}.forwarding and net.ipv6.conf.all.forwarding to 0"
                ));
            }
            Err(_) => {}
        }
    }
    found
}
