//! Expands a leading `~` in paths that no shell has seen: those in a file, a variable or `--flag=~/path`.
//!
//! Invariant: a path that exists as written is used as written, because it may hold a node's data.

use clap::builder::{PathBufValueParser, TypedValueParser};
use std::path::{Path, PathBuf};
use violet_cli_support::text;

/// Why a path that starts with `~` cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum HomeError {
    #[error("cannot expand '~' because HOME is not set; use an absolute path")]
    Unset,
    #[error("only '~/' is expanded; use an absolute path, or './~' for a name that starts with '~'")]
    OtherUser,
}

/// The parser of a path on the command line.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| expand(&path))
}

/// Replaces a leading `~` with `$HOME`.
pub fn expand(path: &Path) -> Result<PathBuf, HomeError> {
    if !path.as_os_str().as_encoded_bytes().starts_with(b"~") {
        return Ok(path.to_owned());
    }
    if path.symlink_metadata().is_ok() {
        let name = text::shown(&path.to_string_lossy());
        eprintln!(
            "violet: warning: using the existing ./{name}, not the home directory; move it or write ./{name}"
        );
        return Ok(path.to_owned());
    }
    let rest = path.strip_prefix("~").map_err(|_| HomeError::OtherUser)?;
    let home = std::env::var_os("HOME").filter(|home| !home.is_empty()).ok_or(HomeError::Unset)?;
    Ok(Path::new(&home).join(rest))
}
