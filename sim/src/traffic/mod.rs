//! Packets that hosts exchange through a simulated cluster, and the settings that they meet.

pub(crate) mod alerts;
pub(crate) mod edge_peers;
pub(crate) mod fragments;
pub(crate) mod frame_view;
pub(crate) mod packet_settings;
pub(crate) mod recording;
pub(crate) mod reference_node;
pub(crate) mod reports;
pub(crate) mod streams;
pub(crate) mod test_flows;
pub(crate) mod wires;
