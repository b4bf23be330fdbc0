//! Forms a cluster, and keeps the marks of the cluster that a node belongs to.
//!
//! An id belongs to one incarnation of a node (promise P6). A node that forms a cluster leaves a
//! mark in its directory just before its first vote. If it loses its state afterwards, it forms no
//! cluster beside that one. It joins that cluster again, or forms a replacement if no member
//! remembers it. A node that joins gets an id that the system shard never assigns twice. A durable
//! node that returns has its id already ([`super::durable_files`]). Reads and writes the mark.

use super::cluster_mark::{self, MARK_BYTES_MAX, MarkError};
use super::durable_files::{read, replace};
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use nearstate_placement::system::{SystemCommand, SystemRefusal, SystemReply};
use nearstate_store::host::files::Files as _;
use nearstate_store::host::world;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, Reply, ShardId};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Ending of the sentinel's file name; see [`Marks::has_sentinel`].
const SENTINEL: &str = "sentinel";

/// The place of a node's marks. They record which cluster the node belonged to after it has lost
/// its state. The cluster's name is not enough, because another cluster may have been formed with
/// it.
#[derive(Clone, Copy)]
pub(crate) struct Marks<'a> {
    /// The node's directory.
    pub(crate) directory: &'a Path,
    /// The cluster's name.
    pub(crate) cluster: &'a str,
    /// The node's name.
    pub(crate) name: &'a str,
}

impl<'a> Marks<'a> {
    /// Returns the place of a node's marks.
    pub(crate) fn of(config: &'a NodeConfig) -> Self {
        let directory = config.lasting_directory();
        Self { directory, cluster: &config.cluster, name: &config.name }
    }

    fn file(&self, kind: &str) -> String {
        format!("{}.{}.{kind}", self.cluster, self.name)
    }

    /// Returns the file name of a founder's mark.
    fn founder_mark(&self) -> String {
        self.file("formed")
    }

    /// Returns the file name of the mark of a node that joined.
    fn member_mark(&self) -> String {
        self.file("joined")
    }

    /// Writes the founder's mark durably, before the first vote. Replaces a mark of a cluster that
    /// is `over`.
    ///
    /// # Errors
    /// [`NodeError::FormedBefore`] or [`NodeError::JoinedBefore`] if there is a mark of another
    /// cluster, or an error if the file cannot be written.
    pub(crate) fn mark_as_founder(&self, lineage: u64, over: &[u64]) -> Result<(), NodeError> {
        self.mark(&self.founder_mark(), lineage, over)
    }

    /// Writes the mark of a node that joined, durably, unless there is a mark of this cluster.
    ///
    /// # Errors
    /// As [`Marks::mark_as_founder`].
    pub(crate) fn mark_as_member(&self, lineage: u64, over: &[u64]) -> Result<(), NodeError> {
        self.mark(&self.member_mark(), lineage, over)
    }

    fn mark(&self, name: &str, lineage: u64, over: &[u64]) -> Result<(), NodeError> {
        match self.lineage()? {
            Some((known, _)) if known == lineage => Ok(()),
            Some((known, path)) if over.contains(&known) => {
                let name = if path == self.directory.join(self.founder_mark()) {
                    self.founder_mark()
                } else {
                    self.member_mark()
                };
                let written =
                    replace(self.directory, &name, cluster_mark::encode(lineage).as_bytes());
                written.map_err(|source| NodeError::File { path, source })
            }
            Some((_, path)) => Err(self.other_mark(path)),
            None if self.create_mark(name, lineage)? => Ok(()),
            // Another process of this name has just started.
            None => Err(self.other_mark(self.directory.join(name))),
        }
    }

    fn other_mark(&self, path: PathBuf) -> NodeError {
        if path == self.directory.join(self.founder_mark()) {
            NodeError::FormedBefore(path)
        } else {
            NodeError::JoinedBefore(path)
        }
    }

    /// Removes the marks.
    pub(crate) fn remove(&self) {
        // The next start reports a mark that remains.
        for mark in [self.founder_mark(), self.member_mark()] {
            let _ = world::files(self.directory, false).and_then(|mut all| all.remove(&mark));
        }
    }

    /// Whether the directory has kept its files since the node had a mark there. An operator
    /// removes only the marks, while a new boot or a new container also loses the sentinel.
    pub(crate) fn has_sentinel(&self) -> bool {
        world::names(self.directory).is_ok_and(|names| names.contains(&self.file(SENTINEL)))
    }

