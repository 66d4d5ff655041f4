//! The identities and sizes that all roles share.

use serde::{Deserialize, Serialize};
use std::{fmt, io};

/// The number of a [`MemberId`](violet_base::ids::MemberId).
pub type Id = u64;
/// Numbers the segments of a log from 1. A number is never used twice, so it is also the epoch of the head.
pub type SegmentNumber = u32;
/// Fills a buffer from an offset of a copy's file. [`io::ErrorKind::ResourceBusy`] says nothing about the file; any other error
/// counts as damage.
pub type ReadCopy<'a> = &'a mut dyn FnMut(Name, usize, &mut [u8]) -> io::Result<()>;

/// A log: a member has a new one whenever the layout register activates it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// The member that writes it.
    pub master: Id,
    /// The register's epoch that began it.
    pub since: u64,
}

/// Identifies a segment. `Display` prints its file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "their types say it")]
pub struct Name {
    pub log: LogId,
    pub segment: SegmentNumber,
}

/// One process of a member that holds copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backup {
    /// The member.
    pub id: Id,
    /// Random, and new at every start.
    pub incarnation: u64,
    /// Identifies its data directory.
    pub directory: u64,
    /// How often a process has started on that directory.
    pub starts: u64,
}

/// The size of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Size {
    /// The memory that it takes.
    pub bytes: u64,
    /// The number of its keys.
    pub records: u64,
}

impl Name {
    /// Parses a segment's file name, as `Display` prints it.
    #[must_use]
    pub fn parse(file_name: &str) -> Option<Self> {
        let mut parts = file_name.strip_suffix(".segment")?.split('-');
        let mut number = |radix| u64::from_str_radix(parts.next()?, radix).ok();
        let log = LogId { master: number(16)?, since: number(16)? };
        Some(Self { log, segment: number(10)?.try_into().ok()? }).filter(|name| name.to_string() == file_name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}-{:08}.segment", self.log.master, self.log.since, self.segment)
    }
}

pub(super) fn to_bytes(value: &impl Serialize, prefix: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, prefix).expect("a vector takes any length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_file_name_is_a_segment() {
        let name = Name { log: LogId { master: u64::MAX, since: 26 }, segment: 7 };
        let text = name.to_string();
        assert_eq!(
            (text.as_str(), Name::parse(&text)),
            ("ffffffffffffffff-000000000000001a-00000007.segment", Some(name))
        );
        for other in
            [format!("{text}.bak"), format!("._{text}"), text.to_uppercase(), text.replace("00000007", "7")]
        {
            assert_eq!(Name::parse(&other), None, "{other}");
        }
    }
}
