//! `nearstate node`: reads a configuration and runs one node until a signal or request ends it.
//!
//! The node ends at a signal ([`signals`]) or a shutdown request. If its configuration says
//! `end-with-stdin`, it also ends when standard input closes, so the children of a launcher never
//! outlive the launcher. The node hands over its shards first; a second signal ends it at once. It
//! never waits for the readers of its output.

use super::backup_streams::{BackupInput, STANDARD};
use super::configuration::{Configuration, ConfigurationError};
use super::output::{Output, end_after_timeout};
use super::{CommandResult, api, signals, with_causes};
use clap::{Args, ValueEnum, ValueHint};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::service::signatures_of;
use nearstate_nf_node::service::standalone::{Alone, start_alone};
use nearstate_nf_node::service::{self, Reload};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CapabilitySets, capabilities, set_capabilities};
use sd_notify::NotifyState;
use std::error::Error;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use thiserror::Error;

/// Time that a node asks its service manager for, to end after its drain.
const STOP_MS: u64 = 10_000;
use tokio::io::AsyncReadExt;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// Environment variable with the log filter, in the syntax of `tracing-subscriber`: `debug`,
/// `info,nearstate_store=trace`.
const LOG_VARIABLE: &str = "NEARSTATE_LOG";
/// Default log filter. Nearstate logs the events of the consensus library itself, so the library's
/// own log is off.
pub(super) const LOG_DEFAULT: &str = "info,openraft=off";

/// The example configuration, with the range and default of every key.
const EXAMPLE: &str = include_str!("../../examples/node.toml");

/// Long help: how a node ends, what it logs, and the example configuration.
fn long_help() -> String {
    format!(
        "Ctrl-C, SIGTERM, SIGQUIT, SIGPWR and SIGXCPU shut a node down: it hands its shards over \
         to other nodes (up to 4 s), tells the cluster that it leaves, and exits with code 0. With \
         `durability = \"disk\"` it hands nothing over, because it comes back with its state. A \
         second signal ends the node at once. The node ignores SIGUSR1, SIGUSR2 and SIGALRM.\n\n\
         SIGHUP lets a service read its configuration and key file again, as `nearstate reload` \
         does. A node that was started in a terminal shuts down, because it gets this signal when \
         the terminal closes.\n\nIf the host does not have the address of `listen` yet, or the \
         name in `listen` has no address, or an interface is missing or down, the node waits up \
         to 10 s for it.\n\nThe environment variable \
         {LOG_VARIABLE} sets what the node logs to standard error: a level (error, warn, info, \
         debug, trace), or a level per module, as in `info,nearstate_store=debug` [default: \
         {LOG_DEFAULT}].\n\nThe example configuration with every key \
         (examples/node.toml):\n\n{EXAMPLE}"
    )
}

