//! The simulator: many nodes and clients in one thread, in virtual time, from one seed.
//!
//! It drives the same core as the server, over a network and machines that fail at random (FoundationDB,
//! TigerBeetle). [`world`] is the event loop with its machines, network and clients. [`load`] is what the clients send,
//! [`faults`] is what goes wrong, and [`checks`] judge the outcome. [`runs`] combines them into seeds and scripts, and
//! [`report`] prints the results. The scripts under `scenarios/` play single cases.
//!
//! Each handler, and each step of a controller tick, is atomic, unless a [`Hold`](world::host::Hold) stops it before a lock.
//! Deliberately not here: races between two lock points, and weak memory ordering.

#[macro_use]
extern crate violet_cli_support;

pub mod checks;
pub mod command;
pub mod faults;
pub mod load;
pub mod report;
pub mod runs;
pub mod world;

pub use violet_base::inject::Bugs;
pub use violet_store::simulated::{disk, segment_disk};

/// Whether the compiler has fully optimised this crate. A plain release build saves that time.
pub const IS_OPTIMISED: bool = !matches!(env!("VIOLET_SIM_OPT_LEVEL").as_bytes(), b"0" | b"1");
