//! Finds the cluster that a node was in before: its mark, and its last known members. Nodes with
//! and without logs on a disk use this.
//!
//! Marks in memory are lost when the host restarts. The state file then shows that there was a
//! mark, and the node makes it again. If the host has not restarted, an operator has removed the
//! marks to start anew, and the state file only tells where members may be. The edge: reads and
//! writes these files.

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
    /// The node's name.
    name: String,
}

impl EarlierCluster {
    /// Reads the files, and restores a mark that was lost when the host restarted.
    ///
    /// # Errors
    /// If a mark cannot be read, or not be made again.
    pub(crate) fn of(config: &NodeConfig) -> Result<Self, NodeError> {
        let file = StateFile::of(config);
        let boot = world::boot_id();
        let marks = Marks::of(config);
        let mut last = file.read().filter(|_| !mutant::is(Mutant::MarksInMemory));
        let mut mark = marks.lineage()?;
        if let Some(known) = last.as_mut().filter(|known| known.boot != boot) {
            if mark.is_none() && world::is_in_memory(config.lasting_directory()) {
                tracing::info!("this host has restarted; the node was a member before");
                marks.mark_as_member(known.lineage, &[])?;
                mark = marks.lineage()?;
            }
            known.boot.clone_from(&boot);
            file.write(known);
        }
        let is_of_mark = |last: &LastKnown| mark.as_ref().is_none_or(|it| it.0 == last.lineage);
        let last = last.filter(is_of_mark);
        Ok(Self { file, boot, mark, last, name: config.name.clone() })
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

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"
        cluster = "c"
        name = "n1"
        listen = "127.0.0.1:0"
        directory = "/dev/shm"
        start = { form = { shards = 1 } }
        port = { kind = "shm", path = "ring" }
        [chain]
        functions = ["firewall"]
    "#;

    /// Restarts a node that keeps its files in memory, which is emptied in between.
    #[test]
    fn a_mark_is_restored_after_a_restart_of_the_host_but_not_after_an_operator_removed_it() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        assert!(world::is_in_memory(memory.path()), "/dev/shm is no tmpfs");
        let config = NodeConfig {
            directory: memory.path().to_owned(),
            state_directory: Some(disk.path().to_owned()),
            ..NodeConfig::parse(CONFIG).unwrap()
        };
        let first = EarlierCluster::of(&config).unwrap();
        assert!(first.mark.is_none() && first.last.is_none());
        let member = |name: &str, port| Neighbour {
            name: name.to_owned(),
            address: ([192, 0, 2, 1], port).into(),
        };
        let known = LastKnown {
            lineage: 7,
            boot: first.boot,
            replaces: vec![3],
            members: vec![member("n1", 1), member("n2", 2)],
        };
        first.file.write(&known);

        // The host has not restarted: an operator has removed the mark.
        let emptied = EarlierCluster::of(&config).unwrap();
        assert!(emptied.former().is_none(), "it starts anew");
        assert_eq!(emptied.others().collect::<Vec<_>>(), [&member("n2", 2)]);
        assert_eq!(emptied.replaced(), [7, 3]);

        first.file.write(&LastKnown { boot: "another start".to_owned(), ..known });
        let restarted = EarlierCluster::of(&config).unwrap();
        let former = FormerCluster { lineage: 7, others: Some(vec![member("n2", 2)]) };
        assert_eq!(restarted.former(), Some(former.clone()));
        // The mark is in the directory again, where an operator may remove it.
        assert_eq!(EarlierCluster::of(&config).unwrap().former(), Some(former));
        std::fs::remove_file(restarted.mark.unwrap().1).unwrap();
        assert!(EarlierCluster::of(&config).unwrap().former().is_none());
    }
}
