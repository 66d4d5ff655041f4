//! What all parts of the server share: IDs, time, settings, metrics, the frames between members, and the allocator.
//!
//! It does no I/O. See "Crates" in docs/contributing.md.

pub mod allocator;
pub mod atomics;
pub mod clock;
pub mod config;
pub mod events;
pub mod ids;
pub mod inject;
pub mod limits;
pub mod metrics;
pub mod peer;
pub mod sorted;
pub mod sync;
pub mod time;
