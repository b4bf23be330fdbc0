//! `nearstate init`: writes the files of a cluster's first node, starts it, and invites the others.

use super::host::{HostLink, HostRoute, joined, link};
use super::installation::{InstallArgs, Installation, NewFiles};
use super::join::{INVITATION_LIFETIME, port_kind, print_invitation};
use super::node_file::{Founder, Network, Route, wire};
use super::questions::Question;
use super::{Fallible, random_seed};
use crate::cli::CommandResult;
use clap::{Args, ValueEnum, ValueHint};
use nearstate_api::{LoginRequest, Role, create_login, server_url};
use nearstate_control::SettingsDocument;
use nearstate_import::Link;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_store::ClusterKey;
use std::io::IsTerminal;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// A firewall, and a NAT at the outside address
    Nat,
    /// A firewall between routed networks
    Firewall,
    /// A load balancer with one interface
    Balancer,
}

/// The options of `nearstate init`.
#[derive(Debug, Args)]
#[command(
    after_help = "In a terminal, the command asks for what the flags leave out. Example:\n  \
    nearstate init nat --inside eth1=10.0.0.1/24 --outside eth2=192.0.2.2/24 --gateway 192.0.2.1"
)]
pub(in crate::cli) struct InitArgs {
    /// What the cluster does
    #[arg(value_enum, conflicts_with = "settings")]
    kind: Option<Kind>,
    /// Begin with these settings instead, such as those of `nearstate import`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    settings: Option<PathBuf>,
    /// An inside interface with the addresses that the nodes share, as eth1=10.0.0.1/24; eth1.20
    /// is VLAN 20. It may be repeated
    #[arg(long, value_name = "NAME=ADDRESSES", value_parser = link)]
    inside: Vec<Link>,
    /// The outside interface, likewise
    #[arg(long, value_name = "NAME=ADDRESSES", value_parser = link)]
    outside: Option<Link>,
    /// The next router of the default route, one for each IP version
    #[arg(long, value_name = "IP")]
    gateway: Vec<IpAddr>,
    /// A further route, as "10.1.0.0/16 via 10.0.0.2"
    #[arg(long, value_name = "ROUTE", value_parser = route)]
    route: Vec<Route>,
    /// The first service of a balancer
    #[arg(long, value_name = "IP:PORT", conflicts_with_all = ["settings", "outside"])]
    service: Option<SocketAddr>,
    /// Its backends, with commas
    #[arg(long, value_name = "IP:PORT", value_delimiter = ',', requires = "service")]
    backends: Vec<SocketAddr>,
    /// Answer and forward nothing until `nearstate take-over` runs on the old gateway
    #[arg(long)]
    silent: bool,
    /// This host's own address for other nodes and the dashboard
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// The number of hosts, with this one
    #[arg(long, value_name = "N", default_value = "3", value_parser = 1..=64)]
    hosts: i64,
    /// The flows that the tables have room for; each takes 1 to 2 KB on every host
    #[arg(long, value_name = "N", default_value = "250000")]
    flows: u32,
    /// The hosts run other busy programs: use one packet thread, and a lease of 400 ms, not 40
    #[arg(long)]
    shared_processors: bool,
    /// The cluster's name. Clusters on one network need different ones
    #[arg(long, value_name = "NAME", default_value = "nearstate")]
    cluster: String,
    /// This node's name
    #[arg(long, default_value = "n1")]
    name: String,
    #[command(flatten)]
    install: InstallArgs,
}

fn route(text: &str) -> Result<Route, &'static str> {
    let read = |(to, via): (&str, &str)| {
        let to = to.parse().or_else(|_| to.parse::<IpAddr>().map(Into::into)).ok()?;
        Some(Route { to: Some(to), via: via.parse().ok()? })
    };
    text.split_once(" via ").and_then(read).ok_or("write PREFIX via ADDRESS")
}

