//! Fetches what the system shard has from other members.

pub(crate) mod maps;
pub(crate) mod settings;
