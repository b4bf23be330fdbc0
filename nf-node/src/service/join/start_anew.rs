//! An operator's permission for a node to start without the cluster that it was in.
//!
//! The permission is a file beside the last known members, so it survives a new container. It holds
//! until the node is in a cluster again, and for no later start. A node with it still joins a
//! cluster that answers. The edge: connects, and writes the file.

use super::durable_files::NodeDirectory;
use super::form::Marks;
use super::form_or_join::Finding;
use super::last_known_file::StateFile;
use super::member_search;
use crate::config::node::{Durability, NodeConfig};
use crate::service::state::error::NodeError;
use nearstate_placement::messages::questions::Question;
use nearstate_store::ClusterKey;
use nearstate_store::host::world;
use nearstate_store::server::client::Wanted;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Lets a node forget its cluster, and form or join a new one. A founder that waits notices that by
/// itself. Returns the file with the permission.
///
/// # Errors
/// If the node runs as a member, has its state on a disk, or its files cannot be written.
pub async fn start_anew(config: &NodeConfig) -> Result<PathBuf, NodeError> {
    // The place of the state file depends on the file system of this directory, which is missing
    // in a new container and after a restart of the host.
    let lasting = config.lasting_directory();
    world::files(lasting, true)
        .map_err(|source| NodeError::Directory { path: lasting.to_owned(), source })?;
    let file = StateFile::of(config);
    if let Some(address) = running_member(config, &file).await? {
        return Err(NodeError::IsMember(address));
    }
    let disk = NodeDirectory::of(config).path;
    let has_identity = world::names(&disk).is_ok_and(|all| all.iter().any(|it| it == "identity"));
    if config.durability == Durability::Disk && has_identity {
        return Err(NodeError::HasState(disk));
    }
    let path = file.permit()?;
    Marks::of(config).remove();
    Ok(path)
}

/// Returns the address at which the node answers as a member, if it does.
async fn running_member(
    config: &NodeConfig,
    file: &StateFile,
) -> Result<Option<SocketAddr>, NodeError> {
    let key = config.key_file.as_deref().map(ClusterKey::read).transpose()?;
    let cluster = Wanted { cluster: config.cluster_id(), lineage: 0, key };
    let known = file.read().unwrap_or_default().members.into_iter();
    let mut addresses: BTreeSet<_> =
        known.filter(|member| member.name == config.name).map(|member| member.address).collect();
    if config.has_listen_address() && config.listen.port() != 0 {
        addresses.insert(config.listen);
    }
    let question = Question::Presence { from: None };
    let findings = member_search::ask_all(&cluster, &addresses, &question).await;
    let is_own = |found: &Finding| matches!(found, Finding::Member(it) if it.name == config.name);
    Ok(findings.iter().find(|(_, found)| is_own(found)).map(|(address, _)| *address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::test_node::{self, FIREWALL};

    #[tokio::test]
    async fn the_permission_reaches_a_node_that_has_not_made_its_directory_yet() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let disk = tempfile::tempdir().unwrap();
        let config = NodeConfig {
            directory: memory.path().join("missing"),
            state_directory: Some(disk.path().to_owned()),
            ..test_node::config(FIREWALL)
        };
        let permission = start_anew(&config).await.unwrap();
        assert_eq!(permission.parent(), Some(disk.path()));
        assert!(StateFile::of(&config).has_permission());
    }
}
