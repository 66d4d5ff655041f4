//! Talks to the servers under test, and judges their replies and their liveness. The commands share it.

pub mod alive;
pub mod cluster;
pub mod formats;
pub mod judge;
pub mod watch;
