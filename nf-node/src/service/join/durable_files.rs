//! Files that a durable node keeps besides its logs: its identity, and the newest map that it knew.
//!
//! A node with `durability = "disk"` returns as the same member, with its id, its vote and its log
//! (promise P6). This needs all of its files. If a log is damaged or missing, or if the cluster has
//! removed the node meanwhile, the id is invalid. Then the files are set aside, and the node joins
//! as a new member, which catches up as a learner.
//!
//! The edge: reads and writes files. In simulations these are the files of a simulated host.

use super::identity_file::Life;
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::node::NodeConfig;
use crate::config::shared_settings::SharedSettings;
use crate::service::state::error::NodeError;
use crate::service::state::stopped_error::StoppedError;
use nearstate_placement::messages::api::Response;
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::ShardId;
use nearstate_store::consensus::Timing;
use nearstate_store::disk::{self, DiskConfig, Verdict};
use nearstate_store::fnv::fnv;
use nearstate_store::host::files::{Files as _, ReadFiles as _};
use nearstate_store::host::world;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Maximum size of the identity file.
const IDENTITY_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of the configuration file. It has the largest chain, and a router beside it.
const CONFIG_BYTES_MAX: u64 = 16 << 20;
/// Maximum size of the map file.
const MAP_BYTES_MAX: u64 = 8 << 20;

/// A durable node's directory.
#[derive(Clone, Debug)]
pub(crate) struct NodeDirectory {
    pub(crate) path: PathBuf,
    /// The node's name.
    pub(crate) name: String,
}

/// The state that was found in the directory.
pub(crate) enum StoredState {
    /// There is none, or a first start ended before it had an identity.
    Empty,
    /// The node can continue with this identity. The map is the newest that it knew.
    Life(Life, Map),
    /// The state is lost. Members may be at these addresses.
    Lost(Vec<SocketAddr>),
}

