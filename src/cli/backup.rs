//! `nearstate backup`: copies the state of a running cluster into a file, or shows such a file.
//!
//! The owner of each flow shard copies the shard as it is after one log entry. Packets and commits
//! continue meanwhile. The file appears under its name only when it is complete.

use super::CommandResult;
use super::cluster::status_table::screen_width;
use super::text_table::{Align, TextTable, counted, grouped};
use crate::node_request::{
    ANSWER_TIMEOUT, AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask, connect,
};
use clap::{Args, ValueHint};
use nearstate_placement::Map;
use nearstate_placement::api::{Request, Response};
use nearstate_placement::backup_file::{
    BackupFacts, BackupFileError, BackupReader, BackupWriter, ShardFacts,
};
use nearstate_placement::backup_messages::{BackupAnswer, BackupRequest, CopiedShard};
use nearstate_placement::system::SystemMachine;
use nearstate_store::client::Client;
use nearstate_store::consensus::SNAPSHOT_BYTES_MAX;
use nearstate_store::flow::first_state::CopyFacts;
use nearstate_store::machine::SnapshotError;
use nearstate_store::{Epoch, ShardId};
use serde_json::json;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tempfile::NamedTempFile;
use thiserror::Error;

/// How long to look for the owner of a shard.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Timeout until a node has copied a shard.
const COPY_TIMEOUT: Duration = Duration::from_secs(120);

/// The options of `nearstate backup`.
#[derive(Debug, Args)]
#[command(after_help = "The backup contains all flows, ports and counters, each shard as it was \
    at one moment. A flow is never torn. To go back to it, end all nodes, remove their files, and \
    start the first node with `nearstate node --config CONFIG --restore FILE`. The others join it. \
    The new cluster may have other nodes and another number of shards.

Examples:
  nearstate backup flows.backup --nodes 127.0.0.1:7001 127.0.0.1:7002
  nearstate backup flows.backup --show")]
pub(super) struct BackupArgs {
    /// File to write or to show. An earlier backup of this name is replaced by the complete new one
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Addresses of running nodes. One of them has to answer
    #[arg(long, alias = "node", value_name = NODE_ADDRESS, num_args = 1..)]
    #[arg(required_unless_present_any = ["show", "settings"])]
    nodes: Vec<NodeAddress>,
    #[command(flatten)]
    cluster: ClusterName,
    /// Check the file, and show what it contains
    #[arg(long, conflicts_with = "nodes")]
    show: bool,
    /// Print the cluster's settings from the file, as `[chain]` of a configuration
    #[arg(long, conflicts_with_all = ["nodes", "show", "json"])]
    settings: bool,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Why there is no backup.
#[derive(Debug, Error)]
enum BackupError {
    /// A node does not answer as expected.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The file cannot be written.
    #[error("{} cannot be written: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file is not a backup, or is damaged.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: BackupFileError,
    },
    /// A file of this name exists and is something else.
    #[error("{} exists and is no backup: give another name", .0.display())]
    OtherFile(PathBuf),
    /// Slots are moving to other shards.
    #[error("slots are moving to other shards: wait until `nearstate slots` shows no moves")]
    SlotsMove,
    /// A shard has no owner.
    #[error("{0} has no owner; see `nearstate status`")]
    NoOwner(ShardId),
    /// The cluster had no versions of its settings.
    #[error(
        "the file has no settings, because the cluster was of release 0.1.0: take `[chain]` from \
         the configuration of one of its nodes"
    )]
    NoSettings,
    /// The owner's copy cannot be read.
    #[error("the node at {address} sent a state that cannot be used: {source}")]
    State {
        /// The node's address.
        address: SocketAddr,
        /// What is wrong with it.
        source: SnapshotError,
    },
}

impl BackupError {
    /// Whether another attempt may succeed, for example because a shard just changes its owner.
    const fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::NoOwner(_) | Self::Ask(AskError::NoAnswer { .. } | AskError::Refused { .. })
        )
    }
}

/// Runs the command.
pub(super) fn run(args: &BackupArgs) -> CommandResult {
    if args.settings {
        let facts = read(&args.file)?;
        let newest = facts.settings.newest().ok_or(BackupError::NoSettings)?;
        println!("{}", newest.document.trim_end());
        return Ok(ExitCode::SUCCESS);
    }
    let facts = if args.show { read(&args.file)? } else { write(args)? };
    if args.json {
        println!("{:#}", as_json(&args.file, &facts));
    } else {
        print!("{}", as_text(&args.file, &facts));
    }
    Ok(ExitCode::SUCCESS)
}

