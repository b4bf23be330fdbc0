//! The host: clocks, memory, files and doorbells, real or simulated.

pub mod clock;
pub(crate) mod directory;
pub mod doorbell;
pub mod files;
pub mod huge_pages;
pub(crate) mod lock;
mod mapping;
pub(crate) mod memory_room;
pub mod own_files;
pub mod region;
pub(crate) mod region_file;
pub(crate) mod suspension;
pub(crate) mod word_array;
pub mod world;
