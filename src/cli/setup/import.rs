//! `nearstate import`: turns the configuration of an old gateway or balancer into settings.

use super::host::{HostLink, HostRoute, joined, link};
use super::import_files::{ThisHost, read};
use super::installation::NewFiles;
use super::{Fallible, random_seed};
use crate::cli::{CommandResult, with_causes};
use clap::{Args, ValueHint};
use nearstate_control::SettingsDocument;
use nearstate_import::{Finding, Format, Import, Link, Options, Outcome};
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_text::counted;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `nearstate import`.
#[derive(Debug, Args)]
#[command(after_help = "On the old gateway the command finds the interfaces itself. It lists \
    each statement that it does not take as it stands. If settings cannot express one, it writes \
    nothing and exits with 1.")]
pub(in crate::cli) struct ImportArgs {
    /// Files of nftables, `nft -j list ruleset`, `iptables-save`, `ipset save`, HAProxy or
    /// keepalived; - is standard input
    #[arg(value_name = "FILE", required = true, value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Write a new file, and long lists beside it. Default: standard output
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    output: Option<PathBuf>,
    /// Write settings despite refused statements. They deny what those might deny
    #[arg(long)]
    partial: bool,
    /// Print settings and findings as JSON
    #[arg(long)]
    json: bool,
    /// An inside interface of the old gateway, with its addresses and the networks behind it, as
    /// eth1=10.0.0.1/24,10.1.0.0/16; each becomes a zone
    #[arg(long, value_name = "NAME[=ADDRESSES]", value_parser = link, help_heading = "Rules")]
    inside: Vec<Link>,
    /// An outside interface, as eth0=192.0.2.2/24. Default: that of this host's default route
    #[arg(long, value_name = "NAME[=ADDRESSES]", value_parser = link, help_heading = "Rules")]
    outside: Vec<Link>,
    /// The address for `*` in a `bind`. Default: those in the file of keepalived
    #[arg(long, value_name = "IP", help_heading = "Balancers")]
    address: Vec<IpAddr>,
    /// A free address that the backends see in place of their clients
    #[arg(long, value_name = "IP", help_heading = "Balancers")]
    source_nat: Vec<IpAddr>,
    /// Another address for one of a service or a backend, such as 127.0.0.1
    #[arg(long, value_name = "OLD=NEW", value_parser = pair, help_heading = "Balancers")]
    replace: Vec<[IpAddr; 2]>,
}

fn pair(text: &str) -> Result<[IpAddr; 2], &'static str> {
    let both =
        text.split_once('=').and_then(|(old, new)| Some([old.parse().ok()?, new.parse().ok()?]));
    both.ok_or("write two addresses, as in 127.0.0.1=10.0.0.21")
}

