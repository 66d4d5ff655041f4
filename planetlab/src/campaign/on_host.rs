//! Controls a test client run on one host over SSH: starts it detached, polls it, stops it, and downloads its results.
//!
//! The host keeps the run's files in `DIR/runs/ID`: the plan, the test client's output and result, a PID file, the exit
//! status, and the reason if the run was stopped. The run enforces its own time limit, even if the caller has gone. To
//! guard against PID reuse, a process is signalled only if it still has the recorded start time. The signal reaches its
//! whole session, which contains only this run.

use std::time::Duration;

use super::record::Ending;
use crate::inventory::Host;
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, interrupt, owner, quoted};

/// How long one poll waits on the host for the run to finish.
const WATCH_SECONDS: u64 = 20;
/// The same, in a command that must stop the run when it is interrupted.
const WATCH_INTERRUPTIBLE_SECONDS: u64 = 3;
/// The timeout for downloading a result: enough for a few megabytes over a slow link.
const FETCH_MAX: Duration = Duration::from_secs(300);
/// A host is given up after this many failed polls in a row.
const FAILED_POLLS_MAX: u32 = 6;
/// The test client's progress lines are truncated to this length.
const LINE_CHARS_MAX: usize = 200;
/// The time between SIGTERM and SIGKILL, in which the test client can write its result.
const END_SECONDS: u64 = 30;

/// The parameters of a test client run on a host.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    /// Name of the run.
    pub id: String,
    /// The contents of a local plan file; empty for a built-in plan.
    pub plan_text: Vec<u8>,
    /// The agents' secret, or empty. It is the test client's standard input, so it is in no file or process list.
    pub token: String,
    /// The test client's arguments.
    pub words: Vec<String>,
    /// The test client's path on the host.
    pub program: String,
    /// The run's time limit.
    pub limit: Duration,
}

/// The outcome and files of a run, as downloaded from a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOutput {
    /// The outcome; `Ending::Open` while the run is in progress.
    pub ending: Ending,
    /// The contents of `result.json`; empty if it is missing or the run is in progress.
    pub result: Vec<u8>,
    /// The last 64 KiB of the test client's output.
    pub out: Vec<u8>,
}

/// Shell functions for the scripts. `is_there RUN` tests whether the process recorded in the folder RUN is alive, and
/// sets `pid` and `owner`. Zombies count as dead, because PID 1 does not reap them on some hosts. `runs DIR` prints the
/// runs in progress, without their agents.
pub const FUNCTIONS: &str = r#"
is_there() {
  [ -r "$1/process" ] && read -r pid start owner <"$1/process" && [ -n "$start" ] || return 1
  set -- $(sed 's/.*) //' "/proc/$pid/stat" 2>/dev/null)
  [ "$1" != Z ] && [ "${20}" = "$start" ]
}
runs() {
  for run in "$1"/runs/*; do
    case ${run##*/} in agent-*) continue ;; esac
    [ -s "$run/status" ] || ! is_there "$run" || echo "run ${run##*/} of $owner"
  done
}
"#;

/// A script that prints a line for each run that is going on on a host: `run ID of OWNER`.
pub fn runs_script(host: &Host) -> String {
    format!("{FUNCTIONS}runs {}\n", quoted(&host.dir))
}

