//! `nearstate token`: creates, lists and revokes the tokens of the REST API.

use super::time_text;
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::{Args, Subcommand};
use nearstate_api::{Role, TokenRequest, create_token, list_credentials, revoke_credential};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

/// The subcommands of `nearstate token`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum TokenCommand {
    /// Create a token and print it. The cluster keeps only its hash, and cannot show it again
    Create(CreateArgs),
    /// List the valid tokens, login links and sessions, without their secrets
    List(ListArgs),
    /// End a token, a login link or a session at all nodes
    Revoke(RevokeArgs),
}

/// The options of `nearstate token create`.
#[derive(Debug, Args)]
pub(in crate::cli) struct CreateArgs {
    /// A name for the audit log and for `token revoke`
    name: String,
    /// What the token allows: `reader` sees all, `operator` also changes settings and placement,
    /// `administrator` also manages tokens and makes backups. `reporter` only sends reports
    #[arg(long, default_value = "reader")]
    role: Role,
    /// Bind the token to this tenant: the role then applies only there. The token gets the name
    /// TENANT/NAME, and ends with the tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Time until the token expires, such as 12h or 1year
    #[arg(long, value_name = "TIME", default_value = "90d")]
    #[arg(value_parser = humantime::parse_duration)]
    expires: Duration,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetOptions,
}

/// The options of `nearstate token list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ListArgs {
    /// List only those of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetOptions,
}

/// The options of `nearstate token revoke`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RevokeArgs {
    /// The name that `token list` shows, such as ci or acme/ci
    name: String,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &TokenCommand) -> CommandResult {
    match command {
        TokenCommand::Create(args) => create(args).await,
        TokenCommand::List(args) => list(args).await,
        TokenCommand::Revoke(RevokeArgs { name, target }) => {
            revoke_credential(&target.client()?, name).await?;
            println!("revoked: {name}");
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn create(args: &CreateArgs) -> CommandResult {
    let CreateArgs { name, role, tenant, expires, json, target } = args;
    let client = target.client()?;
    let mut request = TokenRequest::new(name, *role, *expires);
    request.tenant.clone_from(tenant);
    let issued = create_token(&client, &request).await?;
    let name = &issued.credential.name;
    let text = if *json { format!("{:#}", to_json(&issued)) } else { issued.secret.clone() };
    let printed = writeln!(io::stdout(), "{text}");
    if let Err(error) = printed {
        revoke_credential(&client, name).await?;
        return Err(format!("the token cannot be printed, so it was revoked: {error}").into());
    }
    if !json {
        let until = time_text(issued.credential.expires_ms);
        eprintln!("{name} has the role {role} until {until}; the token is shown only now");
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(ListArgs { tenant, json, target }: &ListArgs) -> CommandResult {
    let client = target.client()?;
    let mut all = list_credentials(&client).await?;
    if let Some(name) = tenant {
        client.existing_tenant(name).await?;
        all.retain(|credential| credential.tenant == *tenant);
    }
    if *json {
        println!("{:#}", json!({ "tokens": all }));
    } else if all.is_empty() {
        println!("there are no tokens; `nearstate token create` makes one");
    } else {
        let columns = ["name", "kind", "role", "created", "expires"];
        let mut table = TextTable::new(&columns.map(|title| (title, Align::Left)));
        for it in all {
            let [created, expires] = [it.created_ms, it.expires_ms].map(time_text);
            table.row(
                vec![it.name, it.kind.to_string(), it.role.to_string(), created, expires],
                None,
            );
        }
        // A cut name could not be revoked.
        print!("{}", table.render(usize::MAX));
    }
    Ok(ExitCode::SUCCESS)
}
