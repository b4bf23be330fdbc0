//! `nearstate invite` prints a command with a token, and `nearstate join` makes a node with it.

use super::Fallible;
use super::host::HostLink;
use super::installation::{InstallArgs, Installation, NewFiles};
use super::node_file::API_PORT;
use crate::cli::CommandResult;
use crate::cli::configuration::{Configuration, read_text};
use crate::cli::target::{local_config, local_target};
use clap::Args;
use nearstate_api::ApiTls;
use nearstate_api::joining::{self, Welcome};
use nearstate_control::ClusterClient;
use nearstate_nf_node::config::variables;
use nearstate_text::counted;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpStream;
use toml_edit::{Array, DocumentMut, InlineTable, Item, value};

pub(super) const INVITATION_LIFETIME: Duration = Duration::from_secs(3600);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Keys that no two nodes may have with one value, and that `join` cannot choose.
const OWN_KEYS: [&str; 4] = ["node-addresses", "node-mac", "router-id", "domain"];

/// The options of `nearstate invite`.
#[derive(Debug, Args)]
#[command(
    after_help = "Run it on a node. The new hosts get the cluster's key, and a copy of this \
    node's configuration with their own names and addresses."
)]
pub(in crate::cli) struct InviteArgs {
    /// The number of hosts that may use the token
    #[arg(long, value_name = "N", default_value = "1", value_parser = 1..=64)]
    hosts: i64,
    /// Time until the token expires
    #[arg(long, value_name = "TIME", default_value = "1h")]
    #[arg(value_parser = humantime::parse_duration)]
    expires: Duration,
}

/// The options of `nearstate join`.
#[derive(Debug, Args)]
#[command(after_help = "`nearstate init` and `nearstate invite` print the whole command.")]
pub(in crate::cli) struct JoinArgs {
    /// The address of a node's API
    #[arg(value_name = "HOST:PORT")]
    server: String,
    /// The token
    #[arg(env = "NEARSTATE_JOIN_TOKEN", hide_env_values = true)]
    token: String,
    /// This host's inside interface, if its name differs from that of the inviting host
    #[arg(long, value_name = "NAME")]
    inside: Option<String>,
    /// This host's outside interface, likewise
    #[arg(long, value_name = "NAME")]
    outside: Option<String>,
    /// This host's own address for other nodes. Default: the one that reaches the server
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// This node's name. Default: the first free one of n1, n2 and so on
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    install: InstallArgs,
}

/// XDP sockets would take an interface from a host that has addresses on it.
pub(super) fn port_kind(links: &[HostLink], names: &[&str]) -> &'static str {
    let is_within = |link: &HostLink| {
        names.iter().any(|it| link.name == *it || link.parent.as_deref() == Some(it))
    };
    if links.iter().any(|it| is_within(it) && !it.addresses().is_empty()) {
        "af-packet"
    } else {
        "auto"
    }
}

