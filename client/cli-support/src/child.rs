//! Programs of violet that another one starts.

use std::ffi::OsStr;
use std::process::Command;

/// A command with a process group of its own, since the terminal's Ctrl-C is for the program that starts it, and without the
/// caller's settings of violet, which are about another cluster.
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