/// The script that starts a run. Its standard input is [`input`].
fn start_script(host: &Host, order: &Order) -> String {
    let id = quoted(&order.id);
    let words: Vec<String> = order.words.iter().map(|word| quoted(word)).collect();
    let program =
        if order.program.starts_with('/') { order.program.clone() } else { format!("./{}", order.program) };
    // The session leader survives a SIGTERM to the whole session, so that it can record the test client's exit status.
    // It then kills the watchdog that enforces the time limit.
    let inner = format!(
        "cd runs/{id} || exit 1\necho \"$$ $(sed 's/.*) //' /proc/$$/stat | cut -d' ' -f20)\" {owner} >process\ntrap : TERM\n\
         {{ trap '' TERM; sleep {limit}; echo 'timed out after {limit} s, see --limit' >why; kill -TERM 0; sleep {END_SECONDS}; \
         kill -KILL 0; }} &\n(cd ../.. && exec {program} {words})\necho $? >half && mv half status\nkill -KILL 0",
        owner = quoted(&owner()),
        limit = order.limit.as_secs(),
        program = quoted(&program),
        words = words.join(" ")
    );
    format!(
        "{FUNCTIONS}cd {dir} || exit 1\n[ -x {program} ] || {{ echo {missing} >&2; exit 127; }}\n\
         other=$(runs .)\n[ -z \"$other\" ] || {{ echo \"$other is in progress\" >&2; exit 1; }}\n\
         mkdir -p runs || exit 1\nmkdir runs/{id} || exit 1\nread -r token\ncat >runs/{id}/plan.toml || exit 1\n\
         echo \"$token\" | setsid sh -c {inner} >runs/{id}/out 2>&1 &\n\
         n=0\nwhile [ ! -s runs/{id}/process ] && [ $n -lt 100 ]; do sleep 0.1 || sleep 1; n=$((n+1)); done\n",
        dir = quoted(&host.dir),
        program = quoted(&program),
        missing = quoted(&format!("{} not found; run 'violet-testbed deploy'", order.program)),
        inner = quoted(&inner),
    )
}

/// The token's line, followed by the plan's text.
fn input(order: &Order) -> Vec<u8> {
    [order.token.as_bytes(), b"\n", &order.plan_text].concat()
}

/// A script that waits up to [`WATCH_SECONDS`] for a run to finish. If it has not, the script prints `running` and the
/// last line of output.
fn watch_script(host: &Host, id: &str) -> String {
    let seconds = if interrupt::is_deferred() { WATCH_INTERRUPTIBLE_SECONDS } else { WATCH_SECONDS };
    format!(
        "{FUNCTIONS}cd {}/runs/{} || exit 1\nn=0\n\
         while [ $n -lt {seconds} ] && [ ! -s status ] && is_there .; do sleep 1; n=$((n+1)); done\n\
         [ -s status ] || ! is_there . || {{ echo running; tail -n 1 out; }}\n",
        quoted(&host.dir),
        quoted(id)
    )
}

/// A script that terminates a run's session and prints `ended`, if the recorded process is still alive.
fn end_script(host: &Host, id: &str, why: &str) -> String {
    format!(
        "{FUNCTIONS}cd {}/runs/{} 2>/dev/null && is_there . || exit 0\necho {} >why\nkill -TERM -$pid\n\
         n=0\nwhile is_there . && [ $n -lt {END_SECONDS} ]; do sleep 1; n=$((n+1)); done\n\
         ! is_there . || kill -KILL -$pid\necho ended\n",
        quoted(&host.dir),
        quoted(id),
        quoted(why)
    )
}

/// A script that prints a line with the run's state, a line with the length of the output's tail, that tail, and the
/// result.
fn fetch_script(host: &Host, id: &str) -> String {
    format!(
        "{FUNCTIONS}cd {}/runs/{} || exit 1\nis_over=1\n[ -s status ] || ! is_there . || is_over=0\n\
         if [ $is_over = 0 ]; then echo running; elif [ -s why ]; then echo \"ended: $(cat why)\"\n\
         elif [ -s status ]; then cat status; else echo gone; fi\n\
         tail -c 65536 out >out.end 2>/dev/null || : >out.end\nwc -c <out.end\ncat out.end\n\
         [ $is_over = 1 ] && [ -f result.json ] && cat result.json\nexit 0",
        quoted(&host.dir),
        quoted(id)
    )
}

/// Starts a run.
///
/// # Errors
/// SSH or the script failed, for example because another run is in progress on the host.
pub fn start(fleet: &Fleet, host: &Host, order: &Order) -> Result<(), HostError> {
    fleet.run(host, &start_script(host, order), &input(order), SHORT_DEADLINE).map(|_| ())
}

