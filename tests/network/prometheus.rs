//! A real Prometheus that scrapes the nodes of a rig, with the shipped alert rules as they are.

use crate::rig::{NODES, Rig, Running};
use nearstate_test_rig::wait::Wait;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

/// The shipped rules.
pub(crate) const RULES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/prometheus/nearstate.rules.yml");
/// Where Prometheus listens, in the namespace of the nodes.
const ADDRESS: &str = "127.0.0.1:9090";
/// Limit of every wait. It is far longer than any `for` that a test sits out.
const WAIT: Wait = Wait::up_to(Duration::from_secs(180)).every_ms(250);

/// Where a node serves its metrics.
pub(crate) fn metrics_address(node: usize) -> String {
    format!("127.0.0.1:910{node}")
}

/// A running Prometheus. Dropping this kills it.
pub(crate) struct Prometheus<'a> {
    rig: &'a Rig,
    _process: Running,
}

impl<'a> Prometheus<'a> {
    /// Starts to scrape this many nodes. The name of the job does not tell that they are nodes.
    /// Another job has a target that is down, which is no matter of the rules.
    pub(crate) fn start(rig: &'a Rig, nodes: usize) -> Self {
        let targets: Vec<String> = (1..=nodes).map(metrics_address).collect();
        let config = serde_json::json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [RULES],
            "scrape_configs": [
                { "job_name": "gateway", "static_configs": [{ "targets": targets }] },
                { "job_name": "other", "static_configs": [{ "targets": [metrics_address(9)] }] },
            ],
        });
        std::fs::write(rig.directory.path().join("prometheus.yml"), config.to_string()).unwrap();
        let words = format!(
            "prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb --log.level=error \
             --web.listen-address={ADDRESS}"
        );
        let child = rig.command(NODES, &words).stdout(Stdio::null()).spawn().unwrap();
        Self { rig, _process: Running { child: child.into(), line: words } }
    }

    /// Calls the HTTP API, and returns the data. Null while Prometheus starts.
    fn get(&self, path: &str, query: &str) -> Value {
        let words = format!("curl -s --noproxy * -m 10 -G http://{ADDRESS}/api/v1/{path}");
        let mut curl = self.rig.command(NODES, &words);
        let output = curl.arg("--data-urlencode").arg(format!("query={query}")).output().unwrap();
        let mut answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        assert_ne!(answer["errorType"], "bad_data", "{query}: {answer}");
        answer["data"].take()
    }

    /// Returns the labels of each series that a query selects now.
    pub(crate) fn query(&self, query: &str) -> Vec<Value> {
        let result = self.get("query", query)["result"].take();
        result.as_array().into_iter().flatten().map(|series| series["metric"].clone()).collect()
    }

    /// Waits until a query selects something, and returns the labels of the first series.
    pub(crate) fn until(&self, query: &str) -> Value {
        WAIT.until_ok(|| {
            let never = || format!("never {query}; alerts: {:?}", self.query("ALERTS"));
            self.query(query).pop().ok_or_else(never)
        })
    }

    /// Waits until exactly these alerts are raised. Those with a `for` up to `patience` must fire,
    /// and the others may be pending.
    pub(crate) fn until_alerts(&self, expected: &[String], patience: Duration) {
        WAIT.until_ok(|| {
            let groups = self.get("rules", "");
            let rules = groups["groups"][0]["rules"].as_array().map_or(&[][..], Vec::as_slice);
            let raised = rules.iter().filter(|rule| rule["alerts"][0].is_object());
            // The status may grade a fault in another way than the fault's own rule.
            let has_own_rule = expected.iter().any(|name| name != "NearstateProblem");
            let raised = raised.filter(|rule| !has_own_rule || rule["name"] != "NearstateProblem");
            let names: BTreeSet<_> = raised.clone().filter_map(|it| it["name"].as_str()).collect();
            let is_done = |rule: &Value| {
                let delay = Duration::from_secs_f64(rule["duration"].as_f64().unwrap());
                rule["state"] == "firing" || delay > patience
            };
            if names == expected.iter().map(String::as_str).collect()
                && raised.clone().all(is_done)
                && !rules.is_empty()
                && rules.iter().all(|rule| rule["health"] == "ok")
            {
                raised.for_each(check_summary);
                return Ok(());
            }
            Err(format!("{names:?} instead of {expected:?}: {groups}"))
        });
    }
}

/// Checks that the labels in the summary of a raised rule exist. A missing one leaves a gap.
fn check_summary(rule: &Value) {
    let summary = rule["alerts"][0]["annotations"]["summary"].as_str().unwrap();
    let has_gap = summary.split(' ').any(|word| word.is_empty() || word.contains('<'));
    assert!(!has_gap, "{summary:?}");
}
