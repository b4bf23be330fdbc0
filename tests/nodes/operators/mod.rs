//! What operators and their programs use: the client, flags, JSON and logs.

mod accepted;
mod client;
mod client_flows;
mod environment;
mod failures;
mod logs;
pub(crate) mod many_flows;
mod new_owner;
mod own_function;
mod probes;
mod records;
mod released;
mod service_unit;
mod stalls;
mod target;
mod watch;