/// The options of `nearstate node`.
#[derive(Debug, Args)]
#[command(after_help = "`nearstate node --help` shows every configuration key.")]
#[command(after_long_help = long_help())]
pub(super) struct NodeArgs {
    /// Configuration file of the node (TOML)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: PathBuf,
    /// Check the configuration and exit. Interfaces, addresses and other members are not checked.
    /// Host names are looked up; the one in `listen` must have an address
    #[arg(long, conflicts_with = "alone")]
    check: bool,
    /// Form a new cluster with the state and the settings of this backup (see `nearstate backup`);
    /// `-` is standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(conflicts_with_all = ["check", "alone"])]
    restore: Option<PathBuf>,
    /// Run without a cluster, as a baseline for comparisons
    #[arg(long, value_enum, value_name = "WHAT")]
    alone: Option<AloneName>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AloneName {
    /// Run the configured network functions on a local table
    Chain,
    /// Forward packets without network functions
    Forward,
}

/// Why a node did not start.
#[derive(Debug, Error)]
pub(super) enum NodeError {
    /// The log filter is invalid.
    #[error("{LOG_VARIABLE} is `{wanted}`; give a level (error, warn, info, debug, trace)")]
    LogFilter {
        /// The value of the variable.
        wanted: String,
        /// The error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The end of the backup would end the node.
    #[error("with `end-with-stdin` the backup cannot come from standard input: name a file")]
    BackupOnStdin,
}

/// Runs the command.
pub(super) fn run(args: &NodeArgs) -> CommandResult {
    use_permitted_capabilities();
    let log = Output::start(std::io::stderr())?;
    let writer = log.clone();
    start_log(LOG_DEFAULT, SystemTime, move || writer.clone())?;
    abort_on_panic(log.clone());
    let ended = run_configured(args);
    log.finish();
    if ended.is_err() {
        // The error message is printed after this point, and the reader of standard error may have
        // stalled.
        end_after_timeout(|| std::process::exit(1));
    }
    ended
}

/// Makes the capabilities of the program's file effective, for this thread and all later ones. The
/// file in the image only permits them, so that it also starts in a container that lacks some.
fn use_permitted_capabilities() {
    if let Ok(sets) = capabilities(None) {
        // If this fails, the step that needs a capability names it.
        let _ = set_capabilities(None, CapabilitySets { effective: sets.permitted, ..sets });
    }
}

fn run_configured(args: &NodeArgs) -> CommandResult {
    let mut configuration = Configuration::read_with_files(&args.config)?;
    let backup = args.restore.as_deref().map(|path| open_backup(path, &configuration.node));
    let backup = backup.transpose()?;
    configuration.node.restore = backup.as_ref().map(BackupInput::path);
    configuration.node.file = Some(args.config.clone());
    if args.check {
        configuration.check()?;
        configuration.node.api.iter().try_for_each(nearstate_api::check_tls_files)?;
        configuration.names()?.iter().for_each(|name| println!("{name}"));
        configuration.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
        if let Some(signatures) = signatures_of(&configuration.node.chain) {
            signatures.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
            println!("{signatures}");
        }
        println!("{} can be used", args.config.display());
        return Ok(ExitCode::SUCCESS);
    }
    configuration.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(what) = args.alone {
        let config = configuration.node;
        let what = match what {
            AloneName::Chain => Alone::Chain,
            AloneName::Forward => Alone::Forward,
        };
        // Runs until its interfaces disappear, or a signal ends the process.
        start_alone(&config, what)?.join().expect("a pipe does not panic")?;
        return Ok(ExitCode::SUCCESS);
    }
    let output = Output::start(std::io::stdout())?;
    let ended = run_in_cluster(configuration, output.clone());
    output.finish();
    ended
}

fn open_backup(path: &Path, config: &NodeConfig) -> Result<BackupInput, Box<dyn Error>> {
    if path == STANDARD && config.end_with_stdin {
        return Err(NodeError::BackupOnStdin.into());
    }
    let backup = BackupInput::open(path)?;
    // The node's own check would name the copy instead of the stream.
    if backup.is_stream() {
        backup.read()?;
    }
    Ok(backup)
}

/// Runs a member of a cluster. `output` is read by the launcher.
fn run_in_cluster(configuration: Configuration, mut output: Output) -> CommandResult {
    raise_file_limit();
    let runtime = nearstate_store::server::driver::runtime()?;
    let path = configuration.path().to_owned();
    let config = configuration.node;
    let is_launched = config.end_with_stdin;
    let ended = runtime.block_on(async {
        // Signals are handled first, so that a node which is still trying to join ends as well.
        let counts = signals::Counts::default();
        signals::count_requests(is_launched, &counts)?;
        let signals::Counts { ends: told, reloads } = counts;
        let longest_drain_ms = Arc::new(AtomicU64::new(drain_ms(&config)));
        let drain = longest_drain_ms.clone();
        let note_drain = move |new: &NodeConfig| _ = drain.fetch_max(drain_ms(new), Relaxed);
        let read = Arc::new(move || read_again(&path).inspect(&note_drain));
        let reload = Reload { read, signals: reloads.subscribe() };
        let [mut asked, mut at_once] = [told.subscribe(), told.subscribe()];
        if is_launched {
            tokio::spawn(async move {
                stdin_closed().await;
                told.send_modify(|count| *count += 1);
            });
        }
        // The senders live as long as the runtime, so the waits end only at a request.
        let stop = service::Stop {
            asked: Box::pin(async move {
                drop(asked.wait_for(|count| *count >= 1).await);
                let needed_us = (longest_drain_ms.load(Relaxed) + STOP_MS) * 1_000;
                let states =
                    [NotifyState::Stopping, NotifyState::ExtendTimeoutUsec(needed_us as u32)];
                notify_manager("ends in good order".to_owned(), states.into());
            }),
            at_once: Box::pin(async move { drop(at_once.wait_for(|count| *count >= 2).await) }),
        };
        notify_manager(
            format!("starts as {} of cluster {}", config.name, config.cluster),
            Vec::new(),
        );
        let start_api = api::server::starter(&config);
        let start_judge = super::cluster::judge::starter(&config);
        let on_ready = move |ready: &service::Ready| {
            start_api(ready);
            start_judge(ready);
            // A launcher waits for this line.
            let _ = output.write_all(format!("{ready}\n").as_bytes());
            let status = format!("serves as node {}, listens at {}", ready.node.0, ready.listen);
            notify_manager(status, vec![NotifyState::Ready]);
        };
        // Runs on the thread of all other tasks: switching threads would cost two wake-ups per
        // step.
        let running = service::run_reloading(config, Box::new(on_ready), stop, reload);
        let ended = tokio::spawn(running).await;
        ended?.map_err(Box::<dyn Error>::from)
    });
    // Neither a pending read of standard input nor a pending lookup of a name can be cancelled.
    runtime.shutdown_background();
    ended.map(|()| ExitCode::SUCCESS)
}

/// Reads and checks the configuration of a running node.
fn read_again(path: &Path) -> Result<NodeConfig, String> {
    let read = || {
        let configuration = Configuration::read_with_files(path)?;
        configuration.check()?;
        Ok(configuration.node)
    };
    read().map_err(|error: ConfigurationError| with_causes(&error))
}

/// Returns how long the node still forwards after it has withdrawn its routes.
fn drain_ms(config: &NodeConfig) -> u64 {
    config.router.as_ref().and_then(|router| router.bgp.as_ref()).map_or(0, |bgp| bgp.drain_ms)
}

/// Lets the node open as many files as its host allows. Docker's soft limit may be 1,024.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // The node also works with the lower limit, unless its API and probes are busy.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Reports the state to the service manager, if there is one (sd_notify(3)). Uses a separate
/// thread, because the service manager may block.
fn notify_manager(status: String, states: Vec<NotifyState<'static>>) {
    tokio::task::spawn_blocking(move || {
        let all: Vec<_> = [NotifyState::Status(&status)].into_iter().chain(states).collect();
        if let Err(error) = sd_notify::notify(&all) {
            tracing::warn!(%error, "cannot notify the service manager: {status}");
        }
    });
}

/// Ends the process when a task panics. The work of a panicked task has stopped, so the other nodes
/// must see this node as dead instead of waiting for it. No other node waits for a task of the API.
fn abort_on_panic(log: Output) {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(is_end_of_runtime) {
            return;
        }
        if nearstate_api::is_api_thread() {
            return tracing::error!("a task of the API has failed, and the node goes on: {panic}");
        }
        if nearstate_routing::is_guarded() {
            return tracing::error!("a step of routing has failed, and the node goes on: {panic}");
        }
        end_after_timeout(|| std::process::abort());
        log.finish();
        report(panic);
        std::process::abort();
    }));
}

