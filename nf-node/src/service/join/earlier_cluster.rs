//! Finds the cluster that a node was in before: its mark, and its last known members. Nodes with
//! and without logs on a disk use this.
//!
//! Marks in memory are lost when the host restarts, and in a new container. The state file then
//! shows that there was a mark, and the node makes it again. Only an operator lets a node start
//! anew: by [`super::start_anew`], or by removing the marks, which leaves the sentinel beside them.
//! The state file then only tells where members may be. The edge: reads and writes these files.

use super::form::Marks;
use super::form_or_join::FormerCluster;
use super::last_known_cluster::LastKnown;
use super::last_known_file::StateFile;
use crate::config::node::NodeConfig;
use crate::service::state::error::NodeError;
use nearstate_placement::messages::questions::Neighbour;
use nearstate_store::host::world;
use nearstate_store::mutant::{self, Mutant};
use std::path::PathBuf;

/// The cluster that a node was in before.
#[derive(Clone, Debug)]
pub(crate) struct EarlierCluster {
    pub(crate) file: StateFile,
    /// Identifies the present boot of the host.
    pub(crate) boot: String,
    /// The lineage of the cluster, and the path of the mark that has it.
    pub(crate) mark: Option<(u64, PathBuf)>,
    /// The last known members. Without a mark, their cluster may have ended.
    pub(crate) last: Option<LastKnown>,
    /// Whether an operator has permitted the node to start anew.
    pub(crate) starts_anew: bool,
    /// The node's name.
    name: String,
}

impl EarlierCluster {
    /// Reads the files, and restores a mark that was lost with all files in memory.
    ///
    /// # Errors
    /// If a mark cannot be read, or not be made again.
    pub(crate) fn of(config: &NodeConfig) -> Result<Self, NodeError> {
        let file = StateFile::of(config);
        let boot = world::boot_id();
        let marks = Marks::of(config);
        let mut last = file.read().filter(|_| !mutant::is(Mutant::MarksInMemory));
        let starts_anew = file.has_permission();
        if starts_anew {
            tracing::warn!("`nearstate start-anew` was run: this node forgets its earlier cluster");
            marks.remove();
        }
        let mut mark = marks.lineage()?;
        if outlasts_marks(config, &file) && !marks.has_sentinel() && !starts_anew {
            if let (None, Some(known)) = (&mark, &last) {
                tracing::info!(
                    "`directory` was emptied, as by a restart of the host or in a new container; \
                     the node was a member before"
                );
                marks.mark_as_member(known.lineage, &[])?;
                mark = marks.lineage()?;
            }
            if mark.is_some() {
                marks.write_sentinel();
            }
        }
        // Release 0.2.0 needs the boot, if an operator goes back to it.
        if let Some(known) = last.as_mut().filter(|known| known.boot != boot) {
            known.boot.clone_from(&boot);
            file.write(known);
        }
        let is_of_mark = |last: &LastKnown| mark.as_ref().is_none_or(|it| it.0 == last.lineage);
        let last = last.filter(is_of_mark);
        Ok(Self { file, boot, mark, last, starts_anew, name: config.name.clone() })
    }

    /// Whether an operator has removed the mark or permitted a new start since the files were read.
    pub(crate) fn is_outdated(&self, config: &NodeConfig) -> bool {
        self.file.has_permission() != self.starts_anew
            || self.mark.is_some() && matches!(Marks::of(config).lineage(), Ok(None))
    }

    /// Returns the cluster that the node was in, if there is a mark.
    pub(crate) fn former(&self) -> Option<FormerCluster> {
        let (lineage, _) = self.mark.as_ref()?;
        let others = self.last.as_ref().map(|_| self.others().cloned().collect());
        Some(FormerCluster { lineage: *lineage, others })
    }

    /// Returns the other last known members.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Neighbour> {
        let members = self.last.iter().flat_map(|last| &last.members);
        members.filter(|member| member.name != self.name)
    }

    /// Returns the clusters that end once this node forms one: the known one, and those that it
    /// replaced.
    pub(crate) fn replaced(&self) -> Vec<u64> {
        let known = |last: &LastKnown| [&[last.lineage][..], &last.replaces].concat();
        self.last.as_ref().map(known).unwrap_or_default()
    }
}

/// Whether the state file may remain when the directory of the marks is emptied.
fn outlasts_marks(config: &NodeConfig, file: &StateFile) -> bool {
    file.directory != config.lasting_directory()
}

/// Completes the mark of a node that has just formed or joined a cluster.
pub(super) fn confirm_mark(config: &NodeConfig, file: &StateFile) {
    file.end_permission();
    if outlasts_marks(config, file) {
        Marks::of(config).write_sentinel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    fn member(name: &str, port: u16) -> Neighbour {
        Neighbour { name: name.to_owned(), address: ([192, 0, 2, 1], port).into() }
    }

    /// A former member with its marks in memory, and its state file elsewhere.
    struct Host {
        config: NodeConfig,
        memory: tempfile::TempDir,
        _disk: tempfile::TempDir,
    }

    impl Host {
        fn new() -> Self {
            let memory = tempfile::tempdir_in("/dev/shm").unwrap();
            let disk = tempfile::tempdir().unwrap();
            assert!(world::is_in_memory(memory.path()), "/dev/shm is no tmpfs");
            let config = NodeConfig {
                directory: memory.path().to_owned(),
                state_directory: Some(disk.path().to_owned()),
                ..test_node::config(FIREWALL)
            };
            let first = EarlierCluster::of(&config).unwrap();
            assert!(first.mark.is_none() && first.last.is_none());
            let members = vec![member("n1", 1), member("n2", 2)];
            first.file.write(&LastKnown {
                lineage: 7,
                boot: first.boot,
                replaces: vec![3],
                members,
            });
            Marks::of(&config).mark_as_founder(7, &[]).unwrap();
            confirm_mark(&config, &first.file);
            Self { config, memory, _disk: disk }
        }

        fn start(&self) -> EarlierCluster {
            EarlierCluster::of(&self.config).unwrap()
        }

        fn empty_memory(&self) {
            for file in std::fs::read_dir(self.memory.path()).unwrap() {
                std::fs::remove_file(file.unwrap().path()).unwrap();
            }
        }
    }

    #[test]
    fn a_mark_is_restored_in_an_emptied_directory_but_not_after_an_operator_removed_it() {
        let host = Host::new();
        host.empty_memory();
        let restarted = host.start();
        let former = FormerCluster { lineage: 7, others: Some(vec![member("n2", 2)]) };
        assert_eq!(restarted.former(), Some(former));
        assert!(!restarted.is_outdated(&host.config));

        // The mark is in the directory again, where an operator may remove it.
        std::fs::remove_file(&restarted.mark.as_ref().unwrap().1).unwrap();
        assert!(restarted.is_outdated(&host.config));
        let anew = host.start();
        assert!(anew.former().is_none() && host.start().former().is_none());
        assert_eq!(anew.others().collect::<Vec<_>>(), [&member("n2", 2)]);
        assert_eq!(anew.replaced(), [7, 3]);
    }

    #[test]
    fn the_permission_to_start_anew_survives_a_new_container_but_no_new_cluster() {
        let host = Host::new();
        let waiting = host.start();
        waiting.file.permit().unwrap();
        assert!(waiting.is_outdated(&host.config));
        assert!(host.start().former().is_none());
        host.empty_memory();
        let anew = host.start();
        assert!(anew.starts_anew && anew.former().is_none());
        confirm_mark(&host.config, &anew.file);
        host.empty_memory();
        let later = host.start();
        assert!(!later.starts_anew && later.former().is_some());
    }
}
