//! `nearstate watch`: follows new flows, drops, alerts, or the busiest nodes, flows and hosts.
//!
//! Standard output has only the data, and remarks go to standard error. A watch outlasts failures
//! of nodes once the cluster has answered.

mod alerts;
mod drops;
mod flows;
mod place;
mod top;

use super::target::{TargetOptions, TenantOption};
use super::{CommandResult, EXIT_USAGE};
use crate::cli::report_text::success_if_complete;
use clap::{Args, Subcommand};
use nearstate_control::{ClusterClient, Filter, RequestError};
use nearstate_nf_node::nf::state_key::end_words;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_store::Endpoint;
use place::Place;
use std::fmt::Display;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

/// Shortest time between two rounds.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The subcommands of `nearstate watch`.
#[derive(Debug, Subcommand)]
pub(super) enum WatchCommand {
    /// Print the open flows, and then each new one
    #[command(after_help = "Examples:
  nearstate watch flows tcp 10.0.0.0/24 dport!=443
  nearstate watch flows --once --json state=opening")]
    Flows(Options),
    /// Print a sample of the dropped packets with their reasons, as they occur
    #[command(after_help = "Examples:
  nearstate watch drops side=inside not no-state
  nearstate watch drops --count 1 --for 30s host=10.0.0.7")]
    Drops(Options),
    /// Print the alerts of the intrusion prevention, as they occur
    #[command(after_help = "Examples:
  nearstate watch alerts action=blocked severity=1,2
  nearstate watch alerts --once --json sid=1000001 host=10.0.0.7")]
    Alerts(Options),
    /// Show the load of each node, and the flows and hosts with the most bytes
    Top {
        #[command(flatten)]
        options: Options,
        /// Number of flows and of hosts, at most 100
        #[arg(long, value_name = "COUNT", default_value_t = 10)]
        limit: usize,
    },
}

/// The options that all subcommands have.
#[derive(Debug, Args)]
pub(super) struct Options {
    #[arg(value_name = "FILTER", help = Filter::HELP)]
    filter: Vec<String>,
    /// Print one line of JSON for each flow, drop, alert or report
    #[arg(long)]
    json: bool,
    /// Print what there is now, and end. Exit code 1 if a part is missing
    #[arg(long)]
    once: bool,
    /// End after this many flows, drops, alerts or reports
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// End after this time, such as 30s
    #[arg(long = "for", value_name = "TIME", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Time between two rounds of questions
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval)]
    interval: Duration,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    target: TargetOptions,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let time = humantime::parse_duration(text).ok().filter(|time| *time >= INTERVAL_MIN);
    time.ok_or("give a time of at least 100ms")
}

/// What one subcommand asks and prints.
trait View {
    /// Asks the cluster once, and prints what is new. Returns the parts that are missing.
    async fn round(&mut self, watch: &mut Watch<'_>) -> Result<Gaps, RequestError>;
}

/// A running watch.
struct Watch<'a> {
    options: &'a Options,
    client: ClusterClient,
    filter: Filter,
    /// Number of flows, drops, alerts or reports so far.
    printed: u64,
}

/// The nodes or shards that are missing in a round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Gaps {
    no_answer: Vec<String>,
    without_data: Vec<String>,
}

impl Gaps {
    fn add<T: Display>(&mut self, no_answer: &[T], without_data: &[T]) {
        self.no_answer.extend(no_answer.iter().map(T::to_string));
        self.without_data.extend(without_data.iter().map(T::to_string));
    }

    fn remarks(&self) -> Vec<String> {
        let causes = [
            (&self.no_answer, "no answer; see `nearstate status`"),
            (&self.without_data, "the node is starting, or runs an earlier release"),
        ];
        let causes = causes.into_iter().filter(|(parts, _)| !parts.is_empty());
        causes.map(|(parts, cause)| format!("without {}: {cause}", parts.join(", "))).collect()
    }
}

