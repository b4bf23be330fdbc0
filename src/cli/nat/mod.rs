//! `nearstate nat`: shows the use of external ports by pool and by subscriber, and lists mappings.

mod holder;
mod mappings;
mod pools;
mod subscribers;

use super::CommandResult;
use clap::Subcommand;
use nearstate_control::AddressRange;

/// The subcommands of `nearstate nat`.
#[derive(Debug, Subcommand)]
pub(super) enum NatCommand {
    /// Show how many ports of each pool are in use, and when a pool will be full
    Pools(pools::PoolsArgs),
    /// Show the subscribers with the most ports
    Subscribers(subscribers::SubscribersArgs),
    /// List NAT mappings
    Mappings(mappings::MappingsArgs),
    /// Find the subscriber that had an external port at a time
    Who(holder::HolderArgs),
}

/// Runs the command.
pub(super) async fn run(command: &NatCommand) -> CommandResult {
    match command {
        NatCommand::Pools(args) => pools::run(args).await,
        NatCommand::Subscribers(args) => subscribers::run(args).await,
        NatCommand::Mappings(args) => mappings::run(args).await,
        NatCommand::Who(args) => holder::run(args).await,
    }
}

/// The external addresses of a pool in one line.
fn address_list(ranges: &[AddressRange]) -> String {
    ranges.iter().map(AddressRange::to_string).collect::<Vec<_>>().join(", ")
}
