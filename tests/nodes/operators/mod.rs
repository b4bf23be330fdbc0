//! What operators and their programs use: the client, flags, JSON and logs.

mod client;
mod client_flows;
mod failures;
mod logs;
mod records;
mod released_json;
mod service_unit;
mod target;
