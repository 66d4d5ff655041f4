//! Disks in memory that lose what was not fsynced. The simulator and the unit tests of the log share them.

pub mod disk;
pub mod segment_disk;
