//! What nodes and tools exchange: control messages and backups. This folder only encodes and
//! decodes.
//!
//! [`api`] and [`store_api`] are rkyv archives, which never change after a release. [`questions`]
//! and [`backup`] are JSON text, to which later releases may add fields.

pub mod api;
pub mod backup;
pub mod backup_file;
pub mod pages;
pub mod questions;
pub mod records;
pub mod reload;
pub mod store_api;
