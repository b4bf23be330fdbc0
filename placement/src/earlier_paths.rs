//! Module paths of earlier releases, so that programs that use them still compile.

pub use crate::messages::{
    api, backup as backup_messages, backup_file, questions as presence, reload, store_api,
};
pub use crate::planning::{difference, growth, membership, mover, planner, reconcile, service};
pub use crate::steering::{flow, ip_protocol as protocol, static_map, steer, steering_table};
pub use crate::system::{check, settings};
