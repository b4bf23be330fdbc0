//! What operators and their programs use: the client, flags, JSON and logs.

mod client;
mod client_flows;
mod failures;
mod logs;
mod many_flows;
mod records;
mod released_json;
mod service_unit;
mod stalls;
mod target;
mod watch;
