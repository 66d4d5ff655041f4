//! Runs shell blocks on free ports, and kills whatever they leave running.

use crate::markdown::{Block, Mode};
use crate::ports;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Bounds the examples' polling loops. A page normally takes a small fraction of this.
pub const TIMEOUT: Duration = Duration::from_secs(240);
/// Allows for release builds.
pub const SLOW_TIMEOUT: Duration = Duration::from_secs(3600);
/// The nodes of `violet cluster` have their own process groups, and exit within this time of their parent.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Ten service ports and ten admin ports, or the fifteen nodes of `make run`.
const PORTS: u16 = 20;
/// Lines of output in a failure message.
const OUTPUT_LINES_MAX: usize = 80;
/// Stops at the first failure, and traces each command with its line number.
const PRELUDE: &str = "PS4='+ line $LINENO: '; set -euxo pipefail; ";

/// A process group whose leader kills it when its standard input closes. That also happens if the test is killed.
struct Group(Child);

impl Group {
    fn new() -> Self {
        let mut leader = Command::new("bash");
        leader.args(["-c", "read -r; kill -KILL -- -$$"]).stdin(Stdio::piped()).process_group(0);
        Self(leader.spawn().expect("bash is installed"))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // `wait` closes standard input first.
        let _ = self.0.wait();
    }
}

/// Runs the blocks as one script. An error ends with the script's last output.
pub fn run(blocks: &[Block], timeout: Duration) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first_port = ports::free(PORTS);
    let log_path = directory.path().join(".output");
    let log = File::create(&log_path).expect("writable");
    let group = Group::new();
    let mut bash = command(blocks, directory.path(), first_port)
        .process_group(group.0.id().cast_signed())
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a file descriptor"))
        .stderr(log)
        .spawn()
        .expect("bash is installed");
    let has_finished = poll(timeout, || bash.try_wait().expect("our child").is_some());
    drop(group);
    let status = bash.wait().expect("our child");
    // A node that is still exiting could create files while the directory is deleted.
    poll(EXIT_TIMEOUT, || !is_in_use(directory.path()));
    if status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&fs::read(log_path).expect("readable")).into_owned();
    let lines: Vec<&str> = output.lines().collect();
    let cause =
        if has_finished { format!("failed ({status})") } else { format!("timed out after {timeout:?}") };
    Err(format!(
        "the examples {cause}:\n{}",
        lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..].join("\n")
    ))
}

fn command(blocks: &[Block], directory: &Path, first_port: u16) -> Command {
    let mut script = map_ports(&script(blocks), first_port);
    let mut bash = Command::new("bash");
    bash.env_clear();
    if blocks.iter().any(|block| block.mode == Mode::Slow) {
        let inherited = std::env::vars_os().filter(|(name, _)| is_inherited(&name.to_string_lossy()));
        bash.envs(inherited).current_dir(crate::root());
        bash.env("PORT", first_port.to_string()).env("DIR", directory).env("CARGO_INSTALL_ROOT", directory);
        script = script.replace(".violet/", "\"$DIR\"/");
    } else {
        // In place of an installed Python package.
        let (python, scripts) = (crate::root().join("client/python"), directory.join(".bin"));
        fs::create_dir(&scripts).expect("writable");
        std::os::unix::fs::symlink(python.join("violet_export.py"), scripts.join("violet-export"))
            .expect("writable");
        let before =
            |name, first: &Path| format!("{}:{}", first.display(), std::env::var(name).unwrap_or_default());
        bash.env("PATH", format!("{}:{}", scripts.display(), before("PATH", crate::binaries())));
        bash.env("PYTHONPATH", before("PYTHONPATH", &python)).env("PYTHONDONTWRITEBYTECODE", "1");
        bash.env("HOME", directory).current_dir(directory);
    }
    let file = directory.join(".examples");
    fs::write(&file, script).expect("writable");
    bash.arg(file);
    bash
}

/// Slow blocks need the caller's toolchain and cache. They must not get MAKEFLAGS, which could override PORT and DIR,
/// or the variables that describe this test's package: `ring` watches those, so Cargo would rebuild everything.
fn is_inherited(name: &str) -> bool {
    !["VIOLET_", "MAKEFLAGS", "CARGO_MANIFEST_", "CARGO_PKG_"].iter().any(|prefix| name.starts_with(prefix))
}

/// Keeps each command on its line of the page, so that the trace has the page's line numbers.
fn script(blocks: &[Block]) -> String {
    let mut lines = Vec::new();
    for block in blocks {
        lines.resize(block.line - 1, String::new());
        lines.extend(block.code.lines().map(|line| match line.split_once("# prints: ") {
            Some((command, text)) => {
                format!("printed=$({command}); test \"$printed\" = '{}'", text.replace('\'', r"'\''"))
            }
            // `set -e` ignores a failure on the left of `&&`.
            None if line.contains(" && ") && !line.ends_with('\\') => {
                format!("{} || exit", line.split(" #").next().unwrap_or(line))
            }
            None => line.to_owned(),
        }));
    }
    format!("{PRELUDE}{}\n", lines.join("\n"))
}

fn map_ports(script: &str, first_port: u16) -> String {
    let map = |run: &[u8]| {
        let text = str::from_utf8(run).expect("split at ASCII digits");
        match text.parse::<u16>() {
            Ok(port @ 4410..=4419) => (first_port + (port - 4410)).to_string(),
            Ok(port @ 9410..=9419) => (first_port + PORTS / 2 + (port - 9410)).to_string(),
            _ => text.to_owned(),
        }
    };
    script
        .as_bytes()
        .chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit())
        .map(map)
        .collect()
}

/// Whether this is the working directory of any process.
fn is_in_use(directory: &Path) -> bool {
    let mut processes = fs::read_dir("/proc").expect("Linux").flatten();
    processes
        .any(|process| fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(directory)))
}

fn poll(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !is_done() {
        if timeout <= started.elapsed() {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

#[test]
fn a_failure_names_its_line() {
    for code in ["false", "false | cat", "false && true", "echo a # prints: b"] {
        let block = Block { line: 7, mode: Mode::Run, code: format!("{code}\ntrue") };
        let error = run(&[block], TIMEOUT).expect_err(code);
        assert!(error.contains("line 7") && !error.contains("line 8"), "{error}");
    }
}

#[test]
fn no_process_outlives_a_failure_or_timeout() {
    let block = |code: &str| [Block { line: 1, mode: Mode::Run, code: code.into() }];
    assert!(run(&block("sleep 600"), Duration::ZERO).unwrap_err().contains("timed out"));
    let error = run(&block("set +x; sleep 600 & echo $!; false"), TIMEOUT).unwrap_err();
    let pid: u32 = error.lines().last().unwrap().parse().unwrap();
    assert!(fs::read_link(format!("/proc/{pid}/cwd")).is_err());
}
