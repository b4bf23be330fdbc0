//! Measurements: those of `nearstate bench`, and what they share with the benchmark `packet_path`.

pub(crate) mod commits;
pub(crate) mod inspection;
pub(crate) mod locality;
pub(crate) mod machine;