impl NodeDirectory {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let name = format!("{}.{}.disk", config.cluster, config.name);
        Self { path: config.lasting_directory().join(name), name: config.name.clone() }
    }

    /// Returns the settings of the store's logs. With `returning`, the logs must exist.
    pub(crate) fn logs(&self, returning: bool) -> DiskConfig {
        DiskConfig { must_exist: returning, ..DiskConfig::new(self.path.clone()) }
    }

    fn failed(path: &Path) -> impl FnOnce(io::Error) -> NodeError + '_ {
        |source| NodeError::File { path: path.to_owned(), source }
    }

    /// Checks which node used the directory, and whether all of its state is still there.
    pub(crate) fn load(&self) -> Result<StoredState, NodeError> {
        let path = self.path.join("identity");
        let text = match read(&self.path, "identity", IDENTITY_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // The identity is written before the first vote. Without it the other files are
                // useless.
                return self.clear().map(|()| StoredState::Empty);
            }
            other => other.map_err(Self::failed(&path))?,
        };
        let Some(life) = Life::decode(&text) else {
            tracing::error!(path = %path.display(), "the identity of this node cannot be read");
            return self.set_aside_damaged();
        };
        let map = self.map();
        if map.members.iter().any(|m| m.id == life.node && !m.state.is_live()) {
            tracing::warn!(id = life.node.0, "the cluster has removed this node meanwhile");
            return self.set_aside_removed();
        }
        let report = disk::verify(&self.path).map_err(NodeError::Disk)?;
        for shard in (0..=life.shards).map(ShardId) {
            if let Some(why) = log_damage(&report, shard) {
                tracing::error!(%shard, why, "the files of this node are damaged");
                return self.set_aside_damaged();
            }
        }
        Ok(StoredState::Life(life, map))
    }

    /// Sets all files aside, so that an operator can inspect them.
    pub(crate) fn set_aside_damaged(&self) -> Result<StoredState, NodeError> {
        let seeds = self.others();
        let aside = disk::set_aside(&self.path).map_err(Self::failed(&self.path))?;
        tracing::warn!(to = %aside.display(), "set old files aside; joins as a new member");
        Ok(StoredState::Lost(seeds))
    }

    /// Sets the files aside after the cluster has removed the node. They are intact, so the newest
    /// such files are enough.
    pub(crate) fn set_aside_removed(&self) -> Result<StoredState, NodeError> {
        let seeds = self.others();
        let aside = self.path.with_extension("given-up");
        world::remove_directory(&aside).map_err(Self::failed(&aside))?;
        world::rename_directory(&self.path, &aside).map_err(Self::failed(&self.path))?;
        tracing::warn!(to = %aside.display(), "set old files aside; joins as a new member");
        Ok(StoredState::Lost(seeds))
    }

    /// Returns the last known addresses of other members.
    fn others(&self) -> Vec<SocketAddr> {
        let known = |m: &&Member| m.state == MemberState::Alive && m.name != self.name;
        self.map().members.iter().filter(known).map(|member| member.address).collect()
    }

    fn clear(&self) -> Result<(), NodeError> {
        match world::names(&self.path) {
            Ok(names) if !names.is_empty() => disk::set_aside(&self.path).map(drop),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
        .and_then(|()| world::files(&self.path, true).map(drop))
        .map_err(Self::failed(&self.path))
    }

    /// Returns the newest saved map, if it can be read. It only tells where other members may be.
    pub(crate) fn map(&self) -> Map {
        let Ok(bytes) = read(&self.path, "map", MAP_BYTES_MAX) else { return Map::unformed() };
        match Response::decode(without_checksum(&bytes).unwrap_or_default()) {
            Ok(Response::Map(map)) => map,
            _ => Map::unformed(),
        }
    }

    /// Saves a map for the next start.
    pub(crate) fn save_map(&self, map: &Map) {
        let bytes = Response::Map(map.clone()).encode();
        if let Err(error) = self.replace("map", &with_checksum(bytes)) {
            // The next save may work again. Without any map the node asks its seeds.
            tracing::warn!(%error, "cannot save the map for the next start");
        }
    }

    /// Saves the node's identity durably.
    pub(crate) fn save(&self, life: &Life) -> Result<(), NodeError> {
        self.replace("identity", &life.encode()).map_err(Self::failed(&self.path))
    }

    /// Saves the configuration beside the logs. Tools that read the logs of a stopped node need to
    /// know its tables and pools.
    pub(crate) fn save_config(&self, config: &NodeConfig) -> Result<(), NodeError> {
        self.save_file("config.toml", config.to_text().into_bytes())
    }

    /// Saves a file with a checksum durably.
    pub(crate) fn save_file(&self, name: &str, content: Vec<u8>) -> Result<(), NodeError> {
        self.replace(name, &with_checksum(content)).map_err(Self::failed(&self.path))
    }

    /// Returns the content of a file of [`NodeDirectory::save_file`], if it is whole.
    pub(crate) fn load_file(&self, name: &str) -> Option<Vec<u8>> {
        Some(without_checksum(&read(&self.path, name, MAP_BYTES_MAX).ok()?)?.to_vec())
    }

    /// Returns the shared settings of the node's last process. `None` if that process saved none.
    pub(crate) fn settings(&self) -> Option<SharedSettings> {
        read_identity(&self.path).ok().map(|(_, config)| SharedSettings::of(&config))
    }

    /// Returns the timing of the node's last process. `None` if that process saved none.
    pub(crate) fn timing(&self) -> Option<Timing> {
        read_identity(&self.path).ok().map(|(_, config)| config.timing())
    }

    /// Creates the logs of shards that the cluster is about to get, and returns the identity with
    /// them. The node must not return without a log that its identity names.
    pub(crate) fn add_logs(
        &self,
        cluster: u64,
        life: Life,
        shards: u16,
    ) -> Result<Life, NodeError> {
        for shard in (life.shards + 1..=shards).map(ShardId) {
            let identity = disk::Identity {
                cluster,
                lineage: life.lineage,
                life: life.nonce,
                node: life.node,
                shard,
            };
            disk::create_log(&self.logs(false), identity).map_err(NodeError::Disk)?;
        }
        Ok(Life { shards: life.shards.max(shards), ..life })
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        replace(&self.path, name, bytes)
    }
}

/// Replaces a file durably. After a crash it has the old content or the new one.
pub(crate) fn replace(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let unfinished = format!("{name}.tmp");
    let mut files = world::files(directory, true)?;
    files.create(&unfinished, 0)?;
    files.write(&unfinished, 0, bytes)?;
    files.sync(&unfinished)?;
    files.rename(&unfinished, name)?;
    files.sync_names()
}

