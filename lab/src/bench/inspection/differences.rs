//! Compares the alerts of two systems by rule and flow. How often a rule fires in a flow is free.

use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;

/// A rule that has raised an alert in a flow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Finding {
    pub(super) sid: u64,
    /// The protocol and both ends, the lesser one first.
    pub(super) flow: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Differences {
    /// Number of findings of both systems.
    pub(super) equal: usize,
    pub(super) only_nearstate: Vec<Finding>,
    pub(super) only_suricata: Vec<Finding>,
}

/// Compares two texts of EVE lines.
pub(super) fn compare(nearstate: &str, suricata: &str) -> Differences {
    let [ours, theirs] =
        [nearstate, suricata].map(|text| text.lines().filter_map(finding).collect::<BTreeSet<_>>());
    Differences {
        equal: ours.intersection(&theirs).count(),
        only_nearstate: ours.difference(&theirs).cloned().collect(),
        only_suricata: theirs.difference(&ours).cloned().collect(),
    }
}

fn finding(line: &str) -> Option<Finding> {
    let event: Value = serde_json::from_str(line).ok()?;
    let end = |name| {
        let port = event[format!("{name}_port")].as_u64().unwrap_or(0) as u16;
        Some(std::net::SocketAddr::new(event[format!("{name}_ip")].as_str()?.parse().ok()?, port))
    };
    let a = end("src")?;
    let b = end("dest")?;
    let flow = format!("{} {} {}", event["proto"].as_str()?, a.min(b), a.max(b));
    Some(Finding { sid: event["alert"]["signature_id"].as_u64()?, flow })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn directions_and_repeats_make_no_difference() {
        let line = |sid, from, to| {
            let alert = json!({ "signature_id": sid });
            format!(
                "{}\n",
                json!({ "proto": "ICMP", "src_ip": from, "dest_ip": to, "alert": alert })
            )
        };
        let ours = line(1, "::1", "::2").repeat(2) + &line(2, "::1", "::2");
        let found = compare(&ours, &(line(1, "::2", "::1") + &line(1, "::3", "::1")));
        let only = |sid, flow: &str| vec![Finding { sid, flow: flow.to_owned() }];
        assert_eq!((found.equal, found.only_nearstate), (1, only(2, "ICMP [::1]:0 [::2]:0")));
        assert_eq!(found.only_suricata, only(1, "ICMP [::1]:0 [::3]:0"));
    }
}
