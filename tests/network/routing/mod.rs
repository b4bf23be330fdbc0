//! Nodes in real networks: VLANs, further interfaces, zones, uplinks, BGP and MPLS.

mod attachments;
mod bgp;
mod edge;
mod fabric;
mod like_frr;
mod one_interface;
mod pages;
mod tenants;
mod trunk;
mod zones;
