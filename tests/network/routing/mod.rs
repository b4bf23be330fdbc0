//! Nodes in real networks: VLANs, further interfaces, zones, uplinks and BGP.

mod attachments;
mod bgp;
mod tenants;
mod zones;
