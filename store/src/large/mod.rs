//! Large values: an entry may have one sparse array of bytes with 64-bit offsets.
//!
//! A transaction changes the array by a [`LargeEdit`], and a [`LargeRequest`] loads parts of it.
//! The arrays lie in the memory of each replica's machine, and not in the shared table.
//!
//! **Invariant:** The version of an entry covers its large value. A transaction with an edit must
//! put the entry, and the removal of the entry frees the value. Test:
//! `large_values_agree_with_the_model_through_edits_and_snapshots`.

pub(crate) mod area;
pub(crate) mod load;
pub(crate) mod runs;
pub(crate) mod section;

pub use crate::batch::encode_large_batch;
pub use crate::large_edit::{LargeEdit, LargeFull, LargeQuota};
pub use load::{LargeAnswer, LargeRequest};
