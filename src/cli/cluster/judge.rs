//! Judges the cluster for the metrics of a node, so that alerts have the problems of `status`.

use nearstate_control::{ClusterClient, Finding, Target};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::service::{Judge, ProblemLabels, Ready, set_judge};
use nearstate_store::host::world;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// Shortest pause between two judgements, each of which asks all nodes.
const PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
struct LastJudgement {
    problems: watch::Sender<Vec<ProblemLabels>>,
    scraped: Arc<Notify>,
}

impl Judge for LastJudgement {
    fn problems(&self) -> Vec<ProblemLabels> {
        self.scraped.notify_one();
        self.problems.borrow().clone()
    }

    fn forget(&self) {
        self.problems.send_replace(Vec::new());
    }
}

/// Returns a function that gives the node its judge once it is ready.
pub(in crate::cli) fn starter(config: &NodeConfig) -> impl FnOnce(&Ready) + Send + use<> {
    let cluster = config.cluster.clone();
    let key_file = config.key_file.clone();
    move |ready| {
        let target = Target::new(&cluster, vec![ready.listen.into()]).with_key_file(key_file);
        let last = LastJudgement::default();
        set_judge(Box::new(last.clone()));
        tokio::spawn(judge_after_scrapes(target, last));
    }
}

async fn judge_after_scrapes(target: Target, last: LastJudgement) {
    loop {
        last.scraped.notified().await;
        // A new client reads the present key. This thread serves the store.
        let client = ClusterClient::new(target.clone());
        let status = world::compute(async move { client.status_with_use().await.ok() }).await;
        if let Ok(Some(status)) = status {
            last.problems.send_replace(status.findings().iter().map(labels).collect());
        }
        sleep(PAUSE).await;
    }
}

fn labels(finding: &Finding) -> ProblemLabels {
    ProblemLabels { severity: finding.severity.name(), subject: finding.subject.name() }
}