pub(in crate::cli) async fn invite(args: &InviteArgs) -> CommandResult {
    let client = ClusterClient::new(local_target()?).patient();
    print_invitation(&client, &local_config(), args.hosts as usize, args.expires).await?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn print_invitation(
    client: &ClusterClient,
    config: &Path,
    hosts: usize,
    lifetime: Duration,
) -> Fallible<()> {
    let node = Configuration::read(config)?.node;
    let admits =
        node.key_file.is_some() && node.api.as_ref().is_some_and(|it| it.tls == ApiTls::Cluster);
    let url = nearstate_api::server_url_of(client, &node.name).await.filter(|_| admits);
    let url = url.ok_or(
        "only a running node with `key-file`, and with `[api]` and its default `tls`, can invite",
    )?;
    let mut template: DocumentMut = variables::from_environment(&read_text(config)?)?.parse()?;
    template.remove("chain");
    template.set_trailing("");
    let token = joining::invite(client, template.to_string(), hosts, lifetime).await?;
    println!(
        "Run this as root on {} within {}:",
        counted(hosts, "other host"),
        humantime::format_duration(lifetime)
    );
    let server = url.trim_start_matches("https://");
    let quote = if server.contains('[') { "'" } else { "" };
    println!("  nearstate join {quote}{server}{quote} {token}");
    Ok(())
}

pub(in crate::cli) async fn run(args: &JoinArgs) -> CommandResult {
    let mut installation = args.install.prepare()?;
    // Before the token is used.
    installation.check_interfaces(args.inside.iter().chain(&args.outside))?;
    let asking = async {
        let stream = TcpStream::connect(&args.server).await.map_err(|it| {
            format!("{} cannot be reached: {it}; check the address and the way there", args.server)
        })?;
        let address = args.listen.unwrap_or(stream.local_addr()?.ip());
        Fallible::Ok((address, joining::ask(stream, &args.token, args.name.clone()).await?))
    };
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, asking).await;
    let (address, welcome) = answer.map_err(|_| {
        format!("{} does not answer: open its TCP port in all firewalls", args.server)
    })??;
    let code = String::from_iter(welcome.template.lines().flat_map(|it| it.split('#').next()))
        .replace('_', "-")
        .replace(' ', "");
    let own = OWN_KEYS.into_iter().find(|it| code.contains(&format!("{it}=")));
    installation.starts &= own.is_none();
    let mut files = NewFiles::default();
    files.add(&installation.key, welcome.key.as_bytes())?;
    let node = installation.write(files, &args.node_file(&welcome, address, &installation)?)?;
    match own {
        Some(key) => println!("next: give this node its own `{key}` and the like, and start it"),
        None if !installation.starts => println!("next: start the node"),
        None => {
            let members = installation.start(&node).await?.map().await?.alive().count();
            println!("the cluster {} has {}", node.cluster, counted(members, "node"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl JoinArgs {
    /// Returns the inviting node's configuration with the values of this host.
    fn node_file(
        &self,
        welcome: &Welcome,
        address: IpAddr,
        files: &Installation,
    ) -> Fallible<String> {
        let mut file: DocumentMut = welcome.template.parse()?;
        let here = |old: &Item| match old.as_str().unwrap_or_default() {
            text if text.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified()) => {
                old.clone()
            }
            text => value(
                SocketAddr::new(
                    address,
                    text.rsplit(':').next().and_then(|it| it.parse().ok()).unwrap_or(API_PORT),
                )
                .to_string(),
            ),
        };
        file["name"] = value(&welcome.name);
        file["listen"] = here(&file["listen"]);
        file["api"]["listen"] = here(&file["api"]["listen"]);
        file["api"].as_table_like_mut().and_then(|it| it.remove("names"));
        if let Some(metrics) = file.get_mut("metrics").filter(|it| {
            !it.as_str().is_some_and(|it| it.starts_with("127.") || it.starts_with("[::1]"))
        }) {
            *metrics = here(metrics);
        }
        for (key, path) in [
            ("key-file", &files.key),
            ("log-directory", &files.state),
            ("state-directory", &files.state),
        ] {
            file.remove(&key.replace('-', "_"));
            file[key] = value(&*path.to_string_lossy());
        }
        let seeds = Array::from_iter(welcome.members.iter().map(SocketAddr::to_string));
        file["start"] =
            value(InlineTable::from_iter([("join", InlineTable::from_iter([("seeds", seeds)]))]));
        for (side, name) in [("inside", &self.inside), ("outside", &self.outside)] {
            name.iter().for_each(|it| file["port"][side] = value(it));
        }
        let names = Vec::from_iter(
            ["inside", "outside"].iter().filter_map(|it| file["port"].get(it)?.as_str()),
        );
        // Only a node with one interface needs the settings in its file.
        let settings =
            if names.len() == 1 { format!("\n{}", welcome.settings) } else { String::new() };
        if file["port"]["kind"].as_str() == Some("auto") {
            file["port"]["kind"] = value(port_kind(&HostLink::all()?, &names));
        }
        Ok(format!("{file}{settings}"))
    }
}
