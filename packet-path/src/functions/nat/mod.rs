//! NAT44 and NAT64: their mappings and filters, port forwards, and requests of hosts by PCP.

pub(super) mod forwards;
pub mod mapping;
pub mod mapping_life;
pub mod nat44;
pub mod nat64;
pub mod nat_filter;
pub mod pcp;
#[cfg(test)]
pub(crate) mod test_model;