/// Whether a panic only says that a background computation has used a timer while the node ends.
fn is_end_of_runtime(message: &str) -> bool {
    message.ends_with("context was found, but it is being shutdown.")
}

/// Starts the log. Standard output belongs to the launcher. `usual` is the default filter.
pub(super) fn start_log(
    usual: &str,
    timer: impl FormatTime + Send + Sync + 'static,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<(), NodeError> {
    let wanted = std::env::var(LOG_VARIABLE).unwrap_or_else(|_| usual.to_owned());
    let filter =
        EnvFilter::try_new(&wanted).map_err(|source| NodeError::LogFilter { wanted, source })?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_timer(timer)
        .with_writer(writer)
        .with_ansi(std::io::stderr().is_terminal())
        // A closed reader of the log is not an error.
        .log_internal_errors(false)
        .init();
    Ok(())
}

async fn stdin_closed() {
    let mut stdin = tokio::io::stdin();
    let mut ignored = [0; 256];
    while stdin.read(&mut ignored).await.is_ok_and(|read| read > 0) {}
}

#[cfg(test)]
mod tests {
    use super::is_end_of_runtime;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::time::Duration;

    /// Environment variable that tells the test's child process to panic.
    const CHILD: &str = "NEARSTATE_TEST_PANICS";

    #[test]
    fn a_task_that_panics_ends_the_whole_process() {
        if std::env::var_os(CHILD).is_some() {
            super::abort_on_panic(super::Output::start(std::io::stderr()).unwrap());
            let runtime = nearstate_store::server::driver::runtime().unwrap();
            runtime.block_on(async {
                let task = tokio::spawn(async { panic!("a fault of ours") });
                assert!(task.await.is_err());
            });
            return;
        }
        let this = [
            "--exact",
            "--nocapture",
            "cli::node::tests::a_task_that_panics_ends_the_whole_process",
        ];
        let output =
            Command::new(std::env::current_exe().unwrap()).args(this).env(CHILD, "1").output();
        let output = output.unwrap();
        const SIGABRT: i32 = 6;
        assert_eq!(output.status.signal(), Some(SIGABRT), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("a fault of ours"), "{output:?}");
    }

    #[test]
    fn a_timer_after_the_end_of_the_runtime_is_no_failure_of_the_node() {
        let runtime = nearstate_store::server::driver::runtime().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let pause = move || handle.block_on(async { tokio::time::sleep(Duration::ZERO).await });
        let panic = std::thread::spawn(pause).join().unwrap_err();
        assert!(is_end_of_runtime(panic.downcast_ref::<String>().unwrap()));
        assert!(!is_end_of_runtime("index out of bounds"));
    }
}
