//! Writes the files of a new node without replacing any, and starts it.

use super::Fallible;
use super::host::{HostLink, output_of};
use crate::cli::configuration::Configuration;
use crate::cli::target::{LOCAL_CONFIG, local_config};
use clap::{Args, ValueHint};
use nearstate_control::{ClusterClient, Target};
use nearstate_nf_node::config::node::{NodeConfig, PortConfig};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const UNIT: &str = "nearstate.service";
const UNIT_ADDITION: &str = "/etc/systemd/system/nearstate.service.d/interfaces.conf";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Files that are removed again, unless all of them are good.
#[derive(Default)]
pub(super) struct NewFiles(pub(super) Vec<PathBuf>);

impl NewFiles {
    /// Writes a file as a whole, for this user only.
    pub(super) fn add(&mut self, path: &Path, bytes: &[u8]) -> Fallible<()> {
        refuse_existing(path)?;
        let write = || {
            let directory = std::path::absolute(path)?.with_file_name("");
            fs::create_dir_all(&directory)?;
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(bytes)?;
            file.as_file().sync_all()?;
            file.persist_noclobber(path).map_err(|it| it.error)
        };
        write().map_err(|it| format!("{} cannot be written: {it}", path.display()))?;
        self.0.push(path.to_owned());
        Ok(())
    }

    pub(super) fn keep(mut self) {
        self.0.drain(..).for_each(|it| eprintln!("wrote {}", it.display()));
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        self.0.iter().for_each(|it| drop(fs::remove_file(it)));
    }
}

fn refuse_existing(path: &Path) -> Fallible<()> {
    let exists =
        || format!("{} exists, and stays as it is: move it away to begin anew", path.display());
    if path.symlink_metadata().is_ok() { Err(exists().into()) } else { Ok(()) }
}

/// The options that `init` and `join` share.
#[derive(Debug, Args)]
pub(super) struct InstallArgs {
    /// The new configuration; the key is written beside it. Default: $NEARSTATE_CONFIG, or
    /// /etc/nearstate/node.toml
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = "Files")]
    config: Option<PathBuf>,
    /// The directory of the node's state, on a disk
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/nearstate")]
    #[arg(value_hint = ValueHint::DirPath, help_heading = "Files")]
    state: PathBuf,
    /// Only write the files
    #[arg(long, help_heading = "Files")]
    no_start: bool,
}

/// The places of a new node's files.
pub(super) struct Installation {
    pub(super) config: PathBuf,
    pub(super) key: PathBuf,
    pub(super) state: PathBuf,
    pub(super) starts: bool,
}

impl InstallArgs {
    pub(super) fn prepare(&self) -> Fallible<Installation> {
        let config = std::path::absolute(self.config.clone().unwrap_or_else(local_config))?;
        let key = config.with_file_name("cluster.key");
        [&config, &key].into_iter().try_for_each(|it| refuse_existing(it))?;
        // Before any question is asked, or a token is used.
        NewFiles::default()
            .add(&config.with_extension("trial"), b"")
            .map_err(|it| format!("{it}; run the command as root"))?;
        Ok(Installation {
            config,
            key,
            state: std::path::absolute(&self.state)?,
            starts: !self.no_start,
        })
    }
}

/// Returns the interfaces on which a node forwards.
pub(super) fn interfaces_of(node: &NodeConfig) -> BTreeSet<String> {
    let (PortConfig::Auto { inside, outside }
    | PortConfig::AfXdp { inside, outside }
    | PortConfig::AfPacket { inside, outside }) = &node.port
    else {
        return BTreeSet::new();
    };
    let further = node.router.iter().flat_map(|it| &it.attachments).flat_map(|it| &it.interface);
    further
        .filter(|it| !["inside", "outside"].contains(&it.as_str()))
        .chain([inside, outside])
        .filter(|it| !it.is_empty())
        .cloned()
        .collect()
}

