//! Asks the cluster for the figures of the graphs, also while no page is open.

use super::history::{Count, Rates, Topic, Values};
use crate::clock::now_ms;
use crate::dashboard::features::Features;
use crate::state::Api;
use nearstate_control::{ClusterStatus, LiveFlow, ServiceStatus, TenantReport};
use nearstate_nf_node::packet::headers::{tcp, udp};
use nearstate_nf_node::service::live::{Filter, TOP_MAX};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const INTERVAL: Duration = Duration::from_secs(60);
/// The first samples follow each other faster, so that a new cluster soon has graphs.
const FIRST_INTERVAL: Duration = Duration::from_secs(5);

struct Sampler {
    api: Api,
    rates: BTreeMap<Topic, Rates>,
    features: Features,
}

/// Fills the server's history. Never ends.
pub(crate) async fn record_history(api: Api) {
    let mut sampler = Sampler { api, rates: BTreeMap::new(), features: Features::default() };
    let mut pause = FIRST_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        sampler.sample().await;
        pause = pause.mul_f32(1.5).min(INTERVAL);
    }
}

impl Sampler {
    /// A question without an answer leaves a gap in its graph.
    async fn sample(&mut self) {
        let client = self.api.client().clone();
        if let Ok(features) = self.features.renewed(&client).await {
            self.features = features;
        }
        if let Ok(status) = client.status().await {
            self.add_status(&status);
        }
        if self.features.uses("/backends")
            && let Ok(report) = client.backends().await
            && report.no_answer.is_empty()
        {
            let open =
                |it: &ServiceStatus| it.backends.iter().map(|it| f64::from(it.connections)).sum();
            let name = |it: &ServiceStatus| it.name.clone().unwrap_or_else(|| it.label());
            self.add(
                Topic::Services,
                report.services.iter().map(|it| (name(it), open(it))).collect(),
            );
        }
        if let Ok(list) = client.tenants(None).await
            && list.no_answer.is_empty()
        {
            let count = |it: TenantReport| Count {
                bytes: it.counts.bytes_in + it.counts.bytes_out,
                source: it.id.to_string(),
                name: it.name,
            };
            self.add_counts(Topic::Tenants, list.tenants.into_iter().map(count));
        }
        if let Ok(top) = client.top(&Filter::default(), TOP_MAX).await {
            self.add_counts(Topic::Conversations, top.flows.iter().map(conversation));
        }
    }

    fn add_status(&mut self, status: &ClusterStatus) {
        let nodes = status.members.iter().filter(|it| it.report().is_some());
        let counts = nodes.clone().flat_map(|node| {
            [("received", "bytes_in"), ("forwarded", "bytes_out")].map(|(name, counter)| Count {
                name: name.to_owned(),
                source: node.member.label(),
                bytes: node.counter(counter),
            })
        });
        self.add_counts(Topic::Traffic, counts);
        let up = |name: &String| {
            nodes.clone().filter(|it| it.counter(&format!("uplink_down:{name}")) == 0).count()
                as f64
        };
        self.add(
            Topic::Uplinks,
            self.features.uplinks.iter().map(|it| (it.clone(), up(it))).collect(),
        );
    }

    fn add(&self, topic: Topic, values: Values) {
        self.api.history().push(topic, now_ms(), values);
    }

    fn add_counts(&mut self, topic: Topic, counts: impl Iterator<Item = Count>) {
        if let Some(values) = self.rates.entry(topic).or_default().next(now_ms(), counts) {
            self.add(topic, values);
        }
    }
}

fn conversation(LiveFlow { protocol, source, destination, bytes, .. }: &LiveFlow) -> Count {
    let to = match destination {
        Some(end) if matches!(*protocol, tcp::PROTOCOL | udp::PROTOCOL) => end.to_string(),
        Some(end) => end.ip().to_string(),
        None => "outside".to_owned(),
    };
    Count {
        name: format!("{} → {to}", source.ip()),
        source: format!("{protocol} {source}"),
        bytes: *bytes,
    }
}
