//! `nearstate routes`, `neighbours` and `bgp`: show the routers of all nodes.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::report_text::{screen_width, success_if, success_if_complete};
use crate::cli::target::TenantOption;
use clap::Args;
use nearstate_control::{
    AskedNodes, ClusterClient, Destination, ROWS_MAX, RoutingTable, SessionOrder,
};
use nearstate_text::{Align, TextTable};

/// The options that the three commands share.
#[derive(Debug, Args)]
struct Nodes {
    /// Only the node with this name
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate routes`.
#[derive(Debug, Args)]
#[command(after_help = "A route that is equal on several nodes appears once. Packets from the \
    pool of an uplink take only the routes of its attachment; `nearstate explain` shows the route \
    of a flow. Exit code 1 if a node does not answer.")]
pub(in crate::cli) struct RoutesArgs {
    /// Show the route that packets to this address take, or the routes within this prefix
    #[arg(value_name = "ADDRESS|PREFIX")]
    to: Option<Destination>,
    /// Show the routes of BGP peers that were not accepted, and why; up to 1024 of each peer
    #[arg(long)]
    refused: bool,
    /// Most routes of each node, up to 1000
    #[arg(long, default_value_t = 100, value_parser = parse_limit)]
    limit: usize,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    nodes: Nodes,
}

/// The options of `nearstate neighbours`.
#[derive(Debug, Args)]
#[command(after_help = "An attachment is idle if the chain lacks its zone. A stale neighbour is \
    asked again when a packet needs it. Exit code 1 if a node does not answer.")]
pub(in crate::cli) struct NeighboursArgs {
    /// Most neighbours of each node, up to 1000; gateways and peers are chosen first
    #[arg(long, default_value_t = 100, value_parser = parse_limit)]
    limit: usize,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    nodes: Nodes,
}

/// The options of `nearstate bgp`.
#[derive(Debug, Args)]
#[command(mut_arg("tenant", |it| it.requires("peer")))]
#[command(after_help = "With --json, each peer also has its counters and its first announced \
    prefixes. Exit code 1 if a session is down, or a node announces nothing or does not answer.")]
pub(in crate::cli) struct BgpArgs {
    /// What to do with the sessions with PEER; without it, show all sessions of the nodes
    #[arg(requires = "peer")]
    action: Option<Action>,
    /// Address of a peer of the nodes or of the edge, or the name of its attachment
    peer: Option<String>,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Action {
    /// End them, so that new ones begin at once
    Clear,
    /// End them, and allow no new ones, also after restarts
    Shut,
    /// Allow them again
    Unshut,
}

fn parse_limit(text: &str) -> Result<usize, String> {
    let limit = text.parse::<usize>().ok().filter(|limit| (1..=ROWS_MAX).contains(limit));
    limit.ok_or_else(|| format!("give a number from 1 to {ROWS_MAX}"))
}

/// Runs `nearstate routes`.
pub(in crate::cli) async fn routes(args: &RoutesArgs) -> CommandResult {
    let Nodes { only, query } = &args.nodes;
    let client = args.tenant.of(query.client()?).await?;
    let report = match args.refused {
        true => client.refused_routes(only.as_deref(), args.to, args.limit).await?,
        false => client.routes(only.as_deref(), args.to, args.limit).await?,
    };
    check_named(&report.nodes)?;
    query.print(&report, |report| print_tables(&report.tables(), &report.nodes));
    end(&client, &report.nodes, true).await
}

/// Runs `nearstate neighbours`.
pub(in crate::cli) async fn neighbours(args: &NeighboursArgs) -> CommandResult {
    let Nodes { only, query } = &args.nodes;
    let client = args.tenant.of(query.client()?).await?;
    let report = client.neighbours(only.as_deref(), args.limit).await?;
    check_named(&report.nodes)?;
    query.print(&report, |report| print_tables(&report.tables(), &report.nodes));
    end(&client, &report.nodes, true).await
}

/// Runs `nearstate bgp`.
pub(in crate::cli) async fn bgp(args: &BgpArgs) -> CommandResult {
    let Nodes { only, query } = &args.nodes;
    if let Some((action, peer)) = args.action.zip(args.peer.as_deref()) {
        return order(args, action, peer).await;
    }
    let client = query.client()?;
    let report = client.bgp(only.as_deref()).await?;
    check_named(&report.nodes)?;
    query.print(&report, |report| print_tables(&report.tables(), &report.nodes));
    end(&client, &report.nodes, report.is_healthy()).await
}

async fn order(args: &BgpArgs, action: Action, peer: &str) -> CommandResult {
    let Nodes { only, query } = &args.nodes;
    let client = args.tenant.of(query.client()?).await?;
    let (order, done) = match action {
        Action::Clear => (SessionOrder::Clear, "cleared"),
        Action::Shut => (SessionOrder::Shut, "shut"),
        Action::Unshut => (SessionOrder::Unshut, "allowed again"),
    };
    let report = client.order_sessions(order, peer, only.as_deref()).await?;
    query.print(&report, |report| {
        report.nodes.iter().for_each(|node| println!("{node}: sessions with {peer} are {done}"));
        report.no_answer.iter().for_each(|node| println!("{node}: no answer"));
    });
    Ok(success_if(report.no_answer.is_empty()))
}

fn check_named(nodes: &AskedNodes) -> Result<(), &'static str> {
    if nodes.is_empty() {
        return Err("no live node has this name; `nearstate status` lists all");
    }
    Ok(())
}

async fn end(client: &ClusterClient, nodes: &AskedNodes, is_good: bool) -> CommandResult {
    if nodes.no_answer.is_empty() {
        return Ok(success_if(is_good));
    }
    Ok(success_if_complete(client, false).await)
}

pub(super) fn table_text(table: &RoutingTable) -> String {
    if table.rows.is_empty() {
        return format!("{}\n", table.title);
    }
    let columns: Vec<_> = table.columns.iter().map(|title| (*title, Align::Left)).collect();
    let mut text = TextTable::new(&columns);
    table.rows.iter().for_each(|row| text.row(row.cells.clone(), row.note.clone()));
    format!("{}\n{}", table.title, text.render(screen_width()))
}

fn print_tables(tables: &[RoutingTable], nodes: &AskedNodes) {
    print!("{}", tables.iter().map(table_text).collect::<Vec<_>>().join("\n"));
    nodes.notes().iter().for_each(|note| println!("{note}"));
}
