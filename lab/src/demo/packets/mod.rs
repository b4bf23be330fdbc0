//! The packets of a demo: read from a capture or generated, and grouped into flows.

pub(crate) mod capture;
pub(crate) mod conversation;
pub(crate) mod datagrams;
pub(crate) mod frames;
pub(crate) mod script;
pub(crate) mod traffic;
