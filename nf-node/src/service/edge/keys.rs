//! Reads the keys of an edge's peers. Each node has them ready, since each may become the speaker.

use crate::config::node::NodeConfigError;
use crate::service::routing::read_key;
use nearstate_routing::edge::{Keys, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

#[derive(Debug, Default)]
pub(super) struct KeyRing {
    keys: Keys,
    /// Why a file cannot be read, by its name.
    faults: BTreeMap<String, String>,
}

impl KeyRing {
    /// Reads the files of a plan. A file that has become unreadable keeps its key.
    pub(super) fn read(&mut self, plan: &Plan) -> Keys {
        let peers = plan.tables.values().flat_map(|table| &table.peers);
        let files: BTreeSet<&String> = peers.filter_map(|peer| peer.key_file.as_ref()).collect();
        self.keys.retain(|file, _| files.contains(file));
        let known = core::mem::take(&mut self.faults);
        for file in files {
            let reason = match read_key(Path::new(file)) {
                Ok(key) => {
                    self.keys.insert(file.clone(), key);
                    continue;
                }
                Err(NodeConfigError::Range { expected, .. }) => expected,
                Err(other) => other.to_string(),
            };
            let fault = format!("a session needs the key file {file:?} on each node, as {reason}");
            if known.get(file) != Some(&fault) {
                tracing::error!("{fault}");
            }
            self.faults.insert(file.clone(), fault);
        }
        self.keys.clone()
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = &String> {
        self.faults.values()
    }
}
