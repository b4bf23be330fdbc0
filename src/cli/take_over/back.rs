//! Gives the addresses back to the old gateway, with the flows that the cluster has opened since.

use super::conntrack::{Conntrack, TCP, UDP};
use super::hold::OldGateway;
use super::silence;
use crate::cli::setup::Fallible;
use nearstate_control::{ClusterClient, FlowCursor, LIST_MAX, LiveFlow};
use nearstate_nf_node::config::chain::ServiceProtocol;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::static_mapping::StaticConfig;
use nearstate_nf_node::service::live::Filter;
use nearstate_nf_node::service::take_over::{PacketEnds, TrackedFlow};
use nearstate_text::counted;
use std::collections::HashSet;
use std::net::SocketAddr;

/// Returns the external endpoint that a forward gives an inside one.
fn forwarded(forward: &StaticConfig, protocol: u8, host: SocketAddr) -> Option<SocketAddr> {
    let StaticConfig { external, inside, .. } = forward;
    let port = match inside.port.zip(external.port) {
        Some((first, to)) => {
            to + host.port().checked_sub(first).filter(|it| *it <= forward.further_ports)?
        }
        None => host.port(),
    };
    let has_protocol =
        forward.protocol.is_none_or(|it| (it == ServiceProtocol::Tcp) == (protocol == TCP));
    (has_protocol && inside.address == host.ip()).then_some(SocketAddr::new(external.address, port))
}

/// Returns what conntrack needs for an open flow. Several forwards to its host give several.
fn entries_of(flow: &LiveFlow, forwards: &[StaticConfig]) -> Vec<TrackedFlow> {
    let LiveFlow { protocol, source, .. } = *flow;
    // Conntrack would keep an unanswered SYN for hours, such as one that a balancer has since sent
    // to another backend. Its client repeats it.
    let is_copied = matches!(protocol, TCP | UDP)
        && matches!(&*flow.state, "open" | "opening" | "established")
        && !flow.is_unanswered
        && flow.backend.is_none();
    let Some(destination) = flow.destination.filter(|_| is_copied) else { return Vec::new() };
    let is_outbound = flow.side == "inside";
    let host = if is_outbound { source } else { destination };
    let mut external = Vec::from_iter(flow.external);
    if external.is_empty() {
        external.extend(forwards.iter().filter_map(|it| forwarded(it, protocol, host)));
    }
    external.extend(external.is_empty().then_some(host));
    let inner = PacketEnds { source, destination };
    let entry = |end| match is_outbound {
        true => {
            TrackedFlow { protocol, arrives: inner, leaves: PacketEnds { source: end, ..inner } }
        }
        false => TrackedFlow {
            protocol,
            arrives: PacketEnds { destination: end, ..inner },
            leaves: inner,
        },
    };
    external.into_iter().map(entry).collect()
}

struct Return {
    conntrack: Conntrack,
    known: HashSet<TrackedFlow>,
    copied: usize,
    failed: usize,
}

impl Return {
    fn copy(&mut self, entries: &[TrackedFlow]) {
        if entries.iter().all(|it| self.known.insert(*it)) {
            match entries {
                [] => {}
                [one] if self.conntrack.put(one).is_ok() => self.copied += 1,
                _ => self.failed += 1,
            }
        }
    }

    async fn copy_flows(&mut self, client: &ClusterClient) -> Fallible<()> {
        let chain = ClusterDocument::parse(&client.settings(None).await?.document)?.chain;
        let forwards = chain.nat.map(|it| it.static_mappings).unwrap_or_default();
        let mut next = Some(FlowCursor::default());
        let mut silent = Vec::new();
        while let Some(cursor) = next {
            let page = client.flows(&Filter::default(), cursor, LIST_MAX).await?;
            page.flows.iter().for_each(|it| self.copy(&entries_of(it, &forwards)));
            silent.extend(page.no_answer);
            next = page.next;
        }
        silent.first().map_or(Ok(()), |it| Err(format!("the flows of {it} are not copied").into()))
    }

    async fn silence(&mut self, client: &ClusterClient, gateway: &OldGateway) -> Fallible<()> {
        // Most are copied while the cluster still serves. The second round reports a failure.
        let _ = self.copy_flows(client).await;
        silence::begin(client).await?;
        let speaking = silence::until_all_silent(client).await?;
        gateway.serve_known_flows();
        self.copy_flows(client).await?;
        if speaking.is_empty() {
            Ok(())
        } else {
            Err(format!("{} has not confirmed", speaking.join(", ")).into())
        }
    }
}

/// The old gateway serves again in any case, because a failed cluster is a reason to go back.
pub(super) async fn go_back(client: &ClusterClient, gateway: &OldGateway) -> Fallible<String> {
    let conntrack = Conntrack::open()?;
    let known = HashSet::from_iter(conntrack.open_flows()?.into_iter().map(|it| it.flow));
    // An entry may have expired since.
    known
        .iter()
        .filter(|it: &&TrackedFlow| it.protocol == TCP)
        .for_each(|it| drop(conntrack.forget_windows(it)));
    let mut state = Return { conntrack, known, copied: 0, failed: 0 };
    let silenced = state.silence(client, gateway).await;
    gateway.release()?;
    silenced.map_err(|it| {
        format!(
            "this host serves again, but nodes may still speak: {it}; stop them, or repeat this"
        )
    })?;
    if state.failed > 0 {
        eprintln!(
            "warning: {} not copied: conntrack is full, or several forwards lead to one endpoint",
            counted(state.failed, "flow")
        );
    }
    Ok(format!(
        "this host serves again, also {} of the cluster, which is silent",
        counted(state.copied, "new flow")
    ))
}
