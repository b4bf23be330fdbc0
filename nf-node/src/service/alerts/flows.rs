//! Collects the firewall's flows that this node ends as their owner, for `log_flows`.

use super::lock;
use crate::functions::entry_rules::counted;
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{Flow, FlowState};
use crate::nf::state_key::KeyKind;
use core::net::SocketAddr;
use core::time::Duration;
use nearstate_inspect::EndedFlow;
use nearstate_store::flow::upkeep::EndWatcher;
use nearstate_store::splitmix::mix;
use nearstate_store::{Entry, Key, TenantId};
use std::collections::BTreeSet;
use std::sync::Mutex;
use tokio::sync::Notify;

/// Most flows that wait for their lines.
const WAITING_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pub(crate) flows: Vec<(TenantId, EndedFlow)>,
    /// The number of those without room.
    pub(crate) lost: u64,
}

#[derive(Debug, Default)]
pub(crate) struct EndedFlows {
    tenants: Mutex<BTreeSet<TenantId>>,
    waiting: Mutex<Waiting>,
    has_news: Notify,
}

impl EndedFlows {
    pub(crate) fn watch(&self, tenants: BTreeSet<TenantId>) {
        *lock(&self.tenants) = tenants;
    }

    pub(crate) async fn take(&self) -> Waiting {
        self.has_news.notified().await;
        core::mem::take(&mut lock(&self.waiting))
    }
}

impl EndWatcher for EndedFlows {
    fn watches(&self, key: &Key) -> bool {
        KeyKind::of(key) == Some(KeyKind::Firewall) && lock(&self.tenants).contains(&key.tenant())
    }

    fn on_end(&self, key: &Key, entry: &Entry, idle_ms: Option<u64>) {
        let mut waiting = lock(&self.waiting);
        if waiting.flows.len() == WAITING_MAX {
            waiting.lost += 1;
        } else {
            waiting.flows.extend(ended(key, entry, idle_ms).map(|flow| (key.tenant(), flow)));
            self.has_news.notify_one();
        }
    }
}

fn ended(key: &Key, entry: &Entry, idle_ms: Option<u64>) -> Option<EndedFlow> {
    let flow = Flow::decode(&entry.value)?;
    let (low, high) = key.ends();
    let ends = if flow.opened_by_high { [high, low] } else { [low, high] };
    let [client, server] = ends.map(|end| SocketAddr::new(end.address.ip(), end.port));
    let (packets, bytes) = counted(key, &entry.value)?;
    let state = match flow.state {
        FlowState::Open => None,
        FlowState::Tcp(TcpState::SynSent | TcpState::SynReceived) => Some("new"),
        FlowState::Tcp(TcpState::Closing | TcpState::Reset) => Some("closed"),
        FlowState::Tcp(_) => Some("established"),
    };
    let id = key.0.iter().fold(mix(entry.version.0), |id, word| mix(id ^ word));
    let idle = idle_ms.map(Duration::from_millis);
    Some(EndedFlow { id, protocol: key.protocol(), client, server, packets, bytes, state, idle })
}
