//! The file of a tenant: its attachments, addresses, quotas and chain.

/// The name of the tenant that has the chain of the cluster's own settings.
pub const DEFAULT_TENANT: &str = "default";
