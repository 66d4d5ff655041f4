//! Reads and writes result files.

mod legacy;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use violet_cli_support::text;

use crate::result::{LAYOUT, RunResult};

/// The size limit for a result file. A day of load takes half of it, and parsing up to three times the file's size in
/// memory.
const BYTES_MAX: usize = 256 << 20;
/// The size limit for a pipe or device, which must be read to find that it is too long.
const STREAM_BYTES_MAX: usize = 64 << 20;

/// The fields that identify the format of a file.
#[derive(Deserialize)]
struct Head {
    layout: Option<u32>,
    /// Only `check` writes this field.
    stages: Option<IgnoredAny>,
    /// Only `grid` writes this field.
    seconds_per_cell: Option<IgnoredAny>,
}

/// Reads one result.
///
/// # Errors
/// If the file is unreadable, invalid or of another format version. The message names the file.
pub fn read(path: &Path) -> Result<RunResult, String> {
    let bytes_max = if path.is_file() { BYTES_MAX } else { STREAM_BYTES_MAX };
    let text = text::read(path, bytes_max).map_err(|why| format!("cannot read {why}"))?;
    let of_json = |error: serde_json::Error| format!("{}: {error}", path.display());
    let head: Head = serde_json::from_str(&text).map_err(of_json)?;
    let mut result: RunResult = match head.layout {
        Some(LAYOUT) => serde_json::from_str(&text).map_err(of_json)?,
        None if head.stages.is_some() => legacy::check(&text).map_err(of_json)?,
        None if head.seconds_per_cell.is_some() => legacy::grid(&text).map_err(of_json)?,
        Some(other) => {
            return Err(format!(
                "{} has layout {other}, this program reads layout {LAYOUT}: use the version that wrote it",
                path.display()
            ));
        }
        None => {
            return Err(format!(
                "{} is not a result file: it has no \"layout\" field; use a file written by check, grid, \
                 load or run with --json",
                path.display()
            ));
        }
    };
    result.mark_faults();
    match result.phases.iter().find(|phase| !(phase.window_seconds.is_finite() && 0.0 < phase.window_seconds))
    {
        Some(phase) => Err(format!(
            "{}: phase {:?} lasts {} s; the duration must be positive",
            path.display(),
            phase.name,
            phase.window_seconds
        )),
        None => Ok(result),
    }
}

/// Checks that output files are writable before a long run. Existing files are not changed.
///
/// # Errors
/// If a file cannot be written.
pub fn check_writable<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<()> {
    for path in paths {
        let is_new = !path.exists();
        // Opening and closing a named pipe would send EOF to its reader.
        if !is_new && !path.is_file() && !path.is_dir() {
            continue;
        }
        let opened = fs::OpenOptions::new().create(true).append(true).open(path);
        opened.with_context(|| format!("cannot write {}", path.display()))?;
        if is_new {
            let _ = fs::remove_file(path);
        }
    }
    Ok(())
}

/// Writes a result file.
///
/// # Errors
/// If a file cannot be written.
pub fn write_json(path: &Path, record: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(record).context("cannot encode results")?;
    fs::write(path, text + "\n").with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_above_the_limit_is_refused() {
        let path = std::env::temp_dir().join(format!("violet-oversized-{}", std::process::id()));
        fs::File::create(&path).unwrap().set_len(BYTES_MAX as u64 + 1).unwrap();
        let message = read(&path).err();
        fs::remove_file(&path).unwrap();
        assert!(message.unwrap().ends_with("exceeds the size limit of 256 MiB"));
        #[cfg(unix)]
        assert!(read(Path::new("/dev/zero")).err().unwrap().ends_with("exceeds the size limit of 64 MiB"));
    }

    #[test]
    fn files_are_tried_and_left_as_they_are() {
        let there = std::env::temp_dir().join(format!("violet-writable-{}", std::process::id()));
        fs::write(&there, "text").unwrap();
        let new = there.with_extension("new");
        check_writable([&there, &new]).unwrap();
        assert_eq!((fs::read_to_string(&there).unwrap(), new.exists()), ("text".to_owned(), false));
        fs::remove_file(&there).unwrap();
        let nowhere = PathBuf::from("/nonexistent/x");
        assert!(
            format!("{:#}", check_writable([&nowhere]).unwrap_err())
                .starts_with("cannot write /nonexistent/x: ")
        );
    }
}
