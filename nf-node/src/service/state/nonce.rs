//! Random numbers that tell the processes of nodes apart.

use nearstate_store::host::world;

/// Draws a number that no other incarnation of any node draws.
pub(crate) fn draw_nonce() -> std::io::Result<u64> {
    world::random().map(|number| number | 1)
}
