//! `nearstate demo --watch`: keeps a cluster and a light traffic running, and serves its dashboard.
//!
//! The dashboard's server is part of this process, so it outlives each node that a viewer kills.

mod hosts;

use super::console::Console;
use super::nodes::cluster::{self, ClusterPlan};
use super::nodes::control::{Control, Notification, Order};
use super::nodes::node_table::NodeTable;
use super::nodes::{run, rundir};
use super::sending::driver::PacketPorts;
use super::sending::ports::Ports;
use super::sending::steerer::{NodeIndex, Steerer};
use super::{DemoError, DemoPlan, NODES_FOR_KILL, SLOTS};
use hosts::{Hosts, MAIL_RULE, NAT_ADDRESSES, Packet};
use nearstate_api::{
    ApiConfig, ApiOptions, ApiServer, DemoFigures, DemoLink, LoginRequest, Role, create_login,
};
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, Target};
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_orchestrator::event::Event;
use nearstate_store::host::clock::boot_now;
use nearstate_text::{counted, grouped};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

/// Pause between two rounds of packets.
const ROUND: Duration = Duration::from_millis(4);
/// Longest wait for an event while the cluster starts.
const NEWS_WAIT: Duration = Duration::from_millis(100);
/// Number of flows for which the tables have room.
const FLOWS_MAX: usize = 20_000;

/// Runs the nodes of a plan with a firewall and a NAT, until a signal ends the demo. The dashboard
/// is at this port of 127.0.0.1, or at a free one for 0.
///
/// # Errors
/// If the port is in use, or the cluster does not start.
pub fn watch_demo(plan: &DemoPlan, port: u16) -> Result<(), DemoError> {
    let plan = DemoPlan { chain: chain_config()?, ..plan.clone() };
    let steerer = cluster::steerer(&plan, &Chain::new(&plan.chain, SLOTS)?);
    let addresses = node_addresses(plan.nodes).map_err(DemoError::Start)?;
    let nodes = addresses.values().map(|address| (*address).into()).collect();
    let client = ClusterClient::new(Target::new(DEFAULT_CLUSTER, nodes));
    let link = DemoLink::default();
    let mut options = ApiOptions::new(ApiConfig::plain((Ipv4Addr::LOCALHOST, port).into()));
    options.demo = Some(link.clone());
    let server = ApiServer::start(options, client.clone()).map_err(dashboard_error)?;
    // The directory must outlive the nodes, so it is dropped last.
    let directory = rundir::make().map_err(DemoError::RunDirectory)?;
    let nodes = ClusterPlan::of_demo(&plan, cluster::table_capacity(FLOWS_MAX));
    let mut watch = Watch {
        control: cluster::start_at(&nodes, directory.path(), addresses)?,
        console: Console::begin(false),
        ports: Ports::new(plan.pipes.into()),
        node_table: NodeTable::default(),
        packets: BTreeMap::new(),
        hosts: Hosts::new(plan.seed, boot_now()),
        steerer,
        plan,
        is_whole: false,
        last_kill: None,
    };
    let Err(ended) = watch.start().and_then(|()| {
        watch.console.print(&invitation(&client, &server)?);
        watch.play(&link)
    });
    let noticed = watch.hosts.noticed;
    drop((server, watch));
    directory.close().map_err(DemoError::RunDirectory)?;
    if !matches!(ended, DemoError::Interrupted) {
        return Err(ended);
    }
    let broken = counted(noticed.broken as usize, "connection");
    let packets = grouped(noticed.packets);
    let words = format!("\n{packets} packets passed, {broken} broke. All nodes have ended.");
    Console::begin(false).print(&words);
    Ok(())
}

fn chain_config() -> Result<ChainConfig, DemoError> {
    let mut chain = ChainConfig::named(&["firewall", "nat"])?;
    chain.firewall.iter_mut().for_each(|firewall| firewall.rules = vec![MAIL_RULE.to_owned()]);
    let addresses = NAT_ADDRESSES.parse().expect("it is a prefix");
    chain.nat.iter_mut().for_each(|nat| nat.addresses = vec![addresses]);
    Ok(chain)
}

/// Chooses an address for each name, at which clients also find the node's replacements. No
/// connection begins at these loopback addresses, so the ports stay free between two nodes.
fn node_addresses(nodes: u8) -> std::io::Result<BTreeMap<String, SocketAddr>> {
    let free = |number| TcpListener::bind((Ipv4Addr::new(127, 0, 7, number), 0))?.local_addr();
    (1..=nodes).map(|number| Ok((format!("n{number}"), free(number)?))).collect()
}

fn dashboard_error(error: impl ToString) -> DemoError {
    DemoError::Dashboard(error.to_string())
}

/// Makes a login link, and says how to use it.
fn invitation(client: &ClusterClient, server: &ApiServer) -> Result<String, DemoError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let mut request = LoginRequest::new(Role::Administrator);
    "demo".clone_into(&mut request.name);
    let login = runtime.map_err(DemoError::Start)?.block_on(create_login(client, &request));
    let link = login.map_err(dashboard_error)?.link(server.url());
    let node = &client.target().nodes[0];
    let url = server.url();
    Ok(format!(
        "\nOpen the dashboard; the link works once:\n\n    {link}\n\n\
         Another link:   nearstate login --node {node} --url {url}\n\
         In a terminal:  nearstate watch flows --node {node}\n\
         Ctrl-C ends the demo.\n"
    ))
}

