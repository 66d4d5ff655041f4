//! Renders a profile in a child process, so that the memory for symbols is bounded and is all returned.
//!
//! The node runs its own binary as `violet profile`, without a shell or a file. The child reads the raw profile on
//! stdin, and writes a line with the warning and then the body on stdout. It names inlined functions only if the node
//! has memory to spare for that. The node polls the child's RSS, kills it at a limit, and then retries with the symbol
//! table alone. An rlimit would not do: it counts the address space that the allocator reserves, but not mapped files.

use super::objects::own_program;
use super::{Format, Profile, Raw, RenderError, render};
use crate::system::cgroup;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use violet_cli_support::process;

/// The hidden flag of `violet profile` that makes it this child. Its value is the memory for debug information.
pub const CHILD_FLAG: &str = "for-node";

/// The node and the child together may exceed `memory-mib` by this much. The chart's default pod has 94 MiB more.
const HEADROOM_BYTES: u64 = 74 << 20;
/// Left free below a cgroup's limit, for socket buffers and for growth between two polls.
const CGROUP_MARGIN_BYTES: u64 = 32 << 20;
/// The RSS that a child may always have. It is enough for the symbol table, even of a debug build.
const CHILD_BYTES_MIN: u64 = 48 << 20;
/// The limit on the child's output, which the node buffers.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
const ERROR_BYTES_MAX: u64 = 1 << 10;
/// The child's timeout. It needs about a second of CPU time, but has a low priority.
pub const CHILD_TIME_MAX: Duration = Duration::from_secs(60);
/// The time limit of the child process once the node is stopping or the profile is displaced.
const STOPPING_TIME_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The child's nice value, which gives it about a tenth of a contended core.
const NICENESS: i32 = 10;

/// Starts the child process. Only the `violet` binary may use one.
#[derive(Clone, Copy, Debug)]
pub struct Symbolizer {
    /// The node's `memory-mib`, in bytes.
    pub memory_bytes: u64,
}

/// Why the child gave no profile.
#[derive(Debug, thiserror::Error)]
pub(in crate::admin) enum ChildError {
    #[error("cannot run the process that resolves symbols: {0}")]
    Io(#[from] io::Error),
    #[error("resolving symbols needs more than {} MiB of memory", .0 >> 20)]
    Memory(u64),
    #[error("resolving symbols timed out")]
    Timeout,
    #[error("the profile is larger than {} MiB", OUTPUT_BYTES_MAX >> 20)]
    TooLarge,
    #[error("the process that resolves symbols failed ({0}): {1}")]
    Failed(ExitStatus, String),
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    rss_bytes: u64,
    time: Duration,
}

impl Symbolizer {
    pub(super) fn render(
        self,
        raw: &Raw,
        format: Format,
        is_stopping: impl Fn() -> bool,
    ) -> Result<Profile, ChildError> {
        let input = raw.to_string();
        let attempt = |debug_bytes: u64| {
            let mut command = Command::new(own_program());
            command.arg0("violet").args(["profile", "--input=-", "--format", format.name()]);
            command.arg(format!("--{CHILD_FLAG}={debug_bytes}")).env_remove("RUST_BACKTRACE");
            command.args(raw.subject.as_ref().map(|subject| format!("--subject={subject}")));
            let limits = Limits { rss_bytes: CHILD_BYTES_MIN + debug_bytes, time: CHILD_TIME_MAX };
            run(&mut command, input.as_bytes(), limits, &is_stopping)
        };
        let limit = cgroup::memory_limit(Path::new("/")).map(|limit| limit.bytes);
        let debug_bytes = self.debug_bytes(limit, process::rss_bytes(std::process::id()).unwrap_or(u64::MAX));
        let mut body = match attempt(debug_bytes) {
            Err(_) if 0 < debug_bytes && !is_stopping() => attempt(0),
            result => result,
        }?;
        let end =
            body.iter().position(|byte| *byte == b'\n').ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
        let warning = (0 < end).then(|| String::from_utf8_lossy(&body[..end]).into_owned());
        body.drain(..=end);
        Ok(Profile { format, body, warning })
    }