pub(in crate::cli) async fn run(args: &InitArgs) -> CommandResult {
    let installation = args.install.prepare()?;
    let links = HostLink::all()?;
    let mut files = NewFiles::default();
    let given = args
        .settings
        .as_deref()
        .map(|it| copy_settings(it, &installation, &mut files))
        .transpose()?;
    let kind = match (&given, args.kind) {
        (Some(text), _) => kind_of(&ClusterDocument::parse(text)?.chain, args),
        (_, Some(kind)) => kind,
        _ => Question::new("settings", "What to set up: nat, firewall or balancer")
            .or(Some("nat"))
            .ask(|it| Kind::from_str(it, true))?,
    };
    let network = args.network(kind, &links)?;
    let settings = given.map_or_else(|| args.first_settings(kind, &network), Ok)?;
    let names = Vec::from_iter(network.links().map(|it| wire(it).0));
    let address = args.listen.map_or_else(|| own_address(&links, &names), Ok)?;
    let chain = ClusterDocument::parse(&settings)?.chain;
    let founder = Founder {
        cluster: &args.cluster,
        name: &args.name,
        address,
        nodes: args.hosts as u16,
        flows: args.flows,
        chain: &chain,
        is_silent: args.silent,
        shares_processors: args.shared_processors,
    };
    let router = network.text(port_kind(&links, &names), &chain);
    ClusterKey::create(&installation.key)?;
    files.0.push(installation.key.clone());
    let remark =
        "# The cluster begins with these settings. Change them by commands, or in the dashboard.";
    let node = installation
        .write(files, &format!("{}{router}\n{remark}\n{settings}", founder.text(&installation)))?;
    if !installation.starts {
        println!("next: start the node, and run `nearstate login` and `nearstate invite`");
        return Ok(ExitCode::SUCCESS);
    }
    let client = installation.start(&node).await?;
    let login = create_login(&client, &LoginRequest::new(Role::Administrator)).await?;
    println!(
        "\nOpen the dashboard within 15 minutes:\n  {}",
        login.link(&server_url(&client).await?.unwrap_or_default())
    );
    if args.hosts > 1 {
        println!();
        print_invitation(
            &client,
            &installation.config,
            args.hosts as usize - 1,
            INVITATION_LIFETIME,
        )
        .await?;
    }
    Ok(ExitCode::SUCCESS)
}

fn kind_of(chain: &ChainConfig, args: &InitArgs) -> Kind {
    let is_proxy =
        chain.function_names().iter().filter(|it| **it != "firewall").eq(&["load-balancer"])
            && chain.services().iter().all(|it| !it.source_nat.is_empty());
    if is_proxy && args.outside.is_none() { Kind::Balancer } else { Kind::Firewall }
}

/// Returns the text of settings, and puts the files that they name beside the configuration.
fn copy_settings(path: &Path, to: &Installation, files: &mut NewFiles) -> Fallible<String> {
    let read = |path: &Path| {
        std::fs::read(path).map_err(|it| format!("{} cannot be read: {it}", path.display()))
    };
    let document = SettingsDocument::parse(&read(path)?)
        .map_err(|it| format!("{} has no settings: {it}", path.display()))?;
    for file in ClusterDocument::parse(document.text())?.chain.files() {
        let bytes = read(&path.with_file_name(file.path()))?;
        let copy = to.config.with_file_name(file.path());
        if read(&copy).as_ref() != Ok(&bytes) {
            files.add(&copy, &bytes)?;
        }
    }
    Ok(document.text().to_owned())
}

fn own_address(links: &[HostLink], forwarding: &[&str]) -> Fallible<IpAddr> {
    let routes = HostRoute::all()?;
    let is_default =
        |link: &HostLink| routes.iter().any(|it| it.dst == "default" && it.dev == link.name);
    let rank =
        |it: &&HostLink| (forwarding.iter().position(|name| *name == it.name), !is_default(it));
    let best =
        links.iter().filter(|it| it.is_candidate() && !it.addresses().is_empty()).min_by_key(rank);
    Question::new("listen", "This host's address for other nodes and the dashboard")
        .or(best.map(|it| it.addresses()[0].addr()))
        .ask(str::parse)
}

