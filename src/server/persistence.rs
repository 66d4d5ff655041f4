//! The data directory: its files, and the threads that write and read them.

pub(crate) mod backups;
pub mod data;
pub(crate) mod disk;
pub(crate) mod free_space;
pub(crate) mod progress;
pub(crate) mod readers;
