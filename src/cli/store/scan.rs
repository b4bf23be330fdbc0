//! `nearstate store scan`: lists the entries that one node holds of a shard.

use super::source::{Source, StoreOptions};
use crate::cli::report_text::list_end;
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{Entry, EntryFilter};
use nearstate_store::{ShardId, SlotId};
use std::net::IpAddr;
use std::process::ExitCode;

/// The options of `nearstate store scan`.
#[derive(Debug, Args)]
#[command(
    after_help = "The list is read while packets change the entries, so entries that begin, end \
    or move meanwhile may be missing. A follower lists the entries that it has applied."
)]
pub(in crate::cli) struct ScanArgs {
    #[command(flatten)]
    source: StoreOptions,
    /// The shard
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    shard: u16,
    /// Maximum number of entries to list
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: u32,
    /// Only entries of this slot
    #[arg(long, value_name = "N")]
    slot: Option<u16>,
    /// Only entries with this address in their key, of any function
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,
}

/// Runs the command.
pub(super) async fn run(args: &ScanArgs) -> CommandResult {
    let mut filter = EntryFilter::shard(ShardId(args.shard)).with_slot(args.slot.map(SlotId));
    filter.host = args.host;
    let source = args.source.open()?;
    let list = match &source {
        Source::Running(client) => client.entries(filter, args.limit as usize).await?,
        Source::Stopped(store) => store.entries(filter, args.limit as usize)?,
    };
    source.name_node(list.node.as_ref());
    if args.source.json {
        println!("{:#}", to_json(&list));
        return Ok(ExitCode::SUCCESS);
    }
    for Entry { slot, version, about, says, .. } in &list.entries {
        println!("slot {slot:<5} version {version:<8} {about}\n    {says}");
    }
    print!("{}", list_end(list.entries.len(), "entry", list.is_all));
    Ok(ExitCode::SUCCESS)
}