fn open(path: &Path) -> Result<BackupReader<File>, BackupFileError> {
    BackupReader::open(File::open(path)?)
}

/// Reads all of a backup, and returns its description.
fn read(path: &Path) -> Result<BackupFacts, BackupError> {
    let unreadable = |source| BackupError::Unreadable { path: path.to_owned(), source };
    let mut file = open(path).map_err(unreadable)?;
    for place in 0..file.facts().shards.len() {
        file.state(place).map_err(unreadable)?;
    }
    Ok(file.facts().clone())
}

/// Whether a new backup may have this name. Only backups and empty files are replaced.
fn may_write(path: &Path) -> bool {
    use BackupFileError::{Foreign, Io};
    match path.symlink_metadata() {
        Ok(found) if found.is_file() && found.len() == 0 => true,
        Ok(_) => !matches!(open(path), Err(Foreign | Io(_))),
        // Other errors than a missing file are reported when the backup is written.
        Err(_) => true,
    }
}

/// Writes a backup under a temporary name, and renames it.
fn write(args: &BackupArgs) -> Result<BackupFacts, BackupError> {
    let path = &args.file;
    let failed = |source| BackupError::File { path: path.clone(), source };
    if !may_write(path) {
        return Err(BackupError::OtherFile(path.clone()));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    // The file is readable for this user only, and is removed after an error.
    let unfinished = tempfile::Builder::new().prefix(".backup-").tempfile_in(directory);
    let (unfinished, facts) = copy_cluster(args, unfinished.map_err(failed)?)?;
    unfinished.as_file().sync_all().map_err(failed)?;
    unfinished.persist(path).map_err(|error| failed(error.error))?;
    File::open(directory).and_then(|names| names.sync_all()).map_err(failed)?;
    Ok(facts)
}

/// Copies the state of the cluster into a file.
fn copy_cluster(
    args: &BackupArgs,
    file: NamedTempFile,
) -> Result<(NamedTempFile, BackupFacts), BackupError> {
    let failed = |source| BackupError::File { path: args.file.clone(), source };
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut writer = BackupWriter::begin(file).map_err(failed)?;
    let mut held = Vec::new();
    for shard in (1..map_of(args)?.shards.len() as u16).map(ShardId) {
        let ShardState { address, copied, state } = copy_shard(args, shard)?;
        let found = CopyFacts::read(&state);
        let found = found.map_err(|source| BackupError::State { address, source })?;
        let slots: Vec<u16> = found.slots.iter().map(|slot| slot.0).collect();
        held.extend(slots.iter().map(|slot| (*slot, shard.0)));
        let (shard, entries, log_index) = (shard.0, found.entries, copied.log_index);
        let shard = ShardFacts { shard, log_index, entries, slots, ..ShardFacts::default() };
        writer.add(shard, &state).map_err(failed)?;
    }
    // Flows refer to versions of the settings. So the settings are copied last.
    let ShardState { address, copied, state } = copy_shard(args, ShardId::SYSTEM)?;
    let (map, settings) = SystemMachine::read_snapshot(&state)
        .map_err(|source| BackupError::State { address, source })?;
    // Each slot belongs to one shard of the map. So no slot is missing, and none is there twice.
    held.sort_unstable();
    if !map.moves.is_empty() || !held.into_iter().eq((0..).zip(map.slot_to_shard)) {
        return Err(BackupError::SlotsMove);
    }
    let facts = BackupFacts {
        cluster: args.cluster.name().to_owned(),
        lineage: map.lineage,
        time_ms: began.as_millis() as u64,
        slots: map.slots,
        first_values: copied.first_values,
        settings,
        shards: Vec::new(),
    };
    writer.finish(facts).map_err(failed)
}

fn map_of(args: &BackupArgs) -> Result<Map, AskError> {
    let request = Request::GetMap { newer_than: Epoch(0), wait_ms: 0 };
    let mut last = None;
    for node in &args.nodes {
        match ask(&args.cluster, node, &request) {
            Ok((_, Response::Map(map))) => return Ok(map),
            Ok((address, other)) => last = Some(AskError::unexpected(address, &other)),
            Err(error) => last = Some(error),
        }
    }
    Err(last.expect("the command line requires a node"))
}

/// The state of a shard, as its owner has copied it.
struct ShardState {
    address: SocketAddr,
    copied: CopiedShard,
    state: Vec<u8>,
}

/// Fetches the state of a shard from its owner. Tries again while the owner changes.
fn copy_shard(args: &BackupArgs, shard: ShardId) -> Result<ShardState, BackupError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(AskError::from)?;
    let deadline = Instant::now() + OWNER_TIMEOUT;
    loop {
        let tried = map_of(args).map_err(BackupError::from).and_then(|map| {
            let owner = map.shard(shard).and_then(|placement| placement.owner);
            let owner = owner.and_then(|(owner, _)| map.member(owner));
            let address = owner.ok_or(BackupError::NoOwner(shard))?.address;
            runtime.block_on(fetch(&args.cluster, address, shard))
        });
        match tried {
            Err(error) if error.may_pass() && Instant::now() < deadline => {
                std::thread::sleep(PAUSE);
            }
            ended => return ended,
        }
    }
}

