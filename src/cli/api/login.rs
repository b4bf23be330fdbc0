//! `nearstate login`: prints a link that logs a browser in once, or the cluster's CA certificate.

use super::time_text;
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::{Args, ValueHint};
use nearstate_api::{LoginRequest, Role, authority_certificate, create_login, server_url};
use std::process::ExitCode;
use std::time::Duration;

/// The options of `nearstate login`.
#[derive(Debug, Args)]
#[command(after_help = "The link works once, at any node with `[api]` in its configuration. The \
    session lasts 12 hours; `nearstate token revoke` ends it earlier.")]
pub(in crate::cli) struct LoginArgs {
    /// What the session allows: reader, operator or administrator
    #[arg(long, default_value = "administrator")]
    role: Role,
    /// The beginning of the session's name in the audit log, such as that of a person
    #[arg(long, default_value = "login")]
    name: String,
    /// Open only the pages of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// The address at which the browser reaches a node. Default: the one that a node has announced
    #[arg(long, value_name = "https://HOST:PORT", value_hint = ValueHint::Url, value_parser = url)]
    url: Option<String>,
    /// Time until the unused link expires
    #[arg(long, value_name = "TIME", default_value = "15m")]
    #[arg(value_parser = humantime::parse_duration)]
    expires: Duration,
    /// Print the certificate of the cluster's own authority instead, for browsers and curl to trust
    #[arg(long, conflicts_with_all = ["role", "name", "tenant", "url", "expires", "json"])]
    ca: bool,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetOptions,
}

fn url(text: &str) -> Result<String, &'static str> {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let is_url = host.is_some_and(|host| !host.is_empty());
    if is_url { Ok(text.to_owned()) } else { Err("give a URL such as https://10.0.0.1:8443") }
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &LoginArgs) -> CommandResult {
    let client = args.target.client()?;
    if args.ca {
        print!("{}", authority_certificate(&client).await?);
        return Ok(ExitCode::SUCCESS);
    }
    let url = match &args.url {
        Some(url) => url.clone(),
        None => server_url(&client).await?.ok_or(
            "no running node has announced an API: add `[api]` with `listen` to a node's \
             configuration and restart it, or give --url",
        )?,
    };
    let mut request = LoginRequest::new(args.role);
    request.name.clone_from(&args.name);
    request.lifetime = args.expires;
    request.tenant.clone_from(&args.tenant);
    let issued = create_login(&client, &request).await?;
    if args.json {
        let mut report = to_json(&issued);
        report["link"] = issued.link(&url).into();
        println!("{report:#}");
    } else {
        println!("{}", issued.link(&url));
        eprintln!("the link works once, until {}", time_text(issued.credential.expires_ms));
    }
    Ok(ExitCode::SUCCESS)
}
