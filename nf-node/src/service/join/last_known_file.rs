//! The file in which a node keeps what it last knew of its cluster, on a disk if there is one.
//!
//! The edge: reads and writes the file, and finds a directory for it. A node that cannot write the
//! file logs that, and serves all the same.

use super::durable_files::{read, replace};
use super::last_known_cluster::{LAST_KNOWN_BYTES_MAX, LastKnown};
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use nearstate_store::fnv::fnv;
use nearstate_store::host::files::Files as _;
use nearstate_store::host::world;
use std::env::var_os;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// State directory of system services.
const SYSTEM_DIRECTORY: &str = "/var/lib/nearstate";

/// The location of the file.
#[derive(Clone, Debug)]
pub(crate) struct StateFile {
    pub(super) directory: PathBuf,
    pub(super) name: String,
}

impl StateFile {
    /// Returns the directory for the files of the settings. Beside the logs it moves with them.
    pub(crate) fn shelf(&self, config: &NodeConfig) -> PathBuf {
        if self.directory == config.lasting_directory() {
            return self.directory.join(format!("{}.{}.files", config.cluster, config.name));
        }
        self.directory.join(&self.name).with_extension("files")
    }

    /// Returns the directory, which is on a disk if the node has any there.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Finds the location of a node's file: beside its marks if they are on a disk, otherwise in
    /// the state directory. There, nodes of the same name have different files if their directories
    /// differ.
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let lasting = config.lasting_directory();
        let whole = std::path::absolute(lasting).unwrap_or_else(|_| lasting.to_owned());
        let place = fnv(whole.as_os_str().as_encoded_bytes());
        let name = format!("{}.{}.{place:016x}.last-known", config.cluster, config.name);
        if !world::is_in_memory(lasting) {
            return Self { directory: lasting.to_owned(), name };
        }
        let directory = config.state_directory.clone().unwrap_or_else(default_directory);
        if let Err(error) = try_directory(&directory, &name) {
            tracing::warn!(
                directory = %directory.display(),
                %error,
                "`state-directory` cannot be written: when this host restarts, the node will \
                 not know that it was a member; name a directory on a disk"
            );
            return Self { directory: lasting.to_owned(), name };
        }
        Self { directory, name }
    }

    #[cfg(test)]
    pub(crate) fn at(directory: &Path, name: &str) -> Self {
        Self { directory: directory.to_owned(), name: name.to_owned() }
    }

    /// Returns the path, for messages.
    pub(crate) fn path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    /// Reads the file, if there is a valid one.
    pub(crate) fn read(&self) -> Option<LastKnown> {
        match read(&self.directory, &self.name, LAST_KNOWN_BYTES_MAX) {
            Ok(bytes) => {
                let known = LastKnown::decode(&bytes);
                if known.is_none() {
                    tracing::warn!(
                        path = %self.path().display(),
                        "the file of the last known members is damaged: the node starts without it"
                    );
                }
                known
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                let path = self.path();
                tracing::warn!(path = %path.display(), %error, "cannot read the members");
                None
            }
        }
    }

    /// Replaces the content durably. If that fails, it removes the file, because old members would
    /// mislead the next start.
    pub(crate) fn write(&self, known: &LastKnown) {
        if let Err(error) = replace(&self.directory, &self.name, &known.encode()) {
            let path = self.path();
            tracing::warn!(path = %path.display(), %error, "cannot save the members");
            self.remove();
        }
    }

    fn permission_name(&self) -> String {
        format!("{}.start-anew", self.name.trim_end_matches(".last-known"))
    }

    /// Writes the permission to start anew beside this file, and returns its path.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn permit(&self) -> Result<PathBuf, NodeError> {
        let path = self.directory.join(self.permission_name());
        match replace(&self.directory, &self.permission_name(), &[]) {
            Ok(()) => Ok(path),
            Err(source) => Err(NodeError::NoPermission { path, source }),
        }
    }

    /// Whether an operator has permitted the node to start anew.
    pub(crate) fn has_permission(&self) -> bool {
        world::names(&self.directory).is_ok_and(|names| names.contains(&self.permission_name()))
    }

    /// Removes the permission durably, because it must not hold for a later start.
    pub(crate) fn end_permission(&self) {
        if !self.has_permission() {
            return;
        }
        let name = self.permission_name();
        let removed = world::files(&self.directory, false)
            .and_then(|mut files| files.remove(&name).and_then(|()| files.sync_names()));
        if let Err(error) = removed {
            let path = self.directory.join(name);
            tracing::error!(
                path = %path.display(),
                %error,
                "cannot remove the permission to start anew: remove it, or the next start may \
                 form a second cluster"
            );
        }
    }

    /// Removes the file, because its cluster has ended.
    pub(crate) fn remove(&self) {
        let removed =
            world::files(&self.directory, false).and_then(|mut files| files.remove(&self.name));
        if let Err(error) = removed {
            let path = self.path();
            tracing::warn!(path = %path.display(), %error, "cannot remove the file of the members");
        }
    }
}

/// Returns the state directory for nodes that configure none: that of the service manager,
/// otherwise the usual one of this user.
fn default_directory() -> PathBuf {
    // There may be several, with colons between them.
    let managed = var_os("STATE_DIRECTORY").and_then(|all| std::env::split_paths(&all).next());
    if let Some(managed) = managed.filter(|path| path.is_absolute()) {
        return managed;
    }
    if rustix::process::geteuid().is_root() {
        return SYSTEM_DIRECTORY.into();
    }
    let of_user = var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let of_user = of_user.or_else(|| Some(PathBuf::from(var_os("HOME")?).join(".local/state")));
    of_user.map_or_else(|| SYSTEM_DIRECTORY.into(), |state| state.join("nearstate"))
}

/// Checks that files can be made in a directory.
fn try_directory(directory: &Path, name: &str) -> io::Result<()> {
    let probe = format!(".{name}.probe");
    let mut files = world::files(directory, true)?;
    files.create(&probe, 0)?;
    files.remove(&probe)
}