/// Asks for what a flag of an interface leaves out.
fn completed(
    given: Option<&Link>,
    interface: Question<'_>,
    addresses: &str,
    links: &[HostLink],
) -> Fallible<Link> {
    let mut found = given.cloned().map_or_else(|| interface.ask(link), Ok)?;
    let with_addresses = |text: &str| {
        let all =
            link(&format!("{}={text}", found.name)).ok().filter(|it| !it.addresses.is_empty());
        all.ok_or("write an address with the length of its network, as 10.0.0.1/24")
    };
    if found.addresses.is_empty() {
        found = Question::new(interface.flag, addresses).ask(with_addresses)?;
    }
    if let Some(taken) =
        found.addresses.iter().find(|address| links.iter().any(|it| it.has(address.addr())))
    {
        return Err(format!(
            "this host has {} itself: the nodes share an address that no host has",
            taken.addr()
        )
        .into());
    }
    match found.routed.first() {
        Some(network) => {
            Err(format!("{network} is a network: give its router with --route").into())
        }
        None => Ok(found),
    }
}

impl InitArgs {
    fn network(&self, kind: Kind, links: &[HostLink]) -> Fallible<Network> {
        let candidates = links.iter().filter(|it| it.is_candidate());
        for it in
            candidates.clone().filter(|_| self.inside.is_empty() && std::io::stdin().is_terminal())
        {
            let state = if it.has_flag("LOWER_UP") { "up" } else { "down" };
            eprintln!("  {:16}{}  {state:5}{}", it.name, it.mac, joined(it.addresses(), " "));
        }
        let is_balancer = kind == Kind::Balancer;
        // A balancer shares the interface of its host, and a gateway has its own.
        let mut likely =
            candidates.filter(|it| it.addresses().is_empty() != is_balancer).map(|it| &it.name);
        let [interface, addresses] = match is_balancer {
            true => {
                ["The interface to clients and backends", "A free address there, as 10.0.0.81/24"]
            }
            false => ["The inside interface", "The gateway's inside address, as 10.0.0.1/24"],
        };
        let first = likely.clone().next();
        let inside = (0..self.inside.len().max(1)).map(|at| {
            completed(
                self.inside.get(at),
                Question::new("inside", interface).or(first),
                addresses,
                links,
            )
        });
        let inside: Vec<_> = inside.collect::<Fallible<_>>()?;
        let mut gateways = self.gateway.clone();
        let mut outside = None;
        if !is_balancer {
            let question = Question::new("outside", "The outside interface")
                .or(likely.find(|name| inside.iter().all(|it| it.name != **name)));
            outside = Some(completed(
                self.outside.as_ref(),
                question,
                "The gateway's outside address, as 192.0.2.2/24",
                links,
            )?);
            if gateways.is_empty() {
                gateways.push(Question::new("gateway", "The next router outside").ask(str::parse)?);
            }
        } else if self.outside.is_some() {
            return Err(
                "this balancer has one interface; for two, set up a NAT, and add services".into()
            );
        } else if gateways.is_empty() {
            let defaults = HostRoute::all()?
                .into_iter()
                .filter(|it| it.dst == "default")
                .filter_map(|it| it.gateway);
            gateways.extend(
                defaults
                    .filter(|via| inside[0].addresses.iter().any(|it| it.contains(via)))
                    .take(1),
            );
        }
        let routes = gateways
            .into_iter()
            .map(|via| Route { to: None, via })
            .chain(self.route.clone())
            .collect();
        Ok(Network { inside, outside, routes })
    }

    fn first_settings(&self, kind: Kind, network: &Network) -> Fallible<String> {
        let external = network
            .outside
            .iter()
            .flat_map(|it| &it.addresses)
            .map(|it| it.addr())
            .find(IpAddr::is_ipv4);
        Ok(match kind {
            Kind::Nat => {
                network.gateway(Some(external.ok_or("a NAT needs an IPv4 address outside")?))
            }
            Kind::Firewall => network.gateway(None),
            Kind::Balancer => {
                let question =
                    Question::new("service", "Another free address for clients, as 10.0.0.80:443");
                let service = self.service.map_or_else(|| question.ask(str::parse), Ok)?;
                let mut backends = self.backends.clone();
                if backends.is_empty() {
                    let question =
                        Question::new("backends", "The backends, as 10.0.0.21:443,10.0.0.22:443");
                    backends =
                        question.ask(|it| it.split(',').map(|it| it.trim().parse()).collect())?;
                }
                network.balancer(service, &backends, random_seed())
            }
        })
    }
}
