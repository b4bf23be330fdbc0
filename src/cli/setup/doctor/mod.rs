//! `nearstate doctor`: checks this host before its node runs and after, and names each remedy.

mod cluster;
mod machine;

use crate::cli::configuration::Configuration;
use crate::cli::report_text::{screen_width, success_if};
use crate::cli::target::local_config;
use crate::cli::{CommandResult, with_causes};
use clap::{Args, ValueHint};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_text::wrapped;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The options of `nearstate doctor`.
#[derive(Debug, Args)]
#[command(after_help = "The command changes nothing. Exit code 1 if a check has the result \
    `fault`.")]
pub(in crate::cli) struct DoctorArgs {
    /// The node's configuration. Default: $NEARSTATE_CONFIG or /etc/nearstate/node.toml, if it
    /// exists
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// Also check the way to this address, such as that of a node to join
    #[arg(long, value_name = "HOST:PORT")]
    peer: Vec<String>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Grade {
    Ok,
    Warning,
    Fault,
}

#[derive(Debug, Serialize)]
struct Check {
    subject: &'static str,
    result: Grade,
    found: String,
    remedy: Option<String>,
}

impl Check {
    fn ok(subject: &'static str, found: impl Into<String>) -> Self {
        Self { subject, result: Grade::Ok, found: found.into(), remedy: None }
    }

    /// Gives the check a bad result with its remedy, if a condition holds and it has none yet.
    fn but(self, holds: bool, result: Grade, remedy: impl Into<String>) -> Self {
        if holds && self.result == Grade::Ok {
            Self { result, remedy: Some(remedy.into()), ..self }
        } else {
            self
        }
    }

    fn print(&self) {
        const INDENT: usize = 24;
        let texts = [self.found.clone()]
            .into_iter()
            .chain(self.remedy.iter().map(|it| format!("Remedy: {it}")));
        let lines =
            Vec::from_iter(texts.flat_map(|it| wrapped(&it, screen_width().max(60) - INDENT)));
        let result = ["ok", "warning", "FAULT"][self.result as usize];
        println!("{result:9}{:15}{}", self.subject, lines.join(&format!("\n{:INDENT$}", "")));
    }
}

fn read(path: &Path, checks: &mut Vec<Check>) -> Option<NodeConfig> {
    let mut usable = || -> super::Fallible<_> {
        let read = Configuration::read_with_files(path)?;
        read.check()?;
        let remedy = "Correct the file, or the settings in force.";
        checks.extend(
            read.warnings()
                .into_iter()
                .map(|it| Check::ok("configuration", it).but(true, Grade::Warning, remedy)),
        );
        Ok(read.node.on_this_host()?)
    };
    let node = usable();
    let found = node
        .as_ref()
        .map_or_else(|it| with_causes(&**it), |_| format!("{} can be used", path.display()));
    checks.push(Check::ok("configuration", found).but(
        node.is_err(),
        Grade::Fault,
        "Correct the file, or run this as root.",
    ));
    node.ok()
}

pub(in crate::cli) async fn run(args: &DoctorArgs) -> CommandResult {
    let mut checks = Vec::new();
    let path =
        args.config.clone().or(Some(local_config()).filter(|it| it.try_exists().unwrap_or(true)));
    checks.extend(path.is_none().then(|| {
        Check::ok("configuration", "none yet; `nearstate init` or `nearstate join` writes it")
    }));
    let node = path.and_then(|it| read(&it, &mut checks));
    let cluster = cluster::examine(node.as_ref(), &args.peer).await;
    checks.extend(machine::examine(node.as_ref(), cluster.is_running));
    checks.extend(cluster.checks);
    if args.json {
        println!("{:#}", serde_json::json!({ "checks": checks }));
    } else {
        checks.iter().for_each(Check::print);
    }
    Ok(success_if(checks.iter().all(|it| it.result != Grade::Fault)))
}
