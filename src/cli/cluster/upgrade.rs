//! `nearstate upgrade`: shows which releases the nodes run, and confirms an upgrade.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::report_text::{screen_width, success_if};
use clap::{Args, Subcommand};
use nearstate_control::{MemberRelease, UpgradeReport};
use nearstate_text::{Align, TextTable};

/// The subcommands of `nearstate upgrade`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum UpgradeCommand {
    /// Show the level of the cluster, and which node prevents the next one
    Status(UpgradeArgs),
    /// Raise the level once all nodes run this release. There is no way back
    Confirm(UpgradeArgs),
}

/// The options of both subcommands.
#[derive(Debug, Args)]
#[command(
    after_help = "To upgrade a cluster, replace the program on one node after the other: end \
    the node, start it with the new program, and wait until `nearstate status` shows all replicas. \
    Packets keep flowing. New commands such as `nearstate config` work after `nearstate upgrade \
    confirm`. Nodes of older releases cannot join any more then."
)]
pub(in crate::cli) struct UpgradeArgs {
    #[command(flatten)]
    query: Query,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &UpgradeCommand) -> CommandResult {
    let (UpgradeCommand::Status(args) | UpgradeCommand::Confirm(args)) = command;
    let client = args.query.client()?;
    let report = match command {
        UpgradeCommand::Status(_) => client.upgrade_status().await?,
        UpgradeCommand::Confirm(_) => client.confirm_upgrade().await?,
    };
    args.query.print(&report, |UpgradeReport { level, known_level, members, next, .. }| {
        print!("{}", table(members).render(screen_width()));
        println!("the cluster is at level {level}; this release knows level {known_level}");
        println!("{next}");
    });
    // A node of an older release confirms the highest level that it knows itself.
    let is_status = matches!(command, UpgradeCommand::Status(_));
    Ok(success_if(is_status || report.level >= report.known_level))
}

fn table(members: &[MemberRelease]) -> TextTable {
    let mut table = TextTable::new(&[
        ("node", Align::Left),
        ("release", Align::Left),
        ("knows level", Align::Right),
        ("settings", Align::Right),
    ]);
    for MemberRelease { member, level, release, settings, .. } in members {
        let settings = if level.is_some() { settings.to_string() } else { String::new() };
        let (release, level) = match level {
            None => ("no answer".to_owned(), String::new()),
            Some(0) if release.is_empty() => ("0.1.0".to_owned(), "0".to_owned()),
            // The program of that release has the version number of the one before.
            Some(2) if release == "0.2.0" => ("0.3.0".to_owned(), "2".to_owned()),
            Some(level) => (release.clone(), level.to_string()),
        };
        table.row(vec![member.clone(), release, level, settings], None);
    }
    table
}
