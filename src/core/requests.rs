//! The request path: one pipeline for all entry points and modes. See docs/internals/pipeline.md.
//!
//! ```text
//! datagram | batch | memcached -> decode -> [Op] -> admit -> evaluate -> store -> replicate -> commit -> reply
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `entry` | Takes requests from clients and submits them as operations |
//! | [`scan`] | Lists key names, in either protocol |
//! | `protocol` | Selects one of the next two |
//! | [`available`], [`strict`] | Route, admit, deduplicate and replicate |
//! | [`shared`] | Evaluates, stores, reads, commits and replies |
//! | [`access`] | Decides who may send requests |
//! | [`op`] | The operation, and where its reply goes |
//!
//! Imports point only down this table, which `tests/tidy.rs` checks.
//!
//! Invariant: the loss ledger counts each request exactly once, as answered, forwarded, or dropped for one reason.
//!
//! The stages differ by protocol. The default one deduplicates in a reply cache per node, evaluates under the key's
//! lock (items optimistically), keeps tombstones and commits by the write rule. The strict one has completion records
//! and a lock per partition, drops tombstones and commits at the tail.

pub mod access;
pub mod available;
mod entry;
pub mod op;
mod protocol;
pub mod scan;
pub mod shared;
pub mod strict;

pub use entry::{NodeRequest, Requests, pieces};
pub use op::{Requester, STAGE_REQUESTS};
pub use protocol::{InProgress, Protocol};
pub use shared::{Parts, RequestContext, Settings};
