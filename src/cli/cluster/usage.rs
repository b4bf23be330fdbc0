//! `nearstate usage`: prints the packets, bytes and flows of tenants for a billing period.

use super::Query;
use super::config::printable;
use super::tenant::{print_outcome, warn_if_unknown};
use crate::cli::CommandResult;
use crate::cli::report_text::screen_width;
use clap::{Args, ValueEnum};
use nearstate_control::{UsageGapLine, UsagePeriod, UsageQuery, UsageSheet, UsageStep};
use nearstate_store::host::clock::wall_ms;
use nearstate_text::{Align, TextTable, grouped, span};
use std::process::ExitCode;

/// The options of `nearstate usage`.
#[derive(Debug, Args)]
#[command(after_help = "Without a period the command shows this month. An hour belongs to the \
    period in which it begins. Packets count when they leave, with the bytes of their IP packets.

Examples:
  nearstate usage --month 2026-11 --zone Europe/Berlin --csv > november.csv
  nearstate usage --tenant acme --from \"3 days ago\" --by hour")]
pub(in crate::cli) struct UsageArgs {
    #[command(flatten)]
    query: Query,
    /// Only this tenant, which may have been removed
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// The period is this month
    #[arg(long, value_name = "YYYY-MM", conflicts_with_all = ["from", "until"])]
    month: Option<String>,
    /// The time zone of the period, such as Europe/Berlin or +01:00. Default: UTC
    #[arg(long, allow_hyphen_values = true)]
    zone: Option<String>,
    /// The beginning of the period, such as 2026-12-01 or "2026-12-01 00:00 +01:00"
    #[arg(long, value_name = "TIME", alias = "since")]
    from: Option<String>,
    /// The beginning of the next period. Default: now
    #[arg(long, value_name = "TIME", alias = "to", requires = "from")]
    until: Option<String>,
    /// Print a line for each day or hour
    #[arg(long, value_enum)]
    by: Option<Step>,
    /// Print CSV instead of text; gaps go to standard error
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Start the metering in a cluster without tenants
    #[arg(long, conflicts_with_all = ["tenant", "month", "from", "by", "csv"])]
    start: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Step {
    Day,
    Hour,
}

fn period(args: &UsageArgs) -> UsagePeriod {
    let mut period = UsagePeriod::default();
    (period.from, period.until) = (args.from.clone(), args.until.clone());
    period.month.clone_from(&args.month);
    period.zone.clone_from(&args.zone);
    period
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &UsageArgs) -> CommandResult {
    let mut asked = UsageQuery::default();
    [asked.from_ms, asked.until_ms] = period(args).bounds_ms(wall_ms())?;
    asked.tenant.clone_from(&args.tenant);
    asked.step = match args.by {
        None => UsageStep::Period,
        Some(Step::Day) => UsageStep::Day,
        Some(Step::Hour) => UsageStep::Hour,
    };
    let client = args.query.client()?;
    if args.start {
        print_outcome(&args.query, &client.start_metering().await?, "is metered, and all others");
        return Ok(ExitCode::SUCCESS);
    }
    let sheet = client.usage(&asked).await?;
    if !sheet.is_metered && client.roster().await?.revision == 0 {
        return Err(
            "the cluster does not meter: add a tenant, or run `nearstate usage --start`".into()
        );
    }
    if sheet.lines.is_empty() {
        warn_if_unknown(&client, args.tenant.as_deref()).await;
    }
    if args.csv {
        print!("{}", sheet.to_csv());
        notes(&sheet).for_each(|note| eprintln!("{note}"));
    } else {
        args.query.print(&sheet, |sheet| print_sheet(sheet, args.by.is_some()));
    }
    Ok(ExitCode::SUCCESS)
}

fn notes(sheet: &UsageSheet) -> impl Iterator<Item = String> {
    let gap = |UsageGapLine { kind, node, from, until, length_ms, .. }: &UsageGapLine| {
        let node = printable(node);
        let length = span(*length_ms);
        match *kind {
            "clock" => {
                format!("clock: that of {node} jumped from {from} to {until}; all is counted")
            }
            _ => format!("gap: {node} ended without its last report; at most {length} from {from}"),
        }
    };
    let days = sheet.has_whole_days.then(|| "old usage is kept by whole days in UTC".to_owned());
    let open = sheet.reported_until.iter().map(|it| format!("not final: reported until {it}"));
    sheet.gaps.iter().map(gap).chain(days).chain(open)
}

fn print_sheet(sheet: &UsageSheet, has_steps: bool) {
    use Align::{Left, Right};
    println!("usage from {} until {}", sheet.from, sheet.until);
    let mut columns = vec![("tenant", Left)];
    columns.extend(has_steps.then_some(("from", Left)));
    columns.extend(
        ["packets out", "bytes out", "packets in", "bytes in", "flows"].map(|it| (it, Right)),
    );
    let mut table = TextTable::new(&columns);
    for line in &sheet.lines {
        let named =
            [printable(&line.tenant)].into_iter().chain(has_steps.then(|| line.from.clone()));
        table.row(named.chain(line.counts.all().map(grouped)).collect(), None);
    }
    match sheet.lines.is_empty() {
        true => println!("none"),
        // A count that is cut would be a wrong one.
        false => print!("{}", table.render(screen_width().max(160))),
    }
    notes(sheet).for_each(|note| println!("{note}"));
}
