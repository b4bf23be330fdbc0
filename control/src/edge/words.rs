//! The reports about the edge as tables of words, so that commands and dashboard say the same.

use super::EdgeReport;
use super::lists::{EdgeRoutes, EdgeSessions, EdgeTables};
use crate::live::routing_tables::{RoutingLine, RoutingTable, or_dash, seconds};
use nearstate_nf_node::service::edge_state::{
    PathReport, SessionReport, TableReport, is_established,
};
use nearstate_text::{counted, grouped};
use std::collections::BTreeMap;

fn joined<T: ToString>(all: &[T], separator: &str) -> String {
    let texts: Vec<_> = all.iter().map(T::to_string).collect();
    if all.is_empty() { "-".to_owned() } else { texts.join(separator) }
}

fn note_of(parts: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    parts.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"))
}

impl EdgeReport {
    /// Returns its facts, each with a name.
    #[must_use]
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let Self { first_label: first, last_label: last, .. } = self;
        let speaker = self.speaker.as_deref().unwrap_or("none at the moment");
        let speaker = match self.chosen_speaker.as_deref() {
            Some(chosen) if chosen == speaker => format!("{speaker}, as chosen"),
            Some(chosen) => format!("{speaker}, until the chosen {chosen} can take over"),
            None => speaker.to_owned(),
        };
        vec![
            ("AS", self.asn.to_string()),
            ("address", self.address.clone()),
            ("speaker", speaker),
            ("customers", grouped(self.customers)),
            ("labels", format!("{} held, from {first} to {last}", grouped(self.labels_held))),
        ]
    }
}

fn session_line(it: &SessionReport) -> RoutingLine {
    let peer = &it.peer;
    let cells = vec![
        it.table.clone(),
        peer.address.to_string(),
        peer.asn.to_string(),
        peer.state.clone(),
        seconds(peer.since_s),
        or_dash(it.bfd.as_ref()),
        grouped(peer.accepted),
        grouped(it.takeovers),
        joined(&peer.families, ","),
    ];
    let note = note_of([
        (is_established(it) && !it.is_up_to_date).then(|| "routes are being sent".to_owned()),
        (it.stale > 0).then(|| format!("{} kept", counted(it.stale as usize, "stale route"))),
        peer.last_error.as_ref().map(|error| format!("last error: {error}")),
    ]);
    RoutingLine { cells, note }
}

impl EdgeSessions {
    /// Whether a node holds the sessions, and all are established.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.speaker.is_some() && self.sessions.iter().all(is_established)
    }

    /// Returns the table of the sessions.
    #[must_use]
    pub fn table(&self) -> RoutingTable {
        let up = self.sessions.iter().filter(|it| is_established(it)).count();
        let title = match &self.speaker {
            None => "No node is the speaker: the cluster has no edge, or it elects one".to_owned(),
            Some(_) if self.sessions.is_empty() => {
                "There are no sessions: `[[peer]]` configures them".to_owned()
            }
            Some(node) => {
                let all = counted(self.sessions.len(), "session");
                format!("The speaker is {node}, with {up} of {all} established")
            }
        };
        RoutingTable {
            title,
            columns: &[
                "table",
                "peer",
                "AS",
                "state",
                "since",
                "BFD",
                "accepted",
                "takeovers",
                "families",
            ],
            rows: self.sessions.iter().map(session_line).collect(),
        }
    }
}

fn table_line(it: &TableReport, nodes: String) -> RoutingLine {
    let cells = vec![
        it.name.clone(),
        or_dash(it.distinguisher.as_ref()),
        joined(&it.import, ","),
        joined(&it.export, ","),
        joined(&it.labels, ","),
        grouped(it.prefixes),
        nodes,
    ];
    let full = counted(it.table_full as usize, "prefix change");
    RoutingLine { cells, note: (it.table_full > 0).then(|| format!("{full} found no room")) }
}

impl EdgeTables {
    /// Returns the tables, where those that are equal on several nodes appear once, and the nodes.
    #[must_use]
    pub fn tables(&self) -> Vec<RoutingTable> {
        let mut merged: BTreeMap<_, Vec<(&TableReport, Vec<&str>)>> = BTreeMap::new();
        for (node, table) in self.nodes.iter().flat_map(|it| it.tables.iter().map(move |t| (it, t)))
        {
            let forms = merged.entry((table.id.0 != 0, &table.name)).or_default();
            match forms.iter_mut().find(|(known, _)| *known == table) {
                Some((_, nodes)) => nodes.push(&node.node),
                None => forms.push((table, vec![&node.node])),
            }
        }
        let line = |(table, nodes): (_, Vec<_>)| {
            let is_all = nodes.len() > 1 && nodes.len() == self.nodes.len();
            table_line(table, if is_all { "all".to_owned() } else { nodes.join(",") })
        };
        let rows: Vec<_> = merged.into_values().flatten().map(line).collect();
        let columns =
            &["table", "distinguisher", "import", "export", "labels", "prefixes", "nodes"];
        if rows.is_empty() && self.nodes.iter().all(|it| it.problems.is_empty()) {
            let title = "There are no tables: see `nearstate edge apply`".to_owned();
            return vec![RoutingTable { title, columns, rows }];
        }
        let nodes = self.nodes.iter().map(|it| {
            let role = if it.is_speaker { "speaker" } else { "follower" };
            let counts = [it.log_position, it.log_bytes, it.bytes_proposed].map(grouped);
            let behind = (!it.is_whole).then(|| "it is still loading the routes".to_owned());
            let note = note_of(it.problems.iter().cloned().map(Some).chain([behind]));
            RoutingLine { cells: [&[it.node.clone(), role.into()][..], &counts].concat(), note }
        });
        vec![
            RoutingTable { title: "Tables".to_owned(), columns, rows },
            RoutingTable {
                title: "Routing log".to_owned(),
                columns: &["node", "role", "position", "bytes", "bytes proposed"],
                rows: nodes.collect(),
            },
        ]
    }
}

fn path_line(it: &PathReport) -> RoutingLine {
    let cells = vec![
        it.prefix.clone(),
        it.kind.clone(),
        it.from_table.clone().unwrap_or_else(|| or_dash(it.via.as_ref())),
        joined(&it.labels, "/"),
        or_dash(it.distinguisher.as_ref()),
        if it.is_best { "yes" } else { "no" }.to_owned(),
        it.as_path.clone(),
    ];
    let note = note_of([
        it.is_unreachable.then(|| "no transport leads to its next hop".to_owned()),
        it.is_stale.then(|| "stale: its session restarts".to_owned()),
    ]);
    RoutingLine { cells, note }
}

impl EdgeRoutes {
    /// Returns the table of the paths.
    #[must_use]
    pub fn table(&self) -> RoutingTable {
        let title = match (self.paths.is_empty(), self.is_cut) {
            (true, _) => format!("No routes of {} match", self.table),
            (false, true) => format!("The first {} routes of {}", self.paths.len(), self.table),
            (false, false) => format!("Routes of {}", self.table),
        };
        RoutingTable {
            title,
            columns: &[
                "prefix",
                "origin",
                "next hop",
                "labels",
                "distinguisher",
                "used",
                "AS path",
            ],
            rows: self.paths.iter().map(path_line).collect(),
        }
    }
}
