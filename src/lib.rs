//! Violet: a replicated key-value store over UDP. See `docs/internals/architecture.md` for an overview.

#[macro_use]
extern crate violet_cli_support;

#[macro_use]
pub mod inject;

pub mod admin;
pub mod backup;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod control;
mod descriptors;
pub mod events;
pub mod ids;
pub mod limits;
pub mod local_cluster;
pub mod log;
pub mod memcached;
pub mod metrics;
pub mod node;
pub mod outbox;
pub mod peer;
pub mod replica;
pub mod requests;
pub mod server;
pub mod sim;
pub mod storage;
pub mod time;
