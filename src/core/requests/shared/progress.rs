//! The state of a mutation, as completion records store it.

use violet_wire::Status;
use violet_wire::item::CONFLICT;

pub(crate) const STATE_BITS: u32 = 3;
pub(crate) const STATE_MASK: u64 = (1 << STATE_BITS) - 1;

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This node is executing it.
    Running,
    /// A completion check is running. Any other state overrides this one.
    Asking,
    /// It finished with this status.
    Done(Status),
    /// Another coordinator's write reached this replica; whether it was finished is not known.
    Replicated,
    /// Its client has acknowledged or abandoned it, so any further copy is a delayed duplicate.
    Retired,
}

/// Encodes a state for the lowest [`STATE_BITS`] of a completion record.
pub(crate) fn encode(progress: Progress) -> u64 {
    match progress {
        Progress::Running => 1,
        Progress::Asking => 2,
        Progress::Replicated => 3,
        Progress::Done(Status::Success) => 4,
        Progress::Done(Status::NoSuchKey) => 5,
        Progress::Done(Status::OutOfSpace) => 6,
        Progress::Done(CONFLICT) => 0,
        // No mutation ends with another status. If a peer reports one, retries are dropped.
        Progress::Done(_) | Progress::Retired => 7,
    }
}

pub(crate) fn decode(record: u64) -> Progress {
    match record & STATE_MASK {
        0 => Progress::Done(CONFLICT),
        1 => Progress::Running,
        2 => Progress::Asking,
        3 => Progress::Replicated,
        4 => Progress::Done(Status::Success),
        5 => Progress::Done(Status::NoSuchKey),
        6 => Progress::Done(Status::OutOfSpace),
        _ => Progress::Retired,
    }
}
