//! Names the public items that release 53fb18f added, and its new paths of earlier items.

mod nf_node;
mod others;
mod store;