/// Polls until a run finishes, and passes its latest output line to `tell` when that changes. Failed polls are retried.
/// A deferred signal stops the run.
///
/// # Errors
/// Too many polls failed in a row. The run may still be in progress.
pub fn wait(fleet: &Fleet, host: &Host, id: &str, tell: impl Fn(&str)) -> Result<(), HostError> {
    let deadline = Duration::from_secs(WATCH_SECONDS) + SHORT_DEADLINE;
    let (mut lost, mut last) = (0, String::new());
    loop {
        if interrupt::pending().is_some() {
            return end(fleet, host, id, "interrupted").map(drop);
        }
        match fleet.run(host, &watch_script(host, id), &[], deadline) {
            Ok(output) => {
                let said = output.text();
                let Some(line) = said.strip_prefix("running") else { return Ok(()) };
                let line: String =
                    line.trim().chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect();
                if !line.is_empty() && line != last {
                    tell(&line);
                }
                (lost, last) = (0, line);
            }
            Err(error) => {
                lost += 1;
                if FAILED_POLLS_MAX <= lost {
                    return Err(error);
                }
            }
        }
    }
}

/// The file in a run's folder to which the test client writes when its first measured load began.
pub const LOAD_START_FILE: &str = "load-start";

/// Waits up to [`WATCH_INTERRUPTIBLE_SECONDS`] for a run's first measured load. Returns its start by the host's clock.
///
/// # Errors
/// SSH or the script failed.
pub fn load_start(fleet: &Fleet, host: &Host, id: &str) -> Result<Option<f64>, HostError> {
    let script = format!(
        "cd {}/runs/{} || exit 1\nn=0\nwhile [ $n -lt {} ] && [ ! -s {LOAD_START_FILE} ]; do\n\
         sleep 0.05 2>/dev/null || {{ sleep 1; n=$((n+19)); }}; n=$((n+1))\ndone\ncat {LOAD_START_FILE} 2>/dev/null\nexit 0",
        quoted(&host.dir),
        quoted(id),
        20 * WATCH_INTERRUPTIBLE_SECONDS
    );
    Ok(fleet.run(host, &script, &[], SHORT_DEADLINE)?.text().parse().ok().filter(|it: &f64| it.is_finite()))
}

/// Stops a run and records `why` on the host. Returns whether the run was in progress.
///
/// # Errors
/// SSH or the script failed.
pub fn end(fleet: &Fleet, host: &Host, id: &str, why: &str) -> Result<bool, HostError> {
    let deadline = Duration::from_secs(END_SECONDS) + SHORT_DEADLINE;
    Ok(!fleet.run(host, &end_script(host, id, why), &[], deadline)?.text().is_empty())
}

/// Downloads a run's outcome and files. Returns `None` if the host has no such run.
///
/// # Errors
/// SSH or the script failed, or its output cannot be parsed.
pub fn fetch(fleet: &Fleet, host: &Host, id: &str) -> Result<Option<RunOutput>, HostError> {
    if !list(fleet, host)?.iter().any(|other| other == id) {
        return Ok(None);
    }
    let output = fleet.run(host, &fetch_script(host, id), &[], FETCH_MAX)?;
    let run_output = parse(&output.stdout);
    run_output.map(Some).ok_or_else(|| HostError::Here(format!("cannot parse the host's data for run {id}")))
}

fn parse(bytes: &[u8]) -> Option<RunOutput> {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let line = |bytes: &[u8]| Some(std::str::from_utf8(bytes).ok()?.trim().to_owned());
    let (state, length, rest) = (line(lines.next()?)?, line(lines.next()?)?, lines.next()?);
    let ending = match state.as_str() {
        "running" => Ending::Open,
        "gone" => {
            Ending::Failed("the test client left no exit status; check whether the host rebooted".to_owned())
        }
        state if state.starts_with("ended: ") => Ending::Failed(format!("was {state}")),
        status => Ending::Ended(status.parse().ok()?),
    };
    let (out, result) = rest.split_at_checked(length.parse().ok()?)?;
    Some(RunOutput { ending, result: result.to_vec(), out: out.to_vec() })
}

