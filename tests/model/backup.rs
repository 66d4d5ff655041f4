//! The server's own state machines of `backups`, included like those in [`crate::strict`].

#![allow(
    dead_code,
    unfulfilled_lint_expectations,
    reason = "the model needs and documents less than the server"
)]

#[path = "../../src/store/backup/message.rs"]
pub mod message;
#[path = "../../src/store/backup/names.rs"]
mod names;
#[path = "../../src/store/backup/proof.rs"]
pub mod proof;
#[path = "../../src/store/backup/rollover.rs"]
pub mod rollover;
#[path = "../../src/store/backup/segment.rs"]
pub mod segment;

use names::to_bytes;
pub use names::{Backup, Id, LogId, Name, SegmentNumber, Size};
