//! The commands that lead from installed hosts, or from an old gateway's files, to a cluster.

pub(super) mod doctor;
pub(super) mod host;
pub(super) mod import;
mod import_files;
pub(super) mod init;
mod installation;
pub(super) mod join;
mod node_file;
mod questions;

use std::error::Error;

pub(super) type Fallible<T> = Result<T, Box<dyn Error>>;

/// Returns a seed that clients cannot guess.
fn random_seed() -> u32 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ()) as u32
}