/// The runs in progress on a host, each as `run ID of OWNER`.
///
/// # Errors
/// SSH or the script failed.
pub fn in_progress(fleet: &Fleet, host: &Host) -> Result<Vec<String>, HostError> {
    let output = fleet.run(host, &runs_script(host), &[], SHORT_DEADLINE)?;
    Ok(output.text().lines().map(str::to_owned).collect())
}

/// The ids of all runs stored on a host.
fn list(fleet: &Fleet, host: &Host) -> Result<Vec<String>, HostError> {
    let script = format!("cd {} && [ -d runs ] && ls -1 runs\nexit 0", quoted(&host.dir));
    let output = fleet.run(host, &script, &[], SHORT_DEADLINE)?;
    Ok(output.text().lines().map(str::to_owned).filter(|id| is_id(id)).collect())
}

/// Whether `text` is a valid run id. Ids from hosts are untrusted, and ids become local paths.
pub fn is_id(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=100).contains(&text.len()) && text.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;
    use violet_cli_support::process::Status;

    fn sh(script: &str, input: &[u8]) -> (i32, Vec<u8>) {
        let command =
            Command::new("sh").arg("-c").arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = command.unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.code().unwrap(), output.stdout)
    }

    fn host(directory: &std::path::Path, program: &str) -> Host {
        let mut host = Host::new("here", "127.0.0.1");
        host.dir = directory.display().to_string();
        std::fs::create_dir_all(directory.join("current")).unwrap();
        let file = directory.join("current/violet-testclient");
        std::fs::write(&file, format!("#!/bin/sh\n{program}\n")).unwrap();
        assert_eq!(sh(&format!("chmod +x {}", quoted(file.to_str().unwrap())), b"").0, 0);
        host
    }

    fn order() -> Order {
        Order {
            id: "1-it's".replace('\'', "_"),
            plan_text: b"name = 'x'\n".to_vec(),
            token: "secret".to_owned(),
            words: ["run", "runs/1-it_s/plan.toml", "--set", "a='b c'", "--json", "runs/1-it_s/result.json"]
                .map(str::to_owned)
                .to_vec(),
            program: "current/violet-testclient".to_owned(),
            limit: Duration::from_secs(5),
        }
    }

    #[test]
    fn a_run_starts_ends_and_comes_home_with_what_it_printed() {
        let directory = tempfile::tempdir().unwrap();
        // Words come one a line, so that quoting shows; the result goes where --json says.
        let host = host(directory.path(), "printf '%s\\n' \"$@\"; cat \"$2\" -; echo '{}' >\"$6\"; exit 1");
        let order = order();
        assert_eq!(sh(&start_script(&host, &order), &input(&order)).0, 0);
        assert_eq!(sh(&watch_script(&host, &order.id), b""), (0, Vec::new()));
        let run_output = parse(&sh(&fetch_script(&host, &order.id), b"").1).unwrap();
        let expected = order.words.join("\n") + "\nname = 'x'\nsecret\n";
        assert_eq!(String::from_utf8(run_output.out).unwrap(), expected);
        assert_eq!((run_output.ending, run_output.result), (Ending::Ended(1), b"{}\n".to_vec()));
        // A second run on top of a first.
        assert_eq!(sh(&format!("exec 2>&1; {}", start_script(&host, &order)), &input(&order)).0, 1);
    }

    #[test]
    fn a_run_that_takes_too_long_is_ended_by_its_record() {
        let directory = tempfile::tempdir().unwrap();
        // It is told to end, and writes its result then.
        let program = "trap 'echo {} >\"$6\"; exit 3' TERM; echo begun; sleep 600 & wait";
        let host = host(directory.path(), program);
        let order = order();
        assert_eq!(sh(&start_script(&host, &order), &input(&order)).0, 0);
        let process = directory.path().join("runs/1-it_s/process");
        let record = std::fs::read_to_string(&process).unwrap();
        // A record of another process with the same number: nothing is ended.
        let pid = record.split(' ').next().unwrap().parse().unwrap();
        let is_present = || Status::of(pid).is_some_and(|status| !status.has_ended());
        let soon = |script: String| sh(&script.replace("-lt 20", "-lt 0"), b"");
        std::fs::write(&process, format!("{pid} 1 me\n")).unwrap();
        assert_eq!(sh(&end_script(&host, &order.id, "x"), b""), (0, Vec::new()));
        assert!(is_present());
        assert_eq!(soon(watch_script(&host, &order.id)), (0, Vec::new()));
        let gone = parse(&sh(&fetch_script(&host, &order.id), b"").1).unwrap().ending;
        assert!(matches!(&gone, Ending::Failed(why) if why.contains("left no exit status")), "{gone:?}");
        std::fs::write(&process, &record).unwrap();
        await_output(directory.path());
        assert_eq!(soon(watch_script(&host, &order.id)), (0, b"running\nbegun\n".to_vec()));
        let run_output = parse(&sh(&fetch_script(&host, &order.id), b"").1).unwrap();
        assert_eq!(run_output, RunOutput { out: b"begun\n".to_vec(), ..RunOutput::default() });
        // Another one is refused while it goes on.
        let second = Order { id: "2".to_owned(), ..order.clone() };
        let refused = sh(&format!("exec 2>&1; {}", start_script(&host, &second)), b"");
        let expected = format!("run 1-it_s of {} is in progress\n", owner());
        assert_eq!((refused.0, String::from_utf8(refused.1).unwrap()), (1, expected));
        assert_eq!(sh(&end_script(&host, &order.id, "by me"), b""), (0, b"ended\n".to_vec()));
        assert!(!is_present());
        let run_output = parse(&sh(&fetch_script(&host, &order.id), b"").1).unwrap();
        assert_eq!(run_output.ending, Ending::Failed("was ended: by me".to_owned()));
        assert_eq!(run_output.result, b"{}\n");
        assert_eq!(sh(&runs_script(&host), b""), (0, Vec::new()));
    }

    /// Waits until the test client has said something, so that it has begun.
    fn await_output(directory: &std::path::Path) {
        while std::fs::read(directory.join("runs/1-it_s/out")).unwrap().is_empty() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_run_keeps_to_its_limit_when_nobody_waits() {
        let directory = tempfile::tempdir().unwrap();
        let host = host(directory.path(), "exec sleep 600");
        // The shell starts the clock before the test client: a limit of zero could pass before there is a process to
        // end.
        let order = Order { limit: Duration::from_secs(1), ..order() };
        assert_eq!(sh(&start_script(&host, &order), &input(&order)).0, 0);
        assert_eq!(sh(&watch_script(&host, &order.id), b""), (0, Vec::new()));
        let run_output = parse(&sh(&fetch_script(&host, &order.id), b"").1).unwrap();
        let expected = "was ended: timed out after 1 s, see --limit";
        assert_eq!(run_output.ending, Ending::Failed(expected.to_owned()));
    }

    #[test]
    fn a_host_cannot_name_a_path() {
        assert!(is_id("20261201-034500-smoke"));
        for text in ["", "..", "a/b", "a b", "a\u{301}", &"x".repeat(101)] {
            assert!(!is_id(text), "{text}");
        }
    }

    #[test]
    fn what_is_cut_off_is_not_taken_for_a_result() {
        assert_eq!(parse(b"0\n5\nabc"), None);
        assert_eq!(parse(b"x\n0\n"), None);
        assert_eq!(parse(b""), None);
        assert_eq!(parse(b"0\n2\nab{}").unwrap().result, b"{}");
    }
}
