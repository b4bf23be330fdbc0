//! Tests of the pure parts of a fleet.

mod decisions;
mod policies;
