//! `latency`: how long each operation takes from each site, and how long it must take.
//!
//! The [`command`] starts an [`agent`] on hosts over SSH. The agent calls the client library one operation at a time
//! ([`timing`]) and derives each call's physical limit from the placement of its keys ([`distances`]). Every sample is
//! saved ([`record`]). Deliberately not here: latency under load, which the test client measures.

pub mod agent;
pub mod command;
pub mod dataset;
mod distances;
pub mod record;
mod timing;
