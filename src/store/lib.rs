//! Where records are kept: the storage engine, the redo log, and the segments on backups.
//!
//! It does no I/O, and hands disk tasks to its caller. See "Crates" in docs/contributing.md.

#[macro_use]
extern crate violet_base;

pub mod backup;
pub mod log;
pub mod simulated;
pub mod storage;
