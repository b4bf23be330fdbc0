//! Tests placement from outside the crate: plans, released formats, and moves between real stores.

mod plans;
mod released_formats;
mod slot_moves;
