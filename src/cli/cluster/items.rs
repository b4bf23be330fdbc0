//! `nearstate rule`, `forward`, `set`, `service`, `backend` and `pool`: one item by its name.

use super::Query;
use super::config::{ApplyFlags, ConfirmFlag, print_warnings, printable};
use super::tenant::{applied_words, print_outcome};
use crate::cli::CommandResult;
use crate::cli::target::TenantOption;
use clap::{Args, Subcommand};
use nearstate_api::items::{
    Console, Item, ItemChange, ItemKind, ItemReport, Keys, NewTenant, Order,
};
use nearstate_nf_node::service::TenantChange;
use std::process::ExitCode;

/// The subcommands of each kind of item.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ItemCommand {
    /// List all with their keys
    List(Place),
    /// Show the keys of one
    Show(Named),
    /// Add one, while packets flow. Adding the same again changes nothing
    Add(KeyArgs),
    /// Change some keys of one. KEY= removes a key, and name=NAME renames the item
    Change(KeyArgs),
    /// Remove one
    Remove(ChangeArgs),
}

/// The subcommands of `nearstate backend`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum BackendCommand {
    #[command(flatten)]
    Item(ItemCommand),
    /// Give one no new connections by the weight 0; `change` it back to end that
    Drain(ChangeArgs),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Place {
    #[command(flatten)]
    query: Query,
    #[command(flatten)]
    tenant: TenantOption,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Named {
    #[command(flatten)]
    place: Place,
    /// The name, as `list` shows it. That of a backend is NAME@SERVICE
    name: String,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct ChangeArgs {
    #[command(flatten)]
    item: Named,
    #[command(flatten)]
    how: ApplyFlags,
    #[command(flatten)]
    confirm: ConfirmFlag,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct KeyArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Keys as the settings have them. A rule's own words need no key
    #[arg(value_name = "KEY=VALUE", required = true)]
    keys: Vec<String>,
}

/// Adds the usual keys of each kind to the help of its commands.
pub(in crate::cli) fn with_keys(mut program: clap::Command) -> clap::Command {
    use ItemKind::{Backends, Forwards, Pools, Rules, Services, Sets};
    for kind in [Rules, Forwards, Sets, Services, Backends, Pools] {
        let lines = kind
            .usual_keys()
            .iter()
            .map(|it| format!("\n  {}={}\n      {}", it.key, quoted(it.example), it.meaning));
        let help =
            format!("Usual keys (`nearstate node --help` has all):{}", String::from_iter(lines));
        let with_help = |it: clap::Command| it.after_help(&help);
        program = program.mut_subcommand(kind.noun(), |it| {
            with_help(it).mut_subcommand("add", with_help).mut_subcommand("change", with_help)
        });
    }
    program
}

fn quoted(value: &str) -> String {
    let is_plain = value.chars().all(|it| it.is_ascii_alphanumeric() || "-_.,:/@=".contains(it));
    if is_plain {
        value.to_owned()
    } else {
        format!("'{}'", printable(value).replace('\'', "'\\''"))
    }
}

impl KeyArgs {
    fn read(&self, kind: ItemKind) -> Result<Keys, String> {
        let bare =
            Vec::from_iter(self.keys.iter().map(String::as_str).filter(|it| !it.contains('=')))
                .join(" ");
        if kind != ItemKind::Rules && !bare.is_empty() {
            return Err(format!(
                "`{bare}` is not KEY=VALUE: `nearstate {} --help` lists the keys",
                kind.noun()
            ));
        }
        let pairs = self.keys.iter().filter_map(|it| it.split_once('='));
        Ok(kind.read(pairs.chain((!bare.is_empty()).then_some(("rule", &*bare)))))
    }
}

pub(in crate::cli) async fn run_backend(command: &BackendCommand) -> CommandResult {
    let kind = ItemKind::Backends;
    match command {
        BackendCommand::Item(command) => run(kind, command).await,
        BackendCommand::Drain(args) => {
            change(kind, args, Order::Change(kind.read([("weight", "0")]))).await
        }
    }
}

pub(in crate::cli) async fn run(kind: ItemKind, command: &ItemCommand) -> CommandResult {
    match command {
        ItemCommand::List(Place { query, tenant }) => {
            let list = Console::open(query.client()?)
                .await?
                .list(tenant.other_than_default(), kind)
                .await?;
            query.print(&list, |list| print_items(kind, &list.items));
        }
        ItemCommand::Show(Named { place: Place { query, tenant }, name }) => {
            let item = Console::open(query.client()?)
                .await?
                .item(tenant.other_than_default(), kind, name)
                .await?;
            query.print(&item, |item| println!("{}", pairs(kind, item).join("\n")));
        }
        ItemCommand::Add(args) => {
            return change(kind, &args.change, Order::Add(args.read(kind)?)).await;
        }
        ItemCommand::Change(args) => {
            return change(kind, &args.change, Order::Change(args.read(kind)?)).await;
        }
        ItemCommand::Remove(args) => return change(kind, args, Order::Remove).await,
    }
    Ok(ExitCode::SUCCESS)
}

fn pairs(kind: ItemKind, item: &Item) -> Vec<String> {
    kind.typed(&item.keys).iter().map(|(key, value)| format!("{key}={}", quoted(value))).collect()
}

fn print_items(kind: ItemKind, all: &[Item]) {
    let Some(width) = all.iter().map(|it| it.name.len()).max() else {
        return println!("no {}s", kind.noun());
    };
    all.iter()
        .for_each(|it| println!("{:width$}  {}", printable(&it.name), pairs(kind, it).join(" ")));
}

async fn change(
    kind: ItemKind,
    ChangeArgs { item, how, confirm }: &ChangeArgs,
    order: Order,
) -> CommandResult {
    let Named { place: Place { query, tenant }, name } = item;
    let client = query.client()?;
    let tenant = tenant.other_than_default();
    let within_s = confirm.checked(&client, tenant).await?;
    let unchanged =
        if matches!(order, Order::Remove) { "does not exist" } else { "is like that already" };
    let change = ItemChange { kind, name: name.clone(), order };
    let report =
        Console::open(client).await?.change(tenant, &change, &how.options(), within_s).await?;
    print_warnings(&report.warnings);
    query.print(&report, |ItemReport { version, difference, effects, .. }| {
        let lines =
            difference.lines().skip(2).filter(|it| it.starts_with(['+', '-']) && it.len() > 1);
        lines.for_each(|line| println!("{}", line.replace(char::is_control, " ")));
        effects.iter().for_each(|line| println!("{line}"));
        match report.applied {
            true => println!("version {version} is in force"),
            false if difference.is_empty() => println!("the {} {name} {unchanged}", kind.noun()),
            false => println!("nothing was applied; version {version} stays in force"),
        }
        report.rollback_at_ms.inspect(|_| confirm.remind(tenant));
    });
    Ok(ExitCode::SUCCESS)
}

/// The options of `nearstate tenant add`.
#[derive(Debug, Args)]
pub(in crate::cli) struct NewTenantArgs {
    #[command(flatten)]
    query: Query,
    /// The name of the tenant
    name: String,
    /// Its VLAN on the inside interface
    #[arg(long)]
    vlan: u16,
    /// The gateway's address in that VLAN, as 10.0.0.1/24
    #[arg(long, value_name = "IP/LENGTH")]
    gateway: String,
    /// Its external address or prefix
    #[arg(long)]
    address: String,
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn add_tenant(args: &NewTenantArgs) -> CommandResult {
    let client = args.query.client()?;
    let [name, gateway, address] = [&args.name, &args.gateway, &args.address].map(String::clone);
    let mut change = TenantChange::default();
    change.document = NewTenant { name, vlan: args.vlan, gateway, address }.file();
    change.is_trial = args.dry_run;
    change.after = match client.tenant(&args.name).await? {
        None => Some(0),
        Some(same) if same.record.version.document == change.document => {
            Some(same.record.version.number)
        }
        Some(_) => return Err("the tenant exists: `nearstate tenant apply` changes it".into()),
    };
    let outcome = client.apply_tenant(change).await?;
    print_outcome(&args.query, &outcome, &applied_words(&outcome, args.dry_run));
    Ok(ExitCode::SUCCESS)
}
