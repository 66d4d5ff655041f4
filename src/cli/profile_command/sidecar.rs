//! `PROFILE.costs.json`: the load, settings, counters and CPU time behind a profile, for `violet-testclient flame diff`.
//!
//! It is a file of its own, because other tools read the profile. It records the profile's size, so
//! that it is ignored once another program has overwritten the profile.

use serde_json::Value;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The JSON contents of a profile's `.costs.json` file.
#[derive(Debug, PartialEq)]
pub struct Sidecar(pub(super) Value);

impl Sidecar {
    /// The path of a profile's sidecar.
    #[must_use]
    pub fn path(profile: &Path) -> PathBuf {
        profile.with_added_extension("costs.json")
    }

    /// Reads a profile's sidecar, unless it is missing or outdated.
    #[must_use]
    pub fn read(profile: &Path) -> Option<Self> {
        let value: Value = serde_json::from_slice(&fs::read(Self::path(profile)).ok()?).ok()?;
        (value["profile_bytes"] == fs::metadata(profile).ok()?.len()).then_some(Self(value))
    }

    /// Writes it beside a profile, unless that went to a pipe, a device or a link such as `/dev/stdout`.
    ///
    /// # Errors
    /// If the profile's metadata cannot be read or the sidecar cannot be written.
    pub fn write(mut self, profile: &Path) -> io::Result<()> {
        let file = fs::symlink_metadata(profile)?;
        self.0["profile_bytes"] = file.len().into();
        if file.is_file() { fs::write(Self::path(profile), format!("{:#}\n", self.0)) } else { Ok(()) }
    }
}