    /// Writes the sentinel, an empty file. Without it the node only is more careful.
    pub(crate) fn write_sentinel(&self) {
        if let Err(error) = replace(self.directory, &self.file(SENTINEL), &[]) {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "cannot write the sentinel beside the node's mark");
        }
    }

    /// Removes the sentinel. One that remains has no effect without the last known members.
    pub(crate) fn remove_sentinel(&self) {
        let sentinel = self.file(SENTINEL);
        let _ = world::files(self.directory, false).and_then(|mut all| all.remove(&sentinel));
    }

    /// Returns the lineage of the cluster that the node belonged to, and the path of the mark.
    ///
    /// # Errors
    /// If a mark cannot be read.
    pub(crate) fn lineage(&self) -> Result<Option<(u64, PathBuf)>, NodeError> {
        for name in [self.founder_mark(), self.member_mark()] {
            let path = self.directory.join(&name);
            let bytes = match read(self.directory, &name, MARK_BYTES_MAX) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(source) => return Err(NodeError::File { path, source }),
            };
            return match cluster_mark::decode(&bytes) {
                Ok(lineage) => Ok(Some((lineage, path))),
                Err(MarkError::Version) => Err(NodeError::MarkOfAnotherVersion(path)),
                Err(MarkError::Nonsense) => Err(NodeError::NoMark(path)),
            };
        }
        Ok(None)
    }

    /// Creates a mark in one step, because an incomplete one would keep the node out. Returns
    /// `false` if there is one already.
    fn create_mark(&self, name: &str, lineage: u64) -> Result<bool, NodeError> {
        let draft = self.file("draft");
        let made = world::files(self.directory, true).and_then(|mut files| {
            // After a crash the draft may be another name of the mark.
            files.remove(&draft)?;
            files.create(&draft, 0)?;
            let written = files.write(&draft, 0, cluster_mark::encode(lineage).as_bytes());
            let synced = written.and_then(|()| files.sync(&draft));
            let made = synced.and_then(|()| files.link(&draft, name));
            // The next call removes a draft that remains.
            let _ = files.remove(&draft);
            made?;
            files.sync_names()
        });
        match made {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(source) => Err(NodeError::File { path: self.directory.join(name), source }),
        }
    }
}

/// Creates every group with this node as its only voter.
pub(crate) async fn begin_groups(store: &Store, me: NodeId, shards: u16) -> Result<(), NodeError> {
    for shard in 0..=shards {
        store
            .initialize(ShardId(shard), &[me])
            .await
            .map_err(|error| NodeError::NotFormed(error.to_string()))?;
    }
    Ok(())
}

/// Writes the first map, with which the cluster exists.
pub(crate) async fn write_first_map(store: &Store, shape: &SystemCommand) -> Result<(), NodeError> {
    let reply = store
        .propose(ShardId::SYSTEM, shape.encode())
        .await
        .map_err(|error| NodeError::NotFormed(error.to_string()))?;
    let Reply::System(bytes) = reply else {
        return Err(NodeError::NotFormed("no answer from the system shard".to_owned()));
    };
    match SystemReply::decode(&bytes) {
        // A founder that was killed while it formed the cluster does so again.
        Ok(SystemReply::Done(_) | SystemReply::Refused(SystemRefusal::AlreadyFormed)) => Ok(()),
        Ok(SystemReply::Refused(refusal)) => Err(NodeError::NotFormed(refusal.to_string())),
        Ok(SystemReply::Joined(..)) => Err(NodeError::NotFormed("a wrong answer".to_owned())),
        Err(error) => Err(NodeError::NotFormed(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::nonce::draw_nonce;

    #[test]
    fn a_node_forms_once_and_remembers_which_cluster_it_belongs_to() {
        let directory = tempfile::tempdir().unwrap();
        let node = |name| Marks { directory: directory.path(), cluster: "c", name };
        node("n1").mark_as_founder(7, &[]).unwrap();
        // The node was killed before it had formed the cluster.
        node("n1").mark_as_founder(7, &[]).unwrap();
        let again = node("n1").mark_as_founder(8, &[6]);
        assert!(matches!(again, Err(NodeError::FormedBefore(_))), "{again:?}");
        // The node returns as a member and keeps its first mark.
        node("n1").mark_as_member(7, &[]).unwrap();
        let path = |name: String| directory.path().join(name);
        assert_eq!(node("n1").lineage().unwrap(), Some((7, path(node("n1").founder_mark()))));
        assert!(!path(node("n1").member_mark()).exists());

        // A full disk has left an incomplete draft.
        std::fs::write(path(node("n2").file("draft")), "line").unwrap();
        assert_eq!(node("n2").lineage().unwrap(), None);
        node("n2").mark_as_member(7, &[]).unwrap();
        node("n2").mark_as_member(7, &[]).unwrap();
        assert_eq!(node("n2").lineage().unwrap(), Some((7, path(node("n2").member_mark()))));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2, "two marks, no draft");
        let forms = node("n2").mark_as_founder(9, &[]);
        assert!(matches!(forms, Err(NodeError::JoinedBefore(_))), "{forms:?}");
        // That cluster has ended.
        node("n2").mark_as_founder(9, &[6, 7]).unwrap();
        assert_eq!(node("n2").lineage().unwrap().unwrap().0, 9);
    }

    #[test]
    fn errors_name_a_damaged_mark() {
        let directory = tempfile::tempdir().unwrap();
        let node = Marks { directory: directory.path(), cluster: "c", name: "n1" };
        for text in ["", "lineage", "lineage-2 0", "lineage-2 x", "00000000000000ff"] {
            std::fs::write(directory.path().join(node.founder_mark()), text).unwrap();
            let error = node.lineage().unwrap_err().to_string();
            assert!(error.contains("c.n1.formed says") && error.contains("is damaged"), "{error}");
        }
        for text in ["lineage 00000000000000ff", "lineage-1 ff"] {
            std::fs::write(directory.path().join(node.founder_mark()), text).unwrap();
            let error = node.lineage().unwrap_err().to_string();
            assert!(error.contains("c.n1.formed is a mark of another version"), "{error}");
        }
    }

    #[test]
    fn two_nonces_differ() {
        assert_ne!(draw_nonce().unwrap(), draw_nonce().unwrap());
    }
}
