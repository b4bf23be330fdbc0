//! `nearstate nat subscribers`: lists the inside addresses with the most external ports.

use super::address_list;
use crate::cli::report_text::{screen_width, silent_shards, success_if_complete};
use crate::cli::target::{TargetOptions, TenantOption};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::Subscriber;
use nearstate_text::{Align, TextTable, counted, grouped};

/// The options of `nearstate nat subscribers`.
#[derive(Debug, Args)]
#[command(after_help = "A subscriber is an inside address. Columns: `pool`: external addresses; \
    `blocks`: port blocks of 64 ports that the subscriber has; `ports`: ports that its mappings \
    use; `resting`: returned ports that wait before another host gets them. Exit code 1 if the \
    owner of a shard does not answer.")]
pub(in crate::cli) struct SubscribersArgs {
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// Maximum number of subscribers to list
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
}

/// Runs the command.
pub(super) async fn run(args: &SubscribersArgs) -> CommandResult {
    let client = args.tenant.of(args.target.client()?).await?;
    let list = client.nat_subscribers(args.limit).await?;
    if args.json {
        println!("{:#}", to_json(&list));
    } else {
        print!("{}", table(&list.subscribers).render(screen_width()));
        let more = if list.is_all { "" } else { "; there are more: raise --limit" };
        println!("{}{more}", counted(list.subscribers.len(), "subscriber"));
        print!("{}", silent_shards(&list.no_answer));
    }
    Ok(success_if_complete(&client, list.no_answer.is_empty()).await)
}

fn table(subscribers: &[Subscriber]) -> TextTable {
    let mut table = TextTable::new(&[
        ("subscriber", Align::Left),
        ("pool", Align::Left),
        ("blocks", Align::Right),
        ("ports", Align::Right),
        ("resting", Align::Right),
    ]);
    for one in subscribers {
        let cells = vec![
            one.address.to_string(),
            one.pool_addresses.as_deref().map_or(one.pool.to_string(), address_list),
            grouped(one.blocks.into()),
            grouped(one.live),
            grouped(one.resting),
        ];
        table.row(cells, None);
    }
    table
}
