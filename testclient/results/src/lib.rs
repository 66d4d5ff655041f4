//! The format of result files, and the statistics and reports computed from them.
//!
//! Two tools use this crate: the test client writes results, and the testbed collects them from many hosts.
//! Deliberately not here: generating load, and talking to servers.

#[macro_use]
mod terminal;

pub mod access;
pub mod cell;
pub mod escape;
pub mod experiment;
pub mod fake;
pub mod faults;
pub mod findings;
pub mod packed;
pub mod page;
pub mod periods;
pub mod reach;
pub mod reports;
pub mod result;
pub mod result_file;
pub mod spread;
pub mod statistics;
pub mod table;
pub mod verdict;
pub mod words;
