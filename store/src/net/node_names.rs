//! The names of nodes, for the log. The store itself knows nodes only by their ids.

use crate::host::lock::lock;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The names that the program has told the store.
#[derive(Debug, Default)]
pub(crate) struct NodeNames(Mutex<BTreeMap<NodeId, String>>);

impl NodeNames {
    /// Replaces all names.
    pub(crate) fn set(&self, names: BTreeMap<NodeId, String>) {
        *lock(&self.0) = names;
    }

    /// Returns the name of a node with its id, or only the id if the name is not known yet.
    pub(crate) fn label(&self, node: NodeId) -> String {
        let names = lock(&self.0);
        names.get(&node).map_or_else(|| node.to_string(), |name| format!("{name} (id {})", node.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_its_name_once_that_is_known() {
        let names = NodeNames::default();
        assert_eq!(names.label(NodeId(4)), "node-4");
        names.set([(NodeId(4), "edge".to_owned())].into());
        assert_eq!(names.label(NodeId(4)), "edge (id 4)");
    }
}
