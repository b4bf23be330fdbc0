//! Tests of the kernel path with a real pipe and a real router. The kernel runs the program on
//! single frames (`BPF_PROG_TEST_RUN`), so no frame reaches an interface.

mod captures;
mod checks;
pub(crate) mod comparison;
mod detours;
mod flow_map;
mod gates;
mod generated;
pub(crate) mod kernel;
mod long_frames;
mod neighbours;
pub(crate) mod node;
pub(crate) mod talk;
mod tenants;
mod writer_rig;
mod young_lines;
