//! Names the public items that release dd67f521 added, and its new paths of earlier items.

mod nf_node;
mod others;
mod placement;
mod store;