pub(in crate::cli) fn run(args: &ImportArgs) -> CommandResult {
    let sources: Vec<_> = args.files.iter().map(|it| read(it)).collect::<Result<_, _>>()?;
    let mut options = Options {
        inside: args.inside.clone(),
        outside: args.outside.clone(),
        addresses: args.address.clone(),
        source_nat: args.source_nat.clone(),
        replaced: args.replace.iter().map(|it| (*it).into()).collect(),
        seed: random_seed(),
    };
    let has_rules = sources.iter().any(|it| it.format().is_ok_and(Format::is_ruleset));
    let routes = if has_rules { complete_links(&mut options)? } else { Vec::new() };
    let mut import = nearstate_import::import(&sources, &options, &ThisHost::new())?;
    let refused = import.findings.iter().filter(|it| it.outcome == Outcome::Refused).count();
    let other_way = if import.settings.is_empty() { "" } else { ", or add --partial" };
    if refused > 0 && !args.partial {
        import.settings.clear();
    }
    let checked = check(&import);
    if args.json {
        let Import { statements, findings, files, .. } = &import;
        let settings = checked.is_ok().then_some(&import.settings);
        println!(
            "{:#}",
            serde_json::json!({
                "statements": statements, "findings": findings, "settings": settings, "files": files
            })
        );
    } else {
        print_findings(&import)?;
    }
    if refused > 0 && !args.partial {
        return Err(format!(
            "settings cannot express {}: change the files{other_way}",
            counted(refused, "statement")
        )
        .into());
    }
    checked?;
    if has_rules && !import.settings.contains("\"allow ") {
        eprintln!("warning: the settings have no rule that allows a flow");
    }
    write(&import, args)?;
    if let Some(output) = args.output.as_ref().filter(|_| has_rules) {
        eprintln!("next, on the first new host and with its names of interfaces:");
        eprintln!(
            "  nearstate init --silent --settings {}{}",
            output.display(),
            init_flags(&options, &routes)
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes from this host what the flags leave out. Returns its routes, if it was asked.
fn complete_links(Options { inside, outside, .. }: &mut Options) -> Fallible<Vec<HostRoute>> {
    let is_bare = |it: &Link| it.addresses.is_empty() && it.routed.is_empty();
    if [&*inside, &*outside].iter().all(|all| !all.is_empty() && !all.iter().any(is_bare)) {
        return Ok(Vec::new());
    }
    let links = HostLink::all()?;
    let routes = HostRoute::all()?;
    let named = |it: &HostLink| Link { name: it.name.clone(), ..Link::default() };
    if outside.is_empty() {
        outside.extend(
            links
                .iter()
                .filter(|link| routes.iter().any(|it| it.dst == "default" && it.dev == link.name))
                .map(named),
        );
    }
    if inside.is_empty() {
        let others = links.iter().filter(|link| outside.iter().all(|it| it.name != link.name));
        inside.extend(others.filter(|it| it.name != "lo" && !it.addresses().is_empty()).map(named));
    }
    for (side, all) in [("inside", inside), ("outside", outside)] {
        for link in all.iter_mut().filter(|it| is_bare(it)) {
            let lacking = || {
                format!(
                    "this host has no interface {0}: give its addresses, as in {0}=10.0.0.1/24",
                    link.name
                )
            };
            link.addresses =
                links.iter().find(|it| it.name == link.name).ok_or_else(lacking)?.addresses();
            let behind = routes.iter().filter(|it| it.dev == link.name && it.gateway.is_some());
            link.routed = behind
                .filter_map(|it| {
                    it.dst.parse().or_else(|_| it.dst.parse::<IpAddr>().map(Into::into)).ok()
                })
                .collect();
            eprintln!(
                "from this host: --{side} {}={}",
                link.name,
                joined(link.addresses.iter().chain(&link.routed), ",")
            );
        }
    }
    Ok(routes)
}

fn init_flags(options: &Options, routes: &[HostRoute]) -> String {
    let mut flags = String::new();
    for (side, all) in [("inside", &options.inside), ("outside", &options.outside)] {
        for Link { name, addresses, .. } in all {
            flags += &format!(" --{side} {name}={}", joined(addresses, ","));
            flags.extend(routes.iter().filter(|it| it.dev == *name).filter_map(|it| {
                match it.dst.as_str() {
                    "default" => Some(format!(" --gateway {}", it.gateway?)),
                    other => Some(format!(" --route '{other} via {}'", it.gateway?)),
                }
            }));
        }
    }
    flags
}

/// Builds the chain, so that no settings are written that a cluster would refuse.
fn check(import: &Import) -> Fallible<()> {
    if import.settings.is_empty() {
        return Err("the files have no rule and no service that settings can have".into());
    }
    let directory = tempfile::tempdir()?;
    import
        .files
        .iter()
        .try_for_each(|(name, text)| std::fs::write(directory.path().join(name), text))?;
    let build = || -> Fallible<()> {
        let mut chain =
            ClusterDocument::parse(SettingsDocument::parse(import.settings.as_bytes())?.text())?
                .chain;
        chain.read_files(&directory.path().join("settings.toml"))?;
        Ok(Chain::new(&chain, chain.suitable_slots(1)).map(drop)?)
    };
    build().map_err(|it| {
        format!("a cluster would refuse the settings of these files: {}", with_causes(&*it)).into()
    })
}

fn write(import: &Import, args: &ImportArgs) -> Fallible<()> {
    match &args.output {
        Some(path) => {
            let mut files = NewFiles::default();
            import.files.iter().try_for_each(|(name, text)| {
                files.add(&path.with_file_name(name), text.as_bytes())
            })?;
            files.add(path, import.settings.as_bytes())?;
            files.keep();
        }
        None if args.json => {}
        None if import.files.is_empty() => print!("{}", import.settings),
        None => return Err("the long lists need files of their own: give --output".into()),
    }
    Ok(())
}

fn print_findings(import: &Import) -> std::io::Result<()> {
    let mut to = std::io::BufWriter::new(std::io::stderr());
    let mut counts = vec![counted(import.statements, "statement")];
    for (outcome, heading) in [
        (Outcome::Apart, "not about forwarded traffic"),
        (Outcome::Differs, "imported with a difference"),
        (Outcome::Refused, "refused"),
    ] {
        let mut all = Vec::from_iter(import.findings.iter().filter(|it| it.outcome == outcome));
        all.sort_by_key(|it| &it.why);
        for same in all.chunk_by(|a, b| a.why == b.why) {
            writeln!(to, "{heading}: {}", same[0].why)?;
            same.iter().try_for_each(|Finding { place, .. }| writeln!(to, "    {place}"))?;
        }
        counts.push(format!("{} {heading}", all.len()));
    }
    writeln!(to, "{}", counts.join("; "))
}