/// The running demo.
struct Watch {
    plan: DemoPlan,
    control: Control,
    console: Console,
    ports: Ports,
    node_table: NodeTable,
    steerer: Steerer,
    /// Packets that each node has answered since the last kill.
    packets: BTreeMap<NodeIndex, u64>,
    hosts: Hosts,
    /// Whether every shard has an owner and all its replicas.
    is_whole: bool,
    last_kill: Option<String>,
}

impl Watch {
    /// Waits until the cluster is ready for traffic. The orchestrator limits the time of a start.
    fn start(&mut self) -> Result<(), DemoError> {
        while !self.is_whole {
            match self.control.notification_within(NEWS_WAIT) {
                Some(Notification::Settled(Err(why))) => return Err(DemoError::Unsettled(why)),
                Some(notification) => self.on_notification(notification)?,
                None => {}
            }
        }
        self.hosts = Hosts::new(self.plan.seed, boot_now());
        Ok(())
    }

    /// Moves packets until an error or a signal.
    fn play(&mut self, link: &DemoLink) -> Result<!, DemoError> {
        loop {
            self.move_packets();
            if link.exchange(self.figures()) {
                self.kill();
            }
            if let Some(notification) = self.control.notification_within(ROUND) {
                self.on_notification(notification)?;
            }
        }
    }

    fn move_packets(&mut self) {
        let now = boot_now();
        for &node in self.steerer.living() {
            while let Some((tag, answer)) = self.ports.pop(node) {
                self.hosts.handle_answer(now, tag, answer);
                *self.packets.entry(node).or_default() += 1;
            }
        }
        for Packet { tag, side, tuple, frame } in self.hosts.poll(now) {
            // The host repeats a packet that finds no node, or no room.
            if let Some(node) = self.steerer.choose(side, Some(&tuple)) {
                self.ports.push_frame(node, side, tag, &frame);
            }
        }
        self.ports.flush();
    }

    fn figures(&self) -> DemoFigures {
        let mut figures = DemoFigures::default();
        figures.open = self.hosts.open() as u64;
        figures.broken = self.hosts.noticed.broken;
        figures.longest_wait_ms = self.hosts.noticed.longest_wait_ms;
        figures.last_kill.clone_from(&self.last_kill);
        figures.may_kill = self.is_whole && self.plan.nodes >= NODES_FOR_KILL;
        figures
    }

    fn kill(&mut self) {
        let packets = std::mem::take(&mut self.packets);
        let packets = |node| packets.get(&node).copied().unwrap_or(0);
        let Some(victim) = self.node_table.busiest(packets) else { return };
        let name = self.node_table.name(victim);
        self.console.log_event(&format!("killing {name}, the busiest node"));
        self.last_kill = Some(format!("{name} is killed. A replacement starts."));
        self.is_whole = false;
        self.hosts.noticed.longest_wait_ms = 0;
        self.control.order(Order::Kill(self.node_table.id(victim)));
    }

    fn on_notification(&mut self, notification: Notification) -> Result<(), DemoError> {
        match notification {
            Notification::Event(event) => self.on_event(event)?,
            Notification::Map(map) => self.steerer.handle_owners(self.node_table.handle_map(&map)),
            Notification::Settled(Ok(())) => {
                self.is_whole = self.has_all_nodes();
                self.console.log_event("every shard has an owner and all its replicas");
            }
            Notification::Settled(Err(why)) => {
                self.console.log_event(&format!("the cluster is not whole yet: {why}"));
                self.settle();
            }
            Notification::Interrupted => return Err(DemoError::Interrupted),
            Notification::Failed(why) => return Err(DemoError::Orchestrator(why)),
            _ => {}
        }
        Ok(())
    }

    fn on_event(&mut self, event: Event) -> Result<(), DemoError> {
        self.console.log_event(&event.to_string());
        match event {
            Event::Ready { name, node, .. } => {
                self.ports.open(Path::new(&node.port))?;
                self.steerer.handle_node_up(self.node_table.handle_ready(&name, node.node));
                self.settle();
            }
            Event::Died { node: Some(id), .. } => {
                self.is_whole = false;
                if let Some(node) = self.node_table.handle_died(id) {
                    self.steerer.handle_node_down(node);
                    self.ports.close(node);
                }
            }
            Event::Replaced { name, old, new } => {
                let old = old.0;
                let new = new.0;
                self.last_kill =
                    Some(format!("{name} (id {old}) is dead, and id {new} replaces it."));
            }
            Event::GivenUp { name } => return Err(DemoError::NodeGivenUp(name)),
            _ => {}
        }
        Ok(())
    }

    fn has_all_nodes(&self) -> bool {
        self.steerer.living().len() >= self.plan.nodes.into()
    }

    /// Asks to be told when the cluster is whole, once all its nodes run.
    fn settle(&self) {
        if self.has_all_nodes() {
            self.control.order(Order::Settle(run::settling(&self.plan)));
        }
    }
}
