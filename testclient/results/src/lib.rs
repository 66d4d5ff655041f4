//! What came of measuring: results as their files hold them, and the figures that are read from them.
//!
//! Both tools stand on it: the test client writes results, and the testbed brings them home from many hosts. Deliberately
//! not here: making load, and talking to servers.

#[macro_use]
mod terminal;

pub mod cell;
pub mod escape;
pub mod fake;
pub mod findings;
pub mod packed;
pub mod page;
pub mod reach;
pub mod reports;
pub mod result;
pub mod result_file;
pub mod spread;
pub mod statistics;
pub mod table;
pub mod words;
