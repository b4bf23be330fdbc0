//! The newest alerts of the nodes, and the rules that raise them.

use super::cursor::AlertCursor;
use super::{Gap, Recent};
use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::service::live::{
    AlertRecord, Filter, LIST_MAX, LiveAnswer, LiveQuestion, Signatures,
};
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use utoipa::ToSchema;

/// Alerts of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct AlertList {
    /// The alerts, the newest first. An id that several nodes have stands once.
    pub alerts: Vec<RecentAlert>,
    /// The cursor that gives only later alerts.
    #[schema(value_type = String)]
    pub next: AlertCursor,
    /// Whether older alerts are missing. The files of the nodes have all.
    pub is_cut: bool,
    /// Names of the members that did not answer.
    pub no_answer: Vec<String>,
    /// Names of the members of an earlier release.
    pub without_data: Vec<String>,
}

/// The report of a packet that has matched a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct RecentAlert {
    /// 16 hexadecimal digits. An alert that is repeated after a failure has the same ones.
    pub id: String,
    /// Name of the node that has raised it.
    pub node: String,
    /// The time by that node's clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// `blocked` if the packet was dropped, or else `allowed`.
    pub action: &'static str,
    /// The number of the rule.
    #[schema(format = Int64)]
    pub sid: u32,
    /// The rule's priority. 1 is the most urgent.
    pub severity: u8,
    /// The rule's message.
    pub signature: String,
    /// The description of the rule's class.
    pub category: String,
    /// The IP protocol.
    pub protocol: u8,
    /// The sender of the packet.
    #[schema(value_type = String)]
    pub source: SocketAddr,
    /// Its receiver.
    #[schema(value_type = String)]
    pub destination: SocketAddr,
    /// The whole alert, as in the node's file of EVE JSON.
    #[schema(value_type = Object)]
    pub eve: serde_json::Value,
}

impl RecentAlert {
    fn new(node: &str, record: AlertRecord) -> Self {
        Self {
            id: format!("{:016x}", record.id),
            node: node.to_owned(),
            at_ms: record.at_ms,
            action: record.action(),
            sid: record.sid,
            severity: record.severity,
            protocol: record.protocol,
            source: record.source,
            destination: record.destination,
            eve: serde_json::from_str(&record.eve).unwrap_or_default(),
            signature: record.signature,
            category: record.category,
        }
    }
}

/// The rules of the function `ips`, as one node has loaded them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SignatureReport {
    /// The rules. Null if the chain lacks the function.
    #[schema(value_type = Option<crate::schemas::Signatures>)]
    pub signatures: Option<Signatures>,
}

impl AlertList {
    /// Orders the alerts of all nodes, and keeps the first of each id.
    fn finish(&mut self, limit: usize) {
        self.alerts.sort_by_key(|alert| alert.at_ms);
        let mut seen = BTreeSet::new();
        self.alerts.retain(|alert| seen.insert(alert.id.clone()));
        self.alerts.reverse();
        self.is_cut |= self.alerts.len() > limit;
        self.alerts.truncate(limit);
    }
}

impl ClusterClient {
    /// Returns the newest alerts after a cursor, at most `limit` and [`LIST_MAX`]. The next cursor
    /// skips the older ones that did not fit.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn recent_alerts(
        &self,
        filter: &Filter,
        cursor: &AlertCursor,
        limit: usize,
    ) -> Result<AlertList, RequestError> {
        let limit = limit.min(LIST_MAX);
        let mut list = AlertList { next: cursor.clone(), ..AlertList::default() };
        let question =
            |after_ns| LiveQuestion::RecentAlerts { filter: filter.clone(), after_ns, limit };
        for Recent { member, answer, .. } in
            self.ask_recent(filter, &mut list.next, question).await?
        {
            match answer {
                Ok(LiveAnswer::Alerts(piece)) => {
                    list.next.0.insert(member.id, piece.now_ns);
                    list.is_cut |= piece.is_cut;
                    let alerts = piece.alerts.into_iter().rev();
                    list.alerts.extend(alerts.map(|it| RecentAlert::new(&member.name, it)));
                }
                Ok(_) | Err(Gap::WithoutData) => list.without_data.push(member.name),
                Err(Gap::NoAnswer) => list.no_answer.push(member.name),
            }
        }
        list.finish(limit);
        Ok(list)
    }

    /// Returns the numbers of loaded and skipped rules, and the first skipped ones.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn signatures(&self) -> Result<SignatureReport, RequestError> {
        let reply = self.send(To::Any, &self.about_tenant(LiveQuestion::Signatures {})).await?;
        Ok(SignatureReport { signatures: reply.expected()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_repeated_alert_stands_once_with_its_first_time() {
        let alert = |(node, id, at_ms): (&str, u64, u64)| {
            let record = json!({
                "id": id, "at_ms": at_ms, "protocol": 6, "source": "10.0.0.1:1", "sid": 1,
                "destination": "10.0.0.2:2", "severity": 3, "signature": "", "category": "",
                "is_blocked": false, "eve": "{}",
            });
            RecentAlert::new(node, serde_json::from_value(record).unwrap())
        };
        let all = [("n1", 7, 30), ("n1", 8, 30), ("n2", 6, 10), ("n2", 7, 20)].map(alert);
        let mut list = AlertList { alerts: all.to_vec(), ..AlertList::default() };
        list.finish(2);
        assert!(list.is_cut && list.alerts == [all[1].clone(), all[3].clone()]);
    }
}
