//! The version of Violet's programs. The published crates have their own, which follows their API.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub use git_version::git_version;

/// The release, as the workspace's manifest has it.
pub const VERSION: &str = "0.9.0";

/// The text of `--version`: the release, and the commit in a release build of a Git checkout.
///
/// Use it only in a binary crate, because a new commit recompiles the crate that names the commit.
#[cfg(feature = "cli")]
#[macro_export]
macro_rules! version_with_commit {
    () => {{
        #[cfg(debug_assertions)]
        let commit = "";
        #[cfg(not(debug_assertions))]
        let commit =
            $crate::release::git_version!(args = ["--always", "--abbrev=8", "--exclude=*"], fallback = "");
        $crate::release::with_commit(commit)
    }};
}

/// See [`version_with_commit`].
#[doc(hidden)]
#[must_use]
pub fn with_commit(commit: &str) -> &'static str {
    if commit.is_empty() { VERSION } else { format!("{VERSION} ({commit})").leak() }
}
