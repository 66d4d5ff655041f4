//! The server's own state machines of `backups`, included like those in [`crate::strict`].

#![allow(
    dead_code,
    unfulfilled_lint_expectations,
    reason = "the model needs and documents less than the server"
)]

#[path = "../../src/backup/message.rs"]
pub mod message;
#[path = "../../src/backup/names.rs"]
mod names;
#[path = "../../src/backup/proof.rs"]
pub mod proof;
#[path = "../../src/backup/rollover.rs"]
pub mod rollover;
#[path = "../../src/backup/segment.rs"]
pub mod segment;

use names::to_bytes;
pub use names::{Backup, Id, LogId, Name, SegmentNumber, Size};
