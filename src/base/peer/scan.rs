//! What the front end of a scan asks other members. Both directions travel in a [notice](super::notice).

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Changes whenever a copy may have lost a key that still exists.
pub type Stamp = u32;

/// One of the two steps of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Describe your copies of these partitions.
    Survey(Range<u16>),
    /// List the key names in some of the copies that you described in your answer to [`Request::Survey`].
    List(ListRequest),
}

/// Which names to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRequest {
    /// The prefix that the key names must have.
    pub prefix: Vec<u8>,
    /// The partitions in ascending order, each with its stamp from the survey.
    pub copies: Vec<(u16, Stamp)>,
    /// The engine's cursor in the first partition of `copies`.
    pub position: u64,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The state of the copies.
    Survey(PartitionCoverage),
    /// The key names in the copies, up to a limit or the first copy whose stamp has changed.
    Listed(Vec<Part>),
    /// The disk did not return a name.
    Unreadable,
}

/// What one member holds of a range of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCoverage {
    /// The member's copies, by ascending partition.
    pub copies: Vec<CopyReport>,
    /// The members for which it has hints.
    pub hinted: Vec<u64>,
}

/// One member's copy of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The partition.
    pub partition: u16,
    /// How complete the copy is.
    pub coverage: Coverage,
    /// See [`Stamp`].
    pub stamp: Stamp,
    /// The root of its digest; 0 if it is empty, and in strict mode.
    pub root: u64,
}

/// Which keys of its partition a copy has, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Coverage {
    /// It knows of no write that it has missed.
    Complete,
    /// It may lack keys that another replica has.
    Partial,
    /// It may lack keys that no replica has stored.
    Lacking,
    /// It is syncing, or its member is no replica. It may still contain keys that were deleted.
    Stale,
    /// Its member saw all replicas of the partition fail.
    Orphaned,
}

impl Coverage {
    /// Whether the copy receives all deletes, so that it may be listed.
    #[must_use]
    pub fn is_current(self) -> bool {
        self <= Self::Lacking
    }
}

/// Names from one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The partition.
    pub partition: u16,
    /// The key names, in no particular order.
    pub names: Vec<Vec<u8>>,
    /// The engine's cursor, unless the copy was listed to its end.
    pub next: Option<u64>,
}