/// Reads the identity and the configuration from a node's directory. Changes nothing.
pub(crate) fn read_identity(directory: &Path) -> Result<(Life, NodeConfig), StoppedError> {
    let read = |name: &str, most| {
        let missing = |source| StoppedError::File { path: directory.join(name), source };
        read(directory, name, most).map_err(missing)
    };
    let text = read("identity", IDENTITY_BYTES_MAX)?;
    let unusable = |name: &str| StoppedError::Unusable(directory.join(name));
    let life = Life::decode(&text).ok_or_else(|| unusable("identity"))?;
    let text = read("config.toml", CONFIG_BYTES_MAX)?;
    let text = without_checksum(&text).ok_or_else(|| unusable("config.toml"))?;
    let text = core::str::from_utf8(text).map_err(|_| unusable("config.toml"))?;
    let mut config = NodeConfig::parse(text).map_err(|_| unusable("config.toml"))?;
    // Later releases save all keys.
    config.chain.fill_in(FoundingDefaults::V0_1);
    Ok((life, config))
}

/// Returns why a shard's log cannot be used, if it is damaged or missing.
fn log_damage(report: &disk::Report, shard: ShardId) -> Option<String> {
    let missing = || Some("its log is missing".to_owned());
    let name = shard.to_string();
    let Some(found) = report.shards.iter().find(|found| found.name == name) else {
        return missing();
    };
    match &found.verdict {
        Verdict::Unusable(disk::RecoveryError::Damaged(damage)) => Some(damage.to_string()),
        Verdict::Empty => missing(),
        // Files of another version or another node are refused when they are opened.
        Verdict::Whole | Verdict::TornTail(_) | Verdict::Unusable(_) => None,
    }
}

/// Size of the line with the checksum.
const CHECKSUM_BYTES: usize = 20;

/// Appends a line with a checksum, which TOML reads as a comment.
pub(crate) fn with_checksum(mut file: Vec<u8>) -> Vec<u8> {
    let checksum = format!("\n# {:016x}\n", fnv(&file));
    file.extend_from_slice(checksum.as_bytes());
    file
}

/// Returns the content before the checksum, if the checksum is right.
pub(crate) fn without_checksum(file: &[u8]) -> Option<&[u8]> {
    let (content, _) = file.split_at_checked(file.len().checked_sub(CHECKSUM_BYTES)?)?;
    (with_checksum(content.to_vec()) == file).then_some(content)
}

/// Reads a small file.
pub(crate) fn read(directory: &Path, name: &str, most: u64) -> io::Result<Vec<u8>> {
    world::files(directory, false)?.read(name, most)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::join::identity_file::sample;

    #[test]
    fn a_first_start_without_an_identity_leaves_no_state() {
        let directory = tempfile::tempdir().unwrap();
        let node =
            NodeDirectory { path: directory.path().join("c.n1.disk"), name: "n1".to_owned() };
        assert!(matches!(node.load().unwrap(), StoredState::Empty));
        std::fs::create_dir(node.path.join("shard-0")).unwrap();
        assert!(matches!(node.load().unwrap(), StoredState::Empty));
        assert!(!node.path.join("shard-0").exists());
        assert!(directory.path().join("c.n1.disk.damaged/shard-0").exists());
    }

    /// Each directory has a whole copy of the node's state.
    #[test]
    fn only_the_newest_files_of_a_removed_node_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let node =
            NodeDirectory { path: directory.path().join("c.n1.disk"), name: "n1".to_owned() };
        for life in ["first", "second"] {
            std::fs::create_dir(&node.path).unwrap();
            std::fs::write(node.path.join(life), "").unwrap();
            assert!(matches!(node.set_aside_removed().unwrap(), StoredState::Lost(_)));
        }
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(directory.path().join("c.n1.given-up/second").exists());
    }

    #[test]
    fn a_flipped_bit_breaks_the_checksum() {
        let file = with_checksum(b"steer-seed = 7".to_vec());
        assert_eq!(without_checksum(&file), Some(&b"steer-seed = 7"[..]));
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(without_checksum(&damaged), None, "bit {bit}");
        }
        assert_eq!(without_checksum(b"short"), None);
    }

    #[test]
    fn an_identity_without_its_logs_is_lost_and_its_files_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let node =
            NodeDirectory { path: directory.path().join("c.n1.disk"), name: "n1".to_owned() };
        for suffix in ["", "-2"] {
            assert!(matches!(node.load().unwrap(), StoredState::Empty));
            node.save(&sample()).unwrap();
            assert!(matches!(node.load().unwrap(), StoredState::Lost(seeds) if seeds.is_empty()));
            let aside = directory.path().join(format!("c.n1.disk.damaged{suffix}"));
            assert!(aside.join("identity").exists());
        }
    }
}
