//! Runs a POSIX script on a host whatever its login environment is.
//!
//! sshd passes a command to the login shell, which may be tcsh or fish, after start-up files that may print, read, or
//! change the directory and `PATH`. So the command is one line of short words that all shells parse alike, and markers
//! frame the script's input, output and exit status.

use super::{Output, quoted};

/// Marks the start of the script's stdout. Each marker ends a line. Stderr has its own markers, because a start-up file
/// may merge the streams.
pub const STDOUT_BEGIN: &str = "violet-testbed:stdout-begin";
const STDOUT_END: &str = "violet-testbed:stdout-end:";
const STDERR_BEGIN: &str = "violet-testbed:stderr-begin";
const STDERR_END: &str = "violet-testbed:stderr-end";
/// Marks the start of the script's input. If a start-up file execs another shell, `exit 1` keeps it from executing that
/// input.
const STDIN_BEGIN: &str = "exit 1 # violet-testbed:stdin-begin";
/// The number of empty lines sent before the input, for start-up files that prompt.
const PROMPTS_MAX: usize = 16;
/// The script bytes per command word. BSD csh rejects words above 1,024 bytes, and an escaped byte takes five.
const WORD_BYTES_MAX: usize = 200;

/// Resets the shell options, environment, umask and working directory that start-up files may have changed.
const RESET: &str = r#"set +Cefuvx
unset BASH_ENV CDPATH ENV GZIP POSIXLY_CORRECT QUOTING_STYLE TAR_OPTIONS
export LC_ALL=C PATH="/usr/bin:/bin:/usr/sbin:/sbin${PATH:+:$PATH}"
umask u+rwx
cd 2>/dev/null"#;

/// The command for the login shell. Its input must come from [`input`].
pub fn command(script: &str) -> String {
    let framed = format!(
        r#"{RESET}
until [ "$violet_line" = "{STDIN_BEGIN}" ]; do
  read -r violet_line || {{ echo "its start-up files consume standard input" >&2; exit 1; }}
done
echo {STDERR_BEGIN} >&2; echo {STDOUT_BEGIN}
/bin/sh -c {} sh
echo {STDOUT_END}$?; echo {STDERR_END} >&2"#,
        quoted(script)
    );
    let words: Vec<String> = framed.as_bytes().chunks(WORD_BYTES_MAX).map(word).collect();
    format!(r#"exec /bin/sh -c 'eval "$(printf %b "$@")"' sh {}"#, words.join(" "))
}

/// Quotes bytes, with octal escapes for those that some shell interprets within single quotes.
fn word(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b' '..=b'~' if !br"'\!".contains(byte) => char::from(*byte).to_string(),
        _ => format!("\\0{byte:03o}"),
    };
    format!("'{}'", bytes.iter().map(escape).collect::<String>())
}

/// What to send so that the script reads exactly `stdin`.
pub fn input(stdin: &[u8]) -> Vec<u8> {
    [&[b'\n'; PROMPTS_MAX], STDIN_BEGIN.as_bytes(), b"\n", stdin].concat()
}

/// How far a script got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    NotStarted,
    Started,
    Exited(i32),
}

/// Removes what the login printed before and after the script. If that never started, everything stays.
pub fn unframe(output: &mut Output) -> Progress {
    cut_before(&mut output.stderr, STDERR_BEGIN);
    cut_after(&mut output.stderr, STDERR_END);
    if !cut_before(&mut output.stdout, STDOUT_BEGIN) {
        return Progress::NotStarted;
    }
    let status =
        cut_after(&mut output.stdout, STDOUT_END).and_then(|rest| rest.split_once('\n')?.0.parse().ok());
    status.map_or(Progress::Started, Progress::Exited)
}

fn cut_before(stream: &mut Vec<u8>, marker: &str) -> bool {
    let line = format!("{marker}\n");
    let found = stream.windows(line.len()).position(|window| window == line.as_bytes());
    found.inspect(|at| drop(stream.drain(..at + line.len()))).is_some()
}

/// Truncates `stream` at the last `marker`, and returns what followed it.
fn cut_after(stream: &mut Vec<u8>, marker: &str) -> Option<String> {
    let at = stream.windows(marker.len()).rposition(|window| window == marker.as_bytes())?;
    Some(String::from_utf8_lossy(&stream.split_off(at)[marker.len()..]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::super::{HostError, SHORT_DEADLINE, outcome, process};
    use super::*;
    use std::process::Command;

    /// `login` gets the command as `$1`.
    fn check(login: &str, script: &str, stdin: &[u8]) -> Result<Output, HostError> {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("violet")).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", login, "login", &command(script)]).env("HOME", home.path());
        let ended = process::run(shell, input(stdin), SHORT_DEADLINE)?;
        outcome(ended.status, Output { stdout: ended.stdout, stderr: ended.stderr })
    }

    #[test]
    fn every_installed_shell_passes_any_text() {
        let text = "it's $HOME `x` \\ \\\\ \\c \"y\"\n!1 é %s\t".repeat(100);
        let script = format!("printf %s {}", quoted(&text));
        let line = command(&script);
        assert!(line.is_ascii() && !["\n", "!", r"\\", r"\'"].iter().any(|special| line.contains(special)));
        assert!(line.split('\'').all(|word| word.len() < 1_024));
        for shell in ["sh", "bash", "tcsh", "csh", "zsh", "fish", "ksh"] {
            if Command::new(shell).args(["-c", "exit"]).output().is_ok() {
                let output = check(&format!("{shell} -c \"$1\""), &script, b"").unwrap();
                assert!(output.stdout == text.as_bytes(), "{shell}");
            }
        }
    }

    #[test]
    fn start_up_files_change_neither_input_nor_output_nor_status() {
        let bytes: Vec<u8> = [b'\n'].into_iter().chain(0..=255).collect();
        for start_up in [
            r"printf 'Welcome\n\377'; printf 'Disk quota exceeded' >&2",
            "cd /; export PATH=/nowhere CDPATH=$HOME",
            "set -x",
            "exec 2>&1",
            &"read -r _\n".repeat(PROMPTS_MAX),
        ] {
            let login = format!("{start_up}\n/bin/sh -c \"$1\"; echo bye; echo bye >&2");
            assert_eq!(check(&login, "cd violet && exec cat", &bytes).unwrap().stdout, bytes, "{start_up}");
            let error = check(&login, "echo why >&2; exit 3", b"").unwrap_err();
            assert_eq!(error.to_string(), "command failed (3): why", "{start_up}");
        }
    }

    #[test]
    fn a_login_that_does_not_run_the_script_is_an_error() {
        let prompts = "read -r _\n".repeat(PROMPTS_MAX + 1) + "eval \"$1\"";
        for (login, said) in [
            ("echo This account has expired", "This account has expired"),
            ("exec sh", "no output"),
            (&prompts, "its start-up files consume standard input"),
        ] {
            assert_eq!(check(login, "true", b"echo executed\n"), Err(HostError::Login(said.into())));
        }
    }
}
