//! `nearstate take-over`: moves the addresses and the open flows of a Linux gateway to a cluster.
//!
//! **Invariant:** However the command ends, exactly one side has the addresses afterwards. A second
//! process outlives it, and lets the old gateway follow the cluster's record. Test:
//! `a_take_over_that_is_killed_at_any_step_loses_nothing`.

mod back;
mod conntrack;
mod copier;
mod hold;
mod relay;
mod silence;

use super::report_text::success_if;
use super::setup::Fallible;
use super::setup::host::joined;
use super::target::TargetOptions;
use super::{CommandResult, to_json};
use clap::Args;
use copier::{Comparison, Copier};
use hold::{LEASE, OldGateway};
use nearstate_control::ClusterClient;
use nearstate_nf_node::service::take_over::{FlowOrder, TakeOverQuestion};
use nearstate_text::counted;
use relay::{Relay, Relayed};
use std::net::{IpAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Instant;

/// Rounds before the hold. Each copies what has changed during the one before.
const ROUNDS_MAX: usize = 4;
/// So few changes need no further round.
const FEW_CHANGES: usize = 256;
/// Flows that the text shows for each reason.
const SHOWN_MAX: usize = 5;

/// The options of `nearstate take-over`.
#[derive(Debug, Args)]
#[command(after_help = "Run it as root on the old gateway, while the cluster is silent \
    (`nearstate init --silent`). It needs `nft` and a copy of the cluster's key. If a step fails, \
    the old gateway goes on.")]
pub(super) struct TakeOverArgs {
    /// Only compare how both treat the open flows; exit code 1 if they differ
    #[arg(long)]
    dry_run: bool,
    /// Take over although the listed flows end
    #[arg(long)]
    partial: bool,
    /// Silence the cluster, and let this host serve again
    #[arg(long, conflicts_with_all = ["dry_run", "partial", "json"])]
    back: bool,
    /// Print the comparison as JSON, with all flows that differ
    #[arg(long)]
    json: bool,
    /// Wait for the end of standard input, and then finish or undo a take-over
    #[arg(long, hide = true)]
    guard: bool,
    #[command(flatten)]
    target: TargetOptions,
}

pub(super) async fn run(args: &TakeOverArgs) -> CommandResult {
    let named = args.target.client()?;
    // Any member will do, so the death of the named one stops nothing.
    let members = named.map().await.map(|map| Vec::from_iter(map.alive().map(|it| it.address)));
    let client = members.as_ref().map_or(named.clone(), |it| named.through(it.clone()));
    if args.guard {
        return guard(&client).await;
    }
    let lock = UnixListener::bind_addr(&SocketAddr::from_abstract_name("nearstate-take-over")?);
    let lock = lock.map_err(|_| "another take-over runs on this host: wait for its end")?;
    if args.back {
        let gateway = match OldGateway::held()?.filter(|it| !it.moved.is_empty()) {
            Some(held) => held,
            None => old_gateway(&client).await?,
        };
        let mut guard = start_guard(lock)?;
        let done = back::go_back(&client, &gateway).await;
        guard.wait()?;
        println!("{}", done?);
        return Ok(ExitCode::SUCCESS);
    }
    let members = members?;
    let gateway = old_gateway(&client).await?;
    check_ways(&gateway, &members)?;
    check_cluster(&client).await?;
    gateway.check()?;
    args.say(&format!("addresses to move: {}", joined(&gateway.moved, ", ")));
    let mut comparer = Copier::new(&client, &gateway, FlowOrder::Compare)?;
    comparer.round().await?;
    if args.dry_run {
        let comparison = comparer.comparison();
        args.print(&comparison);
        return Ok(success_if(comparison.different.is_empty()));
    }
    args.accept(&comparer)?;
    let mut guard = start_guard(lock)?;
    let moved = args.copy_and_move(&client, &gateway).await;
    // The wait closes the guard's input.
    let has_cluster = guard.wait()?.success();
    match moved {
        Err(error) if !has_cluster => return Err(format!("{error}; this host goes on").into()),
        Ok(_) if !has_cluster => {
            return Err("the take-over is not final: run it with --back".into());
        }
        // A slow reader of this long text must not delay the guard.
        Ok(comparison) => args.print(&comparison),
        Err(_) => {}
    }
    args.say("the cluster has taken over; `nearstate take-over --back` returns to this host");
    args.say("unplug this host before it reboots or loads its rules again");
    Ok(ExitCode::SUCCESS)
}

async fn old_gateway(client: &ClusterClient) -> Fallible<OldGateway> {
    let addresses = client.take_over(&TakeOverQuestion::GatewayAddresses {}).await?.addresses;
    let gateway = OldGateway::beside(&addresses)?;
    if gateway.moved.is_empty() {
        return Err(
            "this host has none of the cluster's addresses: run the command on the old gateway"
                .into(),
        );
    }
    Ok(gateway)
}

/// Refuses a take-over that would cut off the command itself.
fn check_ways(gateway: &OldGateway, members: &[std::net::SocketAddr]) -> Fallible<()> {
    let source_to = |node: &std::net::SocketAddr| {
        let socket = UdpSocket::bind(if node.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(node).and_then(|()| socket.local_addr()).ok().map(|it| it.ip())
    };
    let login = std::env::var("SSH_CONNECTION")
        .ok()
        .and_then(|it| it.split(' ').nth(2)?.parse::<IpAddr>().ok());
    match members.iter().filter_map(source_to).chain(login).find(|it| gateway.moved.contains(it)) {
        Some(address) => Err(format!(
            "your login or the way to the nodes uses {address}, which is to move: give this host \
             another address, log in there, and run `ip route add NODE dev INTERFACE src ADDRESS`"
        )
        .into()),
        None => Ok(()),
    }
}

async fn check_cluster(client: &ClusterClient) -> Fallible<()> {
    let status = client.settled_status().await?;
    if !status.is_healthy() || status.members.iter().any(|it| it.counter("interfaces_down") > 0) {
        return Err(
            "the cluster has a fault, which `nearstate status` names: repair it first".into()
        );
    }
    match &silence::not_silent(client).await?[..] {
        [] => Ok(()),
        names => Err(format!(
            "not silent: {}; the cluster has the addresses already, and --back silences it",
            names.join(", ")
        )
        .into()),
    }
}

/// The guard gets the lock as its output, and so holds it until its own end.
fn start_guard(lock: UnixListener) -> Fallible<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).arg("--guard").process_group(0);
    Ok(command.stdin(Stdio::piped()).stdout(std::os::fd::OwnedFd::from(lock)).spawn()?)
}

