//! Nodes in real networks: VLANs, further interfaces, zones, uplinks, BGP and MPLS.

mod attachments;
mod bgp;
mod edge;
mod one_interface;
mod tenants;
mod trunk;
mod zones;