    /// The memory that the child may use for debug information.
    fn debug_bytes(self, cgroup_limit: Option<u64>, node_rss: u64) -> u64 {
        let in_cgroup = cgroup_limit.map_or(u64::MAX, |limit| limit.saturating_sub(CGROUP_MARGIN_BYTES));
        (self.memory_bytes + HEADROOM_BYTES)
            .min(in_cgroup)
            .saturating_sub(node_rss)
            .saturating_sub(CHILD_BYTES_MIN)
    }
}

/// The child's side: returns what it must write on stdout.
///
/// # Errors
/// [`RenderError`] if another build took the profile.
pub fn answer_node(raw: &Raw, format: Format, debug_memory_bytes: u64) -> Result<Vec<u8>, RenderError> {
    // The low priority and the OOM score only add protection for the node, so a sandbox may refuse them.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let Profile { mut body, warning, .. } = render(raw, format, Some(&own_program()), debug_memory_bytes)?;
    body.splice(..0, warning.unwrap_or_default().bytes().chain([b'\n']));
    Ok(body)
}

/// Returns the command's output. The child has been reaped when this returns.
fn run(
    command: &mut Command,
    input: &[u8],
    limits: Limits,
    is_stopping: impl Fn() -> bool,
) -> Result<Vec<u8>, ChildError> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut stdin, stdout), stderr) = pipes.expect("all three are piped");
    let exchange = move || -> io::Result<(Vec<u8>, Vec<u8>)> {
        // If the child has exited early, its status says why.
        let _ = stdin.write_all(input);
        drop(stdin);
        let (mut output, mut error) = (Vec::new(), Vec::new());
        stdout.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output)?;
        stderr.take(ERROR_BYTES_MAX).read_to_end(&mut error)?;
        Ok((output, error))
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("v-profile".into()).spawn_scoped(scope, exchange);
        let status = supervise(&mut child, limits, is_stopping);
        // Neither call has an effect on a child that has been reaped.
        let _ = (child.kill(), child.wait());
        let (output, error) = thread?.join().expect("the exchange does not panic")?;
        match status? {
            _ if OUTPUT_BYTES_MAX < output.len() as u64 => Err(ChildError::TooLarge),
            status if status.success() => Ok(output),
            status => Err(ChildError::Failed(status, String::from_utf8_lossy(&error).trim().to_owned())),
        }
    })
}

/// Waits until the child exits or exceeds a limit.
fn supervise(
    child: &mut Child,
    limits: Limits,
    is_stopping: impl Fn() -> bool,
) -> Result<ExitStatus, ChildError> {
    let mut deadline = Instant::now() + limits.time;
    let own_command_line = process::read(std::process::id(), "cmdline");
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        // Until its exec is complete, the child shares this process's memory and reports that.
        let has_started = process::read(child.id(), "cmdline") != own_command_line;
        if has_started && process::rss_bytes(child.id()).is_some_and(|rss| limits.rss_bytes < rss) {
            return Err(ChildError::Memory(limits.rss_bytes));
        }
        if is_stopping() {
            deadline = deadline.min(Instant::now() + STOPPING_TIME_MAX);
        }
        if deadline <= Instant::now() {
            return Err(ChildError::Timeout);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    const AMPLE: Limits = Limits { rss_bytes: u64::MAX, time: Duration::from_secs(600) };

    fn check(script: &str, limits: Limits, is_stopping: bool) -> String {
        match run(Command::new("sh").args(["-c", script]), b"input", limits, || is_stopping) {
            Ok(output) => String::from_utf8(output).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_child_is_ended_at_each_limit() {
        assert_eq!(check("cat", AMPLE, false), "input");
        assert!(check("echo why >&2; exit 2", AMPLE, false).ends_with("failed (exit status: 2): why"));
        assert!(check("exec sleep 600", Limits { rss_bytes: 1, ..AMPLE }, false).contains("MiB of memory"));
        assert!(
            check("exec sleep 600", Limits { time: Duration::ZERO, ..AMPLE }, false).ends_with("timed out")
        );
        assert!(check("exec sleep 600", AMPLE, true).ends_with("timed out"));
        assert_eq!(check("exec cat /dev/zero", AMPLE, false), "the profile is larger than 16 MiB");
    }

    #[test]
    fn debug_information_gets_only_spare_memory() {
        let mib = |limit: Option<u64>, rss: u64| {
            Symbolizer { memory_bytes: 418 << 20 }.debug_bytes(limit.map(|mib| mib << 20), rss << 20) >> 20
        };
        assert_eq!([mib(None, 20), mib(None, 418), mib(None, 470)], [424, 26, 0]);
        assert_eq!([mib(Some(512), 418), mib(Some(460), 418), mib(Some(4_096), 418)], [14, 0, 26]);
    }
}
