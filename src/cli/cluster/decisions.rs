//! `nearstate decisions`: lists, adds and removes the weights, limits and blocks of the feedback.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::report_text::{screen_width, success_if};
use clap::{ArgGroup, Args, Subcommand};
use nearstate_control::{DecisionAction, DecisionList, DecisionOrder, Party};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use nearstate_store::host::clock::wall_ms;
use nearstate_text::{Align, TextTable, counted, span};
use std::process::ExitCode;
use std::time::Duration;

/// The subcommands of `nearstate decisions`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DecisionsCommand {
    /// List the decisions with their reasons
    List(Scope),
    /// Block or limit clients, or lower a backend's weight, for a time. Open flows go on
    Add(AddArgs),
    /// Remove the decisions on clients or on a backend; exit code 1 if there are none
    Remove(RemoveArgs),
}

/// The options of all subcommands.
#[derive(Debug, Args)]
pub(in crate::cli) struct Scope {
    /// The tenant
    #[arg(long, value_name = "NAME", default_value = DEFAULT_TENANT)]
    tenant: String,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate decisions add`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("action").required(true))]
pub(in crate::cli) struct AddArgs {
    /// Clients as IP or IP/BITS, or a backend as IP:PORT
    subject: Party,
    /// Let the clients open no flows
    #[arg(long, group = "action")]
    block: bool,
    /// Let the clients together open so many flows a second
    #[arg(long, value_name = "FLOWS", group = "action")]
    limit: Option<u32>,
    /// Let the backend keep this part of its weight, from 1 to 100
    #[arg(long, value_name = "PERCENT", group = "action")]
    weight: Option<u8>,
    /// Time until the decision expires, such as 10m or 7d
    #[arg(long, value_name = "TIME", default_value = "1h")]
    #[arg(value_parser = humantime::parse_duration)]
    expires: Duration,
    /// Why, for the list
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
    /// The author. A new decision replaces only its author's one on the same subject
    #[arg(long, value_name = "NAME", default_value = "operator")]
    by: String,
    #[command(flatten)]
    scope: Scope,
}

/// The options of `nearstate decisions remove`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RemoveArgs {
    /// The subject that `decisions list` shows
    subject: Party,
    /// Remove only the decision of this author
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    #[command(flatten)]
    scope: Scope,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &DecisionsCommand) -> CommandResult {
    match command {
        DecisionsCommand::List(Scope { tenant, query }) => {
            query.print(&query.client()?.decisions(tenant).await?, |list| {
                print!("{}", table(list));
                println!("{}", counted(list.decisions.len(), "decision"));
                list.caveat().inspect(|caveat| println!("{caveat}"));
            });
        }
        DecisionsCommand::Add(args) => {
            let Scope { tenant, query } = &args.scope;
            let added = query.client()?.add_decision(tenant, &args.order()).await?;
            query.print(&added, |added| print!("{}", table(added)));
        }
        DecisionsCommand::Remove(RemoveArgs { subject, by, scope: Scope { tenant, query } }) => {
            let gone = query.client()?.remove_decisions(tenant, *subject, by.as_deref()).await?;
            query.print(&gone, |gone| match gone.decisions.len() {
                0 => eprintln!("no such decision: `nearstate decisions list` shows all"),
                count => println!("removed {} on {subject}", counted(count, "decision")),
            });
            return Ok(success_if(!gone.decisions.is_empty()));
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl AddArgs {
    fn order(&self) -> DecisionOrder {
        let limit = self.limit.map(|flows_per_s| DecisionAction::Limit { flows_per_s });
        let weight = self.weight.map(|percent| DecisionAction::Weight { percent });
        let action = limit.or(weight).unwrap_or(DecisionAction::Block);
        let mut order = DecisionOrder::new(self.subject, action, self.expires.as_secs());
        (order.by, order.reason) = (self.by.clone(), self.reason.clone());
        order
    }
}

fn table(list: &DecisionList) -> String {
    if list.decisions.is_empty() {
        return String::new();
    }
    let titles = ["subject", "decision", "by", "ends in"];
    let mut table = TextTable::new(&titles.map(|title| (title, Align::Left)));
    for it in &list.decisions {
        let of_service = it.service.as_ref().map(|service| format!(" of {service}"));
        let subject = it.subject.clone() + &of_service.unwrap_or_default();
        let effect = it.effect() + if it.is_in_force { "" } else { " (shown)" };
        let left = span(it.until_s.saturating_sub(wall_ms() / 1000).saturating_mul(1000));
        let reason = Some(it.reason.clone()).filter(|reason| !reason.is_empty());
        table.row(vec![subject, effect, it.by.clone(), left], reason);
    }
    table.render(screen_width())
}
