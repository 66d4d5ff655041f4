//! Violet: a replicated key-value store over UDP. See `docs/internals/architecture.md` for an overview.
//!
//! This library only re-exports the crates in the folders beside it. See "Crates" in docs/contributing.md.

pub use violet_base::{clock, config, events, ids, inject, limits, metrics, peer, sorted, time};
pub use violet_core::{cluster, control, memcached, node, outbox, replica, requests};
pub use violet_server::{self as server, admin, local_cluster};
pub use violet_sim as sim;
pub use violet_store::{backup, log, storage};
