//! The test client's measurement code: the load generator, workloads that verify every reply, statistics, and the
//! benchmark against other servers.
//!
//! The generator shares the machine with the servers that it measures, so its own speed is part of every figure. All
//! code for which that holds is in this package, which is always optimised; the commands around it are not, and are
//! built in a fraction of the time. See "Build time" in `docs/internals/testing.md`.

#[macro_use]
extern crate violet_results;

pub mod access;
pub mod batch;
#[cfg(target_os = "linux")]
pub mod bench;
pub mod calm;
pub mod grid;
pub mod interrupt;
pub mod load;
pub mod machine;
pub mod names;
pub mod raw_datagram;
pub mod report;
pub mod routes;
pub mod search;
#[cfg(target_os = "linux")]
pub mod sockets;
pub mod tally;
pub mod values;
pub mod wiping;
pub mod workload;
