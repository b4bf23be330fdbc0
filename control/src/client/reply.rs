//! An answer, and the node that gave it.

use super::target::Peer;

/// An answer, and the node that gave it.
#[derive(Debug)]
pub(crate) struct Reply<A> {
    pub(crate) node: Peer,
    pub(crate) answer: A,
}
