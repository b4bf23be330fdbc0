//! The list of tenants, and the pages that only a tenant has.

pub(in crate::dashboard) mod file;
pub(in crate::dashboard) mod forms;
pub(in crate::dashboard) mod list;
pub(in crate::dashboard) mod overview;
pub(in crate::dashboard) mod usage;