impl Watch<'_> {
    fn is_done(&self) -> bool {
        self.options.count.is_some_and(|count| self.printed >= count)
    }

    /// Returns how many of the newest items of a round are wanted.
    fn newest_wanted(&self) -> usize {
        self.options.count.filter(|_| self.options.once).map_or(usize::MAX, |count| count as usize)
    }

    /// Prints an item, unless there were enough. The first line of text gets the titles.
    fn print(&mut self, item: &impl serde::Serialize, titles: &str, line: impl Fn() -> String) {
        match (self.is_done(), self.options.json, self.printed) {
            (true, ..) => return,
            (_, true, _) => println!("{}", super::to_json(item)),
            (_, _, 0) => println!("{titles}\n{}", line()),
            _ => println!("{}", line()),
        }
        self.printed += 1;
    }

    async fn follow(mut self, mut view: impl View) -> CommandResult {
        let mut told = Vec::new();
        loop {
            let remarks = match view.round(&mut self).await {
                Ok(gaps) => gaps.remarks(),
                Err(error) if self.options.once => return Err(error.into()),
                Err(error) => vec![error.to_string()],
            };
            let news = remarks.iter().filter(|remark| !told.contains(*remark));
            news.for_each(|remark| eprintln!("warning: {remark}"));
            if self.options.once {
                return Ok(success_if_complete(&self.client, remarks.is_empty()).await);
            }
            if self.is_done() {
                return Ok(ExitCode::SUCCESS);
            }
            told = remarks;
            tokio::time::sleep(self.options.interval).await;
        }
    }
}

/// Runs the command.
pub(super) async fn run(command: &WatchCommand) -> CommandResult {
    let (WatchCommand::Flows(options)
    | WatchCommand::Drops(options)
    | WatchCommand::Alerts(options)
    | WatchCommand::Top { options, .. }) = command;
    let filter = match filter_of(command, &options.filter) {
        Ok(filter) => filter,
        Err(error) => {
            eprintln!("error: {error}");
            return Ok(ExitCode::from(EXIT_USAGE));
        }
    };
    // The named node may fail during the watch.
    let client = options.tenant.of(options.target.client()?).await?;
    let map = client.map().await?;
    // A node that is named but not there would give an empty list, which looks like no traffic.
    let mut names = map.members.iter().map(|member| &member.name);
    if options.filter.iter().any(|word| word.contains("node="))
        && !names.any(|name| filter.admits_node(name))
    {
        return Err("the filter selects no member: `nearstate status` lists their names".into());
    }
    let live = map.members.iter().filter(|member| member.state.is_live());
    let client = client.through(live.map(|member| member.address));
    let watch = Watch { options, client, filter, printed: 0 };
    let following = async {
        match command {
            WatchCommand::Flows(_) => watch.follow(flows::NewFlows::default()).await,
            WatchCommand::Drops(_) => watch.follow(drops::NewDrops::begin()).await,
            WatchCommand::Alerts(_) => watch.follow(alerts::NewAlerts::begin()).await,
            WatchCommand::Top { limit, .. } => {
                let view = top::Top::new(&watch, *limit);
                watch.follow(view).await
            }
        }
    };
    let timed = tokio::time::timeout(options.duration.unwrap_or(Duration::MAX), following);
    match timed.await {
        Ok(ended) => ended,
        Err(_) if options.once => Err("the result is incomplete: give `--for` more time".into()),
        Err(_) => Ok(ExitCode::SUCCESS),
    }
}

fn filter_of(command: &WatchCommand, words: &[String]) -> Result<Filter, String> {
    let filter = words.join(" ").parse::<Filter>().map_err(|error| error.to_string())?;
    let error = match command {
        WatchCommand::Alerts(_) if filter.excludes_alerts() => {
            "an alert has no side, state or reason: use sid=, severity= or action="
        }
        WatchCommand::Alerts(_) => return Ok(filter),
        _ if filter.names_alert() => {
            "only alerts have sid, severity and action: use `watch alerts`"
        }
        WatchCommand::Drops(_) if filter.names_state() => {
            "a dropped packet has no state: use reason="
        }
        WatchCommand::Flows(_) | WatchCommand::Top { .. } if filter.names_reason() => {
            "a flow has no reason: use `watch drops`"
        }
        _ => return Ok(filter),
    };
    Err(error.to_owned())
}

/// A time in UTC, as one word.
fn time_word(at_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}

/// The name or the number of a protocol, as one word.
fn protocol_word(protocol: u8) -> String {
    Named(protocol).to_string().replace("proto ", "")
}

/// An endpoint as one word, or a dash.
fn end_word(protocol: u8, end: impl Into<Option<SocketAddr>>) -> String {
    let words = |end: SocketAddr| end_words(protocol, Endpoint::new(end.ip(), end.port()));
    end.into().map_or_else(|| "-".to_owned(), words)
}
