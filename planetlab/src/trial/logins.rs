//! The login environments of the trial's hosts: each installed shell, behind start-up files as real accounts have them.

use std::path::{Path, PathBuf};

use crate::remote::quoted;

/// The login shells to test. The least POSIX-like come first, so that a small trial covers them too.
const SHELLS: [&str; 5] = ["tcsh", "fish", "zsh", "bash", "sh"];

/// Simulated start-up files, which run before the login shell.
const START_UPS: [&str; 4] = [
    r"printf 'Welcome!\nNo mail \377'; echo 'stty: not a terminal' >&2; trap 'echo Goodbye' EXIT",
    "cd /; umask 077; export PATH=/nonexistent CDPATH=.:/ TAR_OPTIONS=--to-stdout",
    "printf 'Terminal type? '; read -r _",
    "",
];

/// The shells of this machine.
pub struct Logins(Vec<PathBuf>);

impl Logins {
    /// Finds the installed shells, which always include `sh`.
    pub fn installed() -> Self {
        let find = |shell: &&str| {
            ["/bin", "/usr/bin", "/usr/local/bin"]
                .iter()
                .map(|dir| Path::new(dir).join(shell))
                .find(|it| it.exists())
        };
        Self(SHELLS.iter().filter_map(find).collect())
    }

    /// The script for sshd's `ForceCommand` on the host with this index.
    pub fn script(&self, host: usize) -> String {
        let shell = quoted(&self.0[host % self.0.len()].display().to_string());
        format!("{}\n{shell} -c \"$SSH_ORIGINAL_COMMAND\"\n", START_UPS[host % START_UPS.len()])
    }

    /// Lists the shells that a trial of `hosts` hosts uses, and those that are not installed.
    pub fn summary(&self, hosts: usize) -> String {
        let (mut used, missing): (Vec<&str>, Vec<&str>) =
            SHELLS.iter().partition(|shell| self.0.iter().any(|path| path.ends_with(shell)));
        used.truncate(hosts);
        let missing = if missing.is_empty() {
            String::new()
        } else {
            format!("; not installed: {}", missing.join(", "))
        };
        format!("login shells: {}{missing}", used.join(", "))
    }
}
