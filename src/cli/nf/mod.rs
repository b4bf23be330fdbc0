//! `nearstate nf`: describes the network functions, and shows their counters.

mod counters;
mod description;

use super::{CommandResult, to_json};
use clap::Subcommand;
use nearstate_control::{FunctionList, FunctionReport};
use std::process::ExitCode;

/// The subcommands of `nearstate nf`.
#[derive(Debug, Subcommand)]
pub(super) enum NfCommand {
    /// List the functions of this program; needs no cluster
    List {
        /// Print JSON instead of text
        #[arg(long)]
        json: bool,
    },
    /// Show a function's state, timers, counters and drop reasons, and what it loses in which
    /// failure; needs no cluster
    #[command(after_help = "A change of `hard` state is committed before its packet leaves. \
        `soft` state is replicated later, so its last changes may be lost.")]
    Show {
        /// The function, as `nearstate nf list` names it
        name: String,
        /// Print JSON instead of text
        #[arg(long)]
        json: bool,
    },
    /// Show the counters of a running cluster's functions, summed over its nodes
    Counters(counters::CountersArgs),
}

/// Runs the command.
pub(super) async fn run(command: &NfCommand) -> CommandResult {
    match command {
        NfCommand::List { json: true } => println!("{:#}", to_json(&FunctionList::of_program())),
        NfCommand::List { json: false } => description::print_list(&FunctionList::of_program()),
        NfCommand::Show { name, json } => {
            let report = FunctionReport::named(name)?;
            if *json { println!("{:#}", to_json(&report)) } else { description::print(&report) }
        }
        NfCommand::Counters(args) => return counters::run(args).await,
    }
    Ok(ExitCode::SUCCESS)
}
