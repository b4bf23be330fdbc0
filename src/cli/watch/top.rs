//! `nearstate watch top`: shows the load of each node, and the largest flows and hosts.

use super::{Gaps, View, Watch, end_word, protocol_word};
use crate::cli::report_text::{screen_width, way_words};
use crate::cli::to_json;
use nearstate_control::{
    ClusterLoad, LiveFlow, NodeLoad, RequestError, TopHost, TopReport, TopWatch,
};
use nearstate_text::{Align, TextTable, grouped};
use serde::Serialize;
use std::io::{self, IsTerminal};

/// Moves the cursor of a terminal home, and erases the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

/// The search, which goes on from round to round.
pub(super) struct Top {
    search: TopWatch,
    limit: usize,
    /// Whether each report replaces the last one.
    redraws: bool,
}

#[derive(Serialize)]
struct Report {
    load: ClusterLoad,
    top: TopReport,
}

impl Top {
    pub(super) fn new(watch: &Watch<'_>, limit: usize) -> Self {
        let is_dumb = std::env::var_os("TERM").is_none_or(|terminal| terminal == "dumb");
        let redraws = io::stdout().is_terminal() && !is_dumb && !watch.options.once;
        Self { search: watch.client.top_watch(watch.filter.clone()), limit, redraws }
    }
}

impl View for Top {
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError> {
        let mut top = self.search.next(self.limit).await?;
        while watch.options.once && top.coverage < 1.0 {
            top = self.search.next(self.limit).await?;
        }
        let mut load = watch.client.loads().await?;
        load.nodes.retain(|node| watch.filter.admits_node(&node.name));
        load.no_answer.retain(|name| watch.filter.admits_node(name));
        load.without_data.retain(|name| watch.filter.admits_node(name));
        let mut gaps = Gaps::default();
        gaps.add(&load.no_answer, &load.without_data);
        gaps.add(&top.no_answer, &top.without_data);
        let report = Report { load, top };
        if watch.options.json {
            println!("{}", to_json(&report));
        } else if self.redraws {
            // Warnings would not outlast the next round.
            let remarks: String = gaps.remarks().into_iter().map(|line| line + "\n").collect();
            print!("{CLEAR}{remarks}{}", text(&report, screen_width()));
            gaps = Gaps::default();
        } else {
            let gap = if watch.printed > 0 { "\n" } else { "" };
            // Scripts need whole addresses.
            print!("{gap}{}", text(&report, usize::MAX));
        }
        watch.printed += 1;
        Ok(gaps)
    }
}

fn text(Report { load, top }: &Report, width: usize) -> String {
    let tables = [nodes_table(&load.nodes), flows_table(&top.flows), hosts_table(&top.hosts)];
    let mut text = tables.map(|table| table.render(width)).join("\n");
    if top.coverage < 1.0 {
        text += &format!("flows and hosts of {} of the entries so far\n", share(top.coverage));
    }
    text
}

fn share(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn nodes_table(nodes: &[NodeLoad]) -> TextTable {
    let mut table = TextTable::new(&[
        ("node", Align::Left),
        ("busy", Align::Right),
        ("packets/s", Align::Right),
        ("in the kernel", Align::Right),
        ("Mbit/s", Align::Right),
        ("dropped/s", Align::Right),
        ("lost/s", Align::Right),
        ("local reads", Align::Right),
    ]);
    let rate = |per_s: f64| grouped(per_s.round() as u64);
    for node in nodes {
        let cells = vec![
            node.name.clone(),
            if node.is_stalled { "stalled".to_owned() } else { share(node.busy_share) },
            rate(node.packets_per_s),
            rate(node.kernel_packets_per_s),
            format!("{:.1}", node.bytes_per_s * 8.0 / 1e6),
            rate(node.drops_per_s),
            rate(node.losses_per_s),
            node.locality.map_or_else(|| "-".to_owned(), share),
        ];
        table.row(cells, node.ways.and_then(way_words));
    }
    table
}

fn flows_table(flows: &[LiveFlow]) -> TextTable {
    let mut table = TextTable::new(&[
        ("proto", Align::Left),
        ("source", Align::Left),
        ("destination", Align::Left),
        ("state", Align::Left),
        ("node", Align::Left),
        ("packets", Align::Right),
        ("bytes", Align::Right),
    ]);
    for flow in flows {
        let cells = vec![
            protocol_word(flow.protocol),
            end_word(flow.protocol, flow.source),
            end_word(flow.protocol, flow.destination),
            flow.state.clone(),
            flow.node.clone(),
            grouped(flow.packets),
            grouped(flow.bytes),
        ];
        table.row(cells, None);
    }
    table
}

fn hosts_table(hosts: &[TopHost]) -> TextTable {
    let mut table = TextTable::new(&[
        ("host", Align::Left),
        ("flows", Align::Right),
        ("packets", Align::Right),
        ("bytes", Align::Right),
    ]);
    for host in hosts {
        let mut cells = vec![host.address.to_string()];
        cells.extend([host.flows, host.packets, host.bytes].map(grouped));
        table.row(cells, None);
    }
    table
}
