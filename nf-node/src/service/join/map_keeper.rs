//! Saves what the next process of a node must know of its cluster, whenever the map changes.

use super::durable_files::NodeDirectory;
use super::last_known_cluster::LastKnown;
use super::last_known_file::StateFile;
use crate::service::state::file_keeper::FileKeeper;
use nearstate_placement::Map;
use std::io;

/// The files to write.
pub(crate) struct MapFiles {
    /// Directory of a durable node. It gets each map.
    disk: Option<NodeDirectory>,
    /// Gets the members when they change.
    state: StateFile,
    /// Content of that file.
    written: LastKnown,
}

impl MapFiles {
    /// `written` is the content of the state file.
    pub(crate) fn new(disk: Option<NodeDirectory>, state: StateFile, written: LastKnown) -> Self {
        Self { disk, state, written }
    }

    fn save(&mut self, map: &Map) {
        self.disk.iter().for_each(|disk| disk.save_map(map));
        let LastKnown { boot, replaces, .. } = &self.written;
        let known = LastKnown::of_map(map, boot.clone(), replaces.clone());
        // Before the cluster is formed it has no members.
        if map.is_formed() && known != self.written {
            self.state.write(&known);
            self.written = known;
        }
    }
}

/// Saves maps in the background.
pub type MapKeeper = FileKeeper<Map>;

/// # Errors
/// If the system gives no thread.
pub(crate) fn start(mut files: MapFiles) -> io::Result<MapKeeper> {
    FileKeeper::start("map-keeper", move |map| files.save(map))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::{Member, MemberState};
    use nearstate_store::{Epoch, NodeId};

    #[test]
    fn the_newest_map_and_its_members_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let disk = NodeDirectory { path: directory.path().to_owned(), name: "n1".to_owned() };
        let state = StateFile::at(directory.path(), "n1");
        let written = LastKnown { boot: "b".to_owned(), replaces: vec![4], ..LastKnown::default() };
        let files = MapFiles::new(Some(disk.clone()), state.clone(), written);
        let keeper = start(files).unwrap();
        let member = |id, state| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: ([127, 0, 0, 1], 7000).into(),
            ports: vec!["eth0".to_owned()],
            state,
        };
        for epoch in 1..=20 {
            let members = vec![member(1, MemberState::Left), member(epoch + 1, MemberState::Alive)];
            keeper.keep(&Map { epoch: Epoch(epoch), lineage: 7, members, ..Map::unformed() });
        }
        keeper.finish();
        assert_eq!(disk.map().epoch.0, 20);
        let known = state.read().unwrap();
        assert_eq!((known.lineage, &*known.boot, &*known.replaces), (7, "b", &[4][..]));
        let names: Vec<_> = known.members.iter().map(|member| &*member.name).collect();
        assert_eq!(names, ["n21"]);
    }
}