/// Makes a hold final if the cluster speaks, and ends it otherwise. Succeeds in the first case.
async fn guard(client: &ClusterClient) -> CommandResult {
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    let Some(gateway) = OldGateway::held()? else { return Ok(ExitCode::FAILURE) };
    let settled = tokio::time::timeout(LEASE / 3, silence::settle(client)).await;
    if matches!(settled, Ok(Ok(false))) && !gateway.moved.is_empty() {
        return gateway.hold_for_good().map(|()| ExitCode::SUCCESS);
    }
    gateway.release()?;
    match settled {
        Ok(Ok(true)) => Ok(ExitCode::FAILURE),
        _ => {
            Err("this host serves again, but the nodes may speak too: run the command with --back"
                .into())
        }
    }
}

impl TakeOverArgs {
    fn say(&self, line: &str) {
        if self.json { eprintln!("{line}") } else { println!("{line}") }
    }

    fn print(&self, comparison: &Comparison) {
        if self.json {
            return println!("{:#}", to_json(comparison));
        }
        println!("{}: the same at the cluster", counted(comparison.same, "open flow"));
        for (why, flows) in &comparison.different {
            println!("{}: {why}", counted(flows.len(), "flow"));
            flows.iter().take(SHOWN_MAX).for_each(|it| println!("    {it}"));
        }
    }

    fn accept(&self, copier: &Copier<'_>) -> Fallible<()> {
        let comparison = copier.comparison();
        if self.partial || comparison.different.is_empty() {
            return Ok(());
        }
        self.print(&comparison);
        Err("these flows would end: correct the settings, or add --partial".into())
    }

    async fn copy_and_move(
        &self,
        client: &ClusterClient,
        gateway: &OldGateway,
    ) -> Fallible<Comparison> {
        let revision = silence::begin(client).await?;
        let mut copier = Copier::new(client, gateway, FlowOrder::Copy)?;
        self.say("copying the open flows");
        for _ in 0..ROUNDS_MAX {
            if copier.round().await? <= FEW_CHANGES {
                break;
            }
        }
        self.accept(&copier)?;
        let relay = Relay::start(gateway).inspect_err(|error| {
            eprintln!("warning: new flows will have to repeat their first packets: {error}");
        });
        let began = Instant::now();
        gateway.hold()?;
        self.say("holding new flows");
        let last = tokio::time::timeout(LEASE / 3, copier.round()).await;
        last.map_err(|_| "the last flows take too long to copy: try again with less traffic")??;
        self.accept(&copier)?;
        self.say("moving the addresses");
        let ended = tokio::time::timeout(LEASE / 6, silence::end(client, revision)).await;
        ended.map_err(|_| "the cluster does not answer in time")??;
        self.say(&format!("the nodes speak, {} ms after the hold", began.elapsed().as_millis()));
        match relay.map(Relay::finish) {
            Ok(Some(Relayed { held, sent })) => {
                self.say(&format!("{sent} of {} sent to the nodes", counted(held, "held packet")));
            }
            Ok(None) => eprintln!(
                "warning: this host has not heard the nodes on each link: check the traffic now"
            ),
            Err(_) => {}
        }
        Ok(copier.comparison())
    }
}
