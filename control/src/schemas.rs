//! Describes the parts of reports that come from other crates, for the OpenAPI document.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use utoipa::ToSchema;

/// A member and its address.
#[derive(ToSchema)]
pub(crate) struct Neighbour {
    name: String,
    address: String,
}

/// The decision of a kernel path for one direction of a flow.
#[derive(ToSchema)]
pub(crate) struct KernelLine {
    /// The check that would leave the next packet to a packet thread, if there is one.
    fails: Option<String>,
    /// The source with which packets leave.
    source: String,
    /// The destination with which packets leave.
    destination: String,
    /// The Ethernet address of the next hop, if all checks pass.
    next_hop: Option<String>,
    /// Time since the last packet in the kernel, or since the line was written.
    idle_ms: u64,
}
