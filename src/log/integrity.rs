//! What a process may assume about the log that it has found.

/// How a log was found at startup, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Integrity {
    /// Every fsynced entry was read.
    #[default]
    Whole,
    /// The last batches fail verification. A power cut may have torn them, or they were damaged after their fsync.
    TornTail,
    /// Entries may be missing anywhere.
    Salvaged,
}