async fn fetch(
    cluster: &ClusterName,
    address: SocketAddr,
    shard: ShardId,
) -> Result<ShardState, BackupError> {
    let unexpected = || BackupError::from(AskError::Unexpected { address });
    let node = (connect(cluster, address, ANSWER_TIMEOUT).await?, address);
    let request = BackupRequest::CopyShard { shard: shard.0 };
    let BackupAnswer::Copied(copied) = call(&node, request, COPY_TIMEOUT).await? else {
        return Err(unexpected());
    };
    let bytes = usize::try_from(copied.bytes).ok().filter(|bytes| *bytes <= SNAPSHOT_BYTES_MAX);
    let bytes = bytes.ok_or_else(unexpected)?;
    let mut state = Vec::new();
    state.try_reserve_exact(bytes).map_err(|error| AskError::Runtime(io::Error::other(error)))?;
    while state.len() < bytes {
        let request = BackupRequest::CopyPart { copy: copied.copy, from: state.len() as u64 };
        match call(&node, request, ANSWER_TIMEOUT).await? {
            BackupAnswer::Part(part) if !part.is_empty() && state.len() + part.len() <= bytes => {
                state.extend_from_slice(&part);
            }
            _ => return Err(unexpected()),
        }
    }
    Ok(ShardState { address, copied, state })
}

/// Sends a request, and returns the answer unless it is a refusal.
async fn call(
    (client, address): &(Client, SocketAddr),
    request: BackupRequest,
    timeout: Duration,
) -> Result<BackupAnswer, BackupError> {
    let address = *address;
    let answer = client.call(request.encode(), timeout).await;
    let answer = answer.map_err(|error| AskError::NoAnswer { address, why: error.to_string() })?;
    match BackupAnswer::decode(answer) {
        Ok(BackupAnswer::Refused(reason)) => Err(AskError::Refused { address, reason }.into()),
        Ok(answer) => Ok(answer),
        Err(_) => Err(AskError::TooOld { address }.into()),
    }
}

fn time_words(facts: &BackupFacts) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(facts.time_ms));
    // Later years than 9999 have no such form.
    let time = time.filter(|_| facts.time_ms < 250_000_000_000_000);
    humantime::format_rfc3339_seconds(time.unwrap_or(UNIX_EPOCH)).to_string()
}

fn as_text(path: &Path, facts: &BackupFacts) -> String {
    let columns = [
        ("shard", Align::Left),
        ("log index", Align::Right),
        ("slots", Align::Right),
        ("entries", Align::Right),
        ("bytes", Align::Right),
    ];
    let mut table = TextTable::new(&columns);
    for shard in &facts.shards {
        let ShardFacts { log_index, entries, bytes, .. } = *shard;
        let numbers = [log_index, shard.slots.len() as u64, entries, bytes].map(grouped);
        let cells = [ShardId(shard.shard).to_string()].into_iter().chain(numbers).collect();
        table.row(cells, None);
    }
    let entries = facts.shards.iter().map(|shard| shard.entries).sum::<u64>() as usize;
    format!(
        "{}{} has {} of cluster {}, from {}\n",
        table.render(screen_width()),
        path.display(),
        counted(entries, "entry"),
        facts.cluster,
        time_words(facts),
    )
}

fn as_json(path: &Path, facts: &BackupFacts) -> serde_json::Value {
    let shards = facts.shards.iter().map(|shard| {
        json!({
            "shard": shard.shard,
            "log_index": shard.log_index,
            "slots": shard.slots.len(),
            "entries": shard.entries,
            "bytes": shard.bytes,
        })
    });
    json!({
        "file": path,
        "cluster": facts.cluster,
        "lineage": format!("{:016x}", facts.lineage),
        "time": time_words(facts),
        "slots": facts.slots,
        "shards": shards.collect::<Vec<_>>(),
    })
}
