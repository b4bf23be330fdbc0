//! Tests of the pipe with stores that answer late, out of order, with errors, or not at all.

mod bad_inputs;
mod dice;
mod flow_cache;
mod fragment_bursts;
mod fragment_limits;
mod fragment_order;
mod fragments;
mod full_table;
mod hairpin;
mod model;
mod nat;
mod nat64;
mod nodes;
mod pcp_requests;
mod protocols;
mod resolver;
mod saturation;
mod scripted_store;
mod settings;
mod table;
mod tenants;
