//! Creates the directories for a node's files with access for this user only, and checks them.
//!
//! Another user that owns a directory can remove the node's marks and replace its tables. The node
//! warns about that and continues, because an administrator may have reasons.

use super::NodeError;
use crate::config::node::NodeConfig;
use nearstate_store::host::own_files;
use rustix::process::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Permission bits that let the group or all other users write.
const OTHERS_WRITE: u32 = 0o022;

/// Creates the node's directories, and checks that files can be made in them. Otherwise the fault
/// would show only after the node has an id.
///
/// # Errors
/// If one cannot be made or written to.
pub(super) fn make(config: &NodeConfig) -> Result<(), NodeError> {
    let directory = config.directory.as_path();
    let lasting = config.lasting_directory();
    make_one(directory)?;
    if lasting == directory { Ok(()) } else { make_one(lasting) }
}

fn make_one(path: &Path) -> Result<(), NodeError> {
    // The file has no name, so it cannot clash with a file of another user.
    let tried = own_files::make_directory(path).and_then(|()| tempfile::tempfile_in(path));
    tried.map_err(|source| NodeError::Directory { path: path.to_owned(), source })?;
    let found = path.symlink_metadata().and_then(|link| Ok((link, path.metadata()?)));
    let (link, directory) =
        found.map_err(|source| NodeError::Directory { path: path.to_owned(), source })?;
    let owners = [link.uid(), directory.uid()];
    if let Some(danger) = danger(owners, directory.mode(), geteuid().as_raw()) {
        tracing::warn!(
            directory = %path.display(),
            "{danger}, and could remove or replace this node's files: give it a directory that \
             belongs to its user, with mode 0700"
        );
    }
    Ok(())
}

/// Describes which other users can change the files in a directory, if any can. `owners` are those
/// of its path, which may be a link, and of the directory. `user` is that of this process.
fn danger(owners: [u32; 2], mode: u32, user: u32) -> Option<String> {
    const ROOT: u32 = 0;
    if let Some(owner) = owners.into_iter().find(|owner| ![ROOT, user].contains(owner)) {
        return Some(format!("the owner of this directory is another user (uid {owner})"));
    }
    (mode & OTHERS_WRITE != 0).then(|| "other users may write to this directory".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_private_and_its_check_leaves_no_file() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("node");
        make_one(&path).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o700);
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    }

    #[test]
    fn other_users_that_can_change_the_files_are_named() {
        for (owners, mode, expected) in [
            ([0, 0], 0o40_755, ""),
            ([7, 7], 0o40_700, ""),
            ([7, 0], 0o40_755, ""),
            ([7, 8], 0o40_700, "uid 8"),
            ([8, 7], 0o40_700, "uid 8"),
            ([7, 7], 0o40_770, "may write"),
            ([0, 0], 0o41_777, "may write"),
        ] {
            let found = danger(owners, mode, 7);
            assert_eq!(found.is_some(), !expected.is_empty(), "{owners:?} {mode:o}");
            assert!(found.unwrap_or_default().contains(expected), "{owners:?} {mode:o}");
        }
    }
}