impl Installation {
    pub(super) fn check_interfaces<'a>(
        &self,
        mut names: impl Iterator<Item = &'a String>,
    ) -> Fallible<()> {
        let links = HostLink::all()?;
        match names.find(|name| self.starts && links.iter().all(|it| it.name != **name)) {
            Some(name) => Err(format!(
                "this host has no interface {name}: name its own with --inside and --outside"
            )
            .into()),
            None => Ok(()),
        }
    }

    /// Writes the configuration beside the other files, and keeps all if a node can use them.
    pub(super) fn write(&self, mut files: NewFiles, text: &str) -> Fallible<NodeConfig> {
        files.add(&self.config, text.as_bytes())?;
        let read =
            Configuration::read_with_files(&self.config).and_then(|it| it.check().map(|()| it));
        let read = read.map_err(|it| {
            format!("nothing was written: {}", std::error::Error::source(&it).unwrap_or(&it))
        })?;
        let node = read.node.on_this_host()?;
        self.check_interfaces(interfaces_of(&node).iter())?;
        refuse_existing(&self.state.join(format!("{}.{}.disk", node.cluster, node.name)))?;
        for address in
            node.api.iter().map(|it| it.listen).chain([node.listen]).filter(|_| self.starts)
        {
            std::net::TcpListener::bind(address).map_err(|it| {
                format!(
                    "the node could not listen at {address}: {it}; free it, or add \
                 --no-start and edit the file"
                )
            })?;
        }
        read.warnings().iter().for_each(|it| eprintln!("warning: {it}"));
        files.keep();
        Ok(node)
    }

    /// Starts the node, and returns a client once it serves.
    pub(super) async fn start(&self, node: &NodeConfig) -> Fallible<ClusterClient> {
        let interfaces = interfaces_of(node);
        interfaces
            .iter()
            .try_for_each(|it| output_of("ip", &["link", "set", "dev", it, "up"], "").map(drop))?;
        let has_unit = self.config == Path::new(LOCAL_CONFIG)
            && Path::new("/run/systemd/system").exists()
            && output_of("systemctl", &["cat", UNIT], "").is_ok();
        let log = self.state.join(format!("{}.log", node.name));
        let mut child = if has_unit {
            start_unit(&interfaces).map(|()| None)?
        } else {
            Some(self.spawn(&log)?)
        };
        let client = ClusterClient::new(Target::of_node(node));
        let began = Instant::now();
        while nearstate_api::server_url_of(&client, &node.name).await.is_none() {
            if child.as_mut().is_some_and(|it| !matches!(it.try_wait(), Ok(None)))
                || began.elapsed() > START_TIMEOUT
            {
                let log = if has_unit {
                    format!("`journalctl -u {UNIT}`")
                } else {
                    log.display().to_string()
                };
                return Err(format!(
                    "the files are written, but the node does not serve: see {log}, and \
                     run `nearstate doctor`"
                )
                .into());
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
        match child {
            None => println!("{} runs as {UNIT}", node.name),
            Some(child) => println!(
                "{} runs as process {}, with the log {}; no service starts it again",
                node.name,
                child.id(),
                log.display()
            ),
        }
        Ok(client)
    }

    fn spawn(&self, log: &Path) -> Fallible<Child> {
        std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), 0o700)
            .create(&self.state)?;
        let log = File::options().create(true).append(true).mode(0o600).open(log)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", "--config"]).arg(&self.config).process_group(0);
        Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }
}

fn start_unit(interfaces: &BTreeSet<String>) -> Fallible<()> {
    // Nothing else sets interfaces without addresses up after a reboot.
    if !Path::new(UNIT_ADDITION).exists() {
        let lines = interfaces.iter().map(|it| format!("ExecStartPre=-ip link set dev {it} up\n"));
        let mut files = NewFiles::default();
        files.add(
            Path::new(UNIT_ADDITION),
            format!("[Service]\n{}", String::from_iter(lines)).as_bytes(),
        )?;
        fs::set_permissions(UNIT_ADDITION, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        files.keep();
    }
    output_of("systemctl", &["daemon-reload"], "")?;
    output_of("systemctl", &["enable", "--now", "--no-block", UNIT], "").map(drop)
}
