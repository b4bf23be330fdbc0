//! Operations on the cluster as a whole: its status, settings, size and members.

pub(crate) mod settings;
pub(crate) mod slots;
pub(crate) mod status;
pub(crate) mod upgrade;
