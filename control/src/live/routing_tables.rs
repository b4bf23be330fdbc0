//! The reports about routing as tables of words, so that commands and dashboard say the same.

use super::routing::{AskedNodes, BgpReport, NeighboursReport, NodeBgp, RoutesReport};
use nearstate_nf_node::service::routing_state::PeerRow;
use nearstate_text::{counted, grouped, span};

/// A table of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoutingTable {
    /// What the table shows.
    pub title: String,
    /// The titles of the columns.
    pub columns: &'static [&'static str],
    /// The rows.
    pub rows: Vec<RoutingLine>,
}

/// A row of a [`RoutingTable`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoutingLine {
    /// A text for each column.
    pub cells: Vec<String>,
    /// A text that is too long for a column.
    pub note: Option<String>,
}

pub(crate) fn or_dash<T: ToString>(value: Option<&T>) -> String {
    value.map_or_else(|| "-".to_owned(), T::to_string)
}

pub(crate) fn seconds(seconds: u64) -> String {
    span(seconds.saturating_mul(1000))
}

impl AskedNodes {
    /// Returns a sentence for each reason why the report lacks something.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let reasons = [
            (&self.cut, "The list is cut at its limit for", ""),
            (&self.without_router, "No `[router]` is configured on", ": frames pass unrouted"),
            (&self.no_answer, "No answer from", ": try again, or see `nearstate status`"),
            (&self.without_data, "An earlier release runs on", ", which tells nothing of this"),
        ];
        let given = reasons.into_iter().filter(|(names, ..)| !names.is_empty());
        given.map(|(names, start, end)| format!("{start} {}{end}.", names.join(", "))).collect()
    }

    /// Whether no live member has the name that was asked for.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn label(&self, nodes: &[String]) -> String {
        if nodes.len() > 1 && nodes == self.routers { "all".to_owned() } else { nodes.join(",") }
    }
}

impl RoutesReport {
    /// Returns the table of the routes, if any node has a router.
    #[must_use]
    pub fn tables(&self) -> Vec<RoutingTable> {
        if self.nodes.routers.is_empty() {
            return Vec::new();
        }
        let rows = self.routes.iter().map(|shared| {
            let route = &shared.route;
            let cells = vec![
                route.prefix.clone(),
                route.origin.clone(),
                route.attachment.clone(),
                or_dash(route.via.as_ref()),
                route.state.clone(),
                if route.is_used { "yes" } else { "no" }.to_owned(),
                self.nodes.label(&shared.nodes),
                route.as_path.clone().unwrap_or_default(),
            ];
            RoutingLine { cells, note: route.refusal.clone() }
        });
        vec![RoutingTable {
            title: if self.routes.is_empty() { "No routes match" } else { "Routes" }.to_owned(),
            columns: &[
                "prefix",
                "origin",
                "attachment",
                "next hop",
                "state",
                "used",
                "nodes",
                "AS path",
            ],
            rows: rows.collect(),
        }]
    }
}

impl NeighboursReport {
    /// Returns the tables of the attachments and of the neighbours, if any node has a router.
    #[must_use]
    pub fn tables(&self) -> Vec<RoutingTable> {
        if self.nodes.routers.is_empty() {
            return Vec::new();
        }
        let attachments = self.attachments.iter().map(|shared| {
            let it = &shared.attachment;
            let cells = vec![
                it.name.clone(),
                it.zone.clone(),
                it.interface.clone(),
                or_dash(it.vlan.as_ref()),
                it.mtu.to_string(),
                it.state.clone(),
                self.nodes.label(&shared.nodes),
                or_dash(it.role.as_ref()),
            ];
            RoutingLine { cells, note: None }
        });
        let neighbours = self.neighbours.iter().map(|shared| {
            let it = &shared.neighbour;
            let cells = vec![
                it.attachment.clone(),
                it.address.to_string(),
                or_dash(it.mac.as_ref()),
                it.kind.clone(),
                or_dash(it.age_s.map(seconds).as_ref()),
                or_dash(it.gateway.as_ref()),
                or_dash(it.bfd.as_ref()),
                self.nodes.label(&shared.nodes),
            ];
            RoutingLine { cells, note: None }
        });
        let title =
            if self.neighbours.is_empty() { "No neighbours are known" } else { "Neighbours" };
        vec![
            RoutingTable {
                title: "Attachments".to_owned(),
                columns: &[
                    "attachment",
                    "zone",
                    "interface",
                    "VLAN",
                    "MTU",
                    "state",
                    "nodes",
                    "role",
                ],
                rows: attachments.collect(),
            },
            RoutingTable {
                title: title.to_owned(),
                columns: &[
                    "attachment",
                    "address",
                    "Ethernet",
                    "kind",
                    "age",
                    "gateway",
                    "BFD",
                    "nodes",
                ],
                rows: neighbours.collect(),
            },
        ]
    }
}

fn peer_line(peer: &PeerRow) -> RoutingLine {
    let cells = vec![
        peer.address.to_string(),
        peer.attachment.clone(),
        or_dash(Some(&peer.asn).filter(|asn| **asn != 0)),
        peer.state.clone(),
        seconds(peer.since_s),
        or_dash(peer.bfd.as_ref()),
        grouped(peer.accepted),
        grouped(peer.announced),
    ];
    let withheld = peer.withheld.iter().map(|it| format!("does not get {it}"));
    let notes = withheld.chain(peer.last_error.iter().map(|it| format!("last error: {it}")));
    RoutingLine { cells, note: notes.reduce(|all, next| format!("{all}; {next}")) }
}

impl BgpReport {
    /// Whether each node with peers announces, and has all its sessions.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.speakers.iter().all(|NodeBgp { bgp, .. }| {
            bgp.obstacle.is_none() && bgp.peers.iter().all(PeerRow::is_established)
        })
    }

    /// Returns a table for each node with a router. That of a node without peers has no rows.
    #[must_use]
    pub fn tables(&self) -> Vec<RoutingTable> {
        let columns: &'static [&'static str] =
            &["peer", "attachment", "AS", "state", "since", "BFD", "accepted", "announced"];
        let table = |node: &String| {
            let Some(NodeBgp { bgp, .. }) = self.speakers.iter().find(|it| it.node == *node) else {
                let title = format!("{node} has no BGP peers: `[router.bgp]` configures them");
                return RoutingTable { title, columns, rows: Vec::new() };
            };
            let does = match &bgp.obstacle {
                Some(obstacle) => format!("announces nothing, because {obstacle}"),
                None => "announces its routes".to_owned(),
            };
            let learned = counted(bgp.routes as usize, "learned route");
            let title = format!("{node} (AS {}, {}, {learned}) {does}", bgp.asn, bgp.router_id);
            RoutingTable { title, columns, rows: bgp.peers.iter().map(peer_line).collect() }
        };
        self.nodes.routers.iter().map(table).collect()
    }
}
