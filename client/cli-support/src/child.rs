//! Starts Violet's programs as child processes.

use std::ffi::OsStr;
use std::process::Command;

/// Builds a command in its own process group, so that Ctrl-C reaches only the parent. It removes the `VIOLET_*`
/// environment variables, which describe another cluster.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(|name| name.as_encoded_bytes().starts_with(b"VIOLET_")).for_each(|name| {
        command.env_remove(name);
    });
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command
}
