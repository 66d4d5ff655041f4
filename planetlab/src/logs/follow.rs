//! `logs --follow`: polls each host for the new lines of its log, and prints them merged.
//!
//! Each host has its own thread, so one that hangs delays the lines of the others by at most [`WAIT_MAX`]. A file is known by
//! its first line, not by its name. It is therefore read to its end after a rotation, whether that renamed or copied it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{COMPRESSED, Line, PULL_DEADLINE, Pulled, sorted_text};
use crate::inventory::Host;
use crate::remote::{Fleet, SHORT_DEADLINE, quoted};
use crate::when::now_precisely;

/// The pause between two polls of a host.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How many seconds a line waits for earlier ones of a host that does not answer.
const WAIT_MAX: f64 = 5.0;
/// The most files of a host whose positions are remembered after they have gone.
const FILES_MAX: usize = 64;
/// Starts the line that precedes a file's bytes in the script's output. A line of a log starts with a digit.
const HEADING: &str = "\n== ";

/// The result of one poll.
struct Poll<'a> {
    host: usize,
    lines: Vec<Line<'a>>,
    /// The host has no further lines from before this time.
    complete_until: f64,
}

/// Prints lines until standard output is closed. It starts with the last `bytes_max` of each log.
pub(super) fn run(fleet: &Fleet, hosts: &[&Host], bytes_max: u64, wanted: Option<&str>) -> Result<()> {
    let width = hosts.iter().map(|host| host.name.len()).max().unwrap_or(0);
    thread::scope(|scope| {
        let (sender, polls) = channel();
        for (index, host) in hosts.iter().enumerate() {
            let sender = sender.clone();
            scope.spawn(move || poll(fleet, (index, host), bytes_max, wanted, &sender));
        }
        drop(sender);
        let mut merger = Merger::new(hosts.len(), now_precisely());
        for poll in polls {
            match io::stdout().write_all(sorted_text(merger.add(poll, now_precisely()), width).as_bytes()) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
                written => written.context("cannot write to standard output")?,
            }
        }
        Ok(())
    })
}

/// Polls one host until the receiver has gone.
fn poll<'a>(
    fleet: &Fleet,
    (index, host): (usize, &'a Host),
    bytes_max: u64,
    wanted: Option<&str>,
    polls: &Sender<Poll<'a>>,
) {
    let (mut positions, mut clock, mut last, mut has_failed) =
        (Positions::default(), None, f64::NEG_INFINITY, false);
    loop {
        let began = now_precisely();
        let read =
            fleet.run(host, &positions.script(&host.dir, bytes_max), &[], PULL_DEADLINE).and_then(|output| {
                let clock = clock.map_or_else(|| fleet.clock_offset(host, SHORT_DEADLINE), Ok)?;
                Ok(Pulled { clock, log: positions.advance(&output.stdout) })
            });
        // A host that returns may have been restarted, with another clock.
        clock = read.as_ref().ok().map(|pulled| pulled.clock);
        match (&read, std::mem::replace(&mut has_failed, read.is_err())) {
            (Err(error), false) => eprintln!("{}: {error}; trying again", host.name),
            (Ok(_), true) => eprintln!("{}: answers again", host.name),
            (Ok(_), false) | (Err(_), true) => {}
        }
        let lines = read.map(|pulled| pulled.lines(host, &mut last, wanted)).unwrap_or_default();
        let complete_until = if has_failed { f64::INFINITY } else { began };
        if polls.send(Poll { host: index, lines, complete_until }).is_err() {
            return;
        }
        thread::sleep(POLL_EVERY);
    }
}

/// Holds each line until no earlier one can come.
struct Merger<'a> {
    /// For each host: when it last reported, and until when its lines are complete.
    hosts: Vec<(f64, f64)>,
    /// Each line with the time from which it is due. A clock that jumped ahead must not hold it forever.
    held: Vec<(f64, Line<'a>)>,
}

impl<'a> Merger<'a> {
    fn new(hosts: usize, now: f64) -> Self {
        Self { hosts: vec![(now, f64::NEG_INFINITY); hosts], held: Vec::new() }
    }

    /// Takes a poll, and returns the lines that are due.
    fn add(&mut self, poll: Poll<'a>, now: f64) -> Vec<Line<'a>> {
        self.hosts[poll.host] = (now, poll.complete_until);
        self.held.extend(poll.lines.into_iter().map(|line| (line.time.min(now), line)));
        let awaited = self.hosts.iter().filter(|(reported_at, _)| now < reported_at + WAIT_MAX);
        let complete_until = awaited.map(|(_, until)| *until).fold(f64::INFINITY, f64::min);
        self.held.extract_if(.., |(due, _)| *due <= complete_until).map(|(_, line)| line).collect()
    }
}

/// How much of each log file of a host was read, by the checksum of the file's first line. `None` before the first poll.
#[derive(Default)]
struct Positions(Option<BTreeMap<u32, u64>>);

impl Positions {
    /// The script that prints what is new in the log and in its rotated files.
    fn script(&self, dir: &str, bytes_max: u64) -> String {
        let known: String =
            self.0.iter().flatten().map(|(id, from)| format!("{id}) from={from};;\n")).collect();
        let unknown = match self.0 {
            Some(_) => "from=0".to_owned(),
            None => format!(
                r#"from=$(($(wc -c <"$file"))); [ "$file" != "$log" ] || from=$((from < {bytes_max} ? 0 : from - {bytes_max}))"#
            ),
        };
        format!(
            r#"dir={}; log="$dir/node/node.log"
for file in "$log"?* "$log"; do
case $file in {COMPRESSED}) continue;; esac
[ -f "$file" ] && [ -s "$file" ] || continue
id=$(head -n 1 "$file" | cksum); id=${{id%%[!0-9]*}}
case $id in
{known}*) {unknown};;
esac
printf '%s%s %s\n' '{HEADING}' "$id" "$from"
tail -c +$((from + 1)) "$file" | head -c {bytes_max}
done
exit 0"#,
            quoted(dir)
        )
    }

    /// Takes the script's output, and returns the new lines that are complete.
    fn advance(&mut self, output: &[u8]) -> String {
        let (positions, mut seen, mut log) = (self.0.get_or_insert_default(), Vec::new(), String::new());
        let starts = (0..output.len()).filter(|at| output[*at..].starts_with(HEADING.as_bytes()));
        let starts: Vec<usize> = starts.chain([output.len()]).collect();
        for part in starts.windows(2).map(|ends| &output[ends[0] + HEADING.len()..ends[1]]) {
            let Some((id, from, bytes)) = split_heading(part) else { continue };
            seen.push(id);
            let position = positions.entry(id).or_insert(from);
            // While a file is being copied, two have the same first line.
            let new = bytes.get(position.saturating_sub(from) as usize..).unwrap_or_default();
            let whole = &new[..new.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1)];
            *position += whole.len() as u64;
            log += &String::from_utf8_lossy(whole);
        }
        if FILES_MAX < positions.len() {
            positions.retain(|id, _| seen.contains(id));
        }
        log
    }
}

/// A file's ID, the position of its bytes, and the bytes.
fn split_heading(part: &[u8]) -> Option<(u32, u64, &[u8])> {
    let end = part.iter().position(|byte| *byte == b'\n')?;
    let (id, from) = std::str::from_utf8(&part[..end]).ok()?.split_once(' ')?;
    Some((id.parse().ok()?, from.parse().ok()?, &part[end + 1..]))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::process::Command;

    use super::*;

    #[test]
    fn every_line_is_read_once_through_both_kinds_of_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let file = |suffix: &str| directory.path().join(format!("node/node.log{suffix}"));
        let append = |suffix, text: &str| {
            let mut file = OpenOptions::new().append(true).create(true).open(file(suffix)).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        let mut positions = Positions::default();
        let mut poll = || {
            let script = positions.script(directory.path().to_str().unwrap(), 20);
            positions.advance(&Command::new("sh").args(["-c", &script]).output().unwrap().stdout)
        };
        fs::create_dir(directory.path().join("node")).unwrap();
        append(".9", "0 out long ago\n");
        append("", "1 out beyond the limit\n2 out b\n3 out half");
        assert_eq!(poll(), "t\n2 out b\n");
        append("", " a line\n");
        fs::rename(file(""), file(".1")).unwrap();
        assert_eq!(poll(), "3 out half a line\n");
        append(".1", "4 out renamed\n");
        append("", "5 out new\n");
        assert_eq!(poll(), "4 out renamed\n5 out new\n");
        append("", "6 out copied\n");
        fs::copy(file(""), file(".2")).unwrap();
        assert_eq!(poll(), "6 out copied\n");
        fs::write(file(""), "7 out truncated\n").unwrap();
        assert_eq!([poll(), poll()], ["7 out truncated\n", ""]);
    }

    #[test]
    fn a_line_waits_for_other_hosts_but_not_for_a_silent_one() {
        let mut merger = Merger::new(2, 100.0);
        let mut add = |host, times: &[f64], now: f64| {
            let lines =
                times.iter().map(|time| Line { time: *time, host: "", text: String::new() }).collect();
            let due = merger.add(Poll { host, lines, complete_until: now - 0.5 }, now);
            due.iter().map(|line| line.time).collect::<Vec<_>>()
        };
        assert!(add(0, &[50.0], 101.0).is_empty());
        assert_eq!(add(1, &[40.0, 101.0], 102.0), [50.0, 40.0]);
        assert_eq!(add(0, &[102.0, 9_999.0], 103.0), [101.0]);
        assert_eq!(add(0, &[], 102.0 + WAIT_MAX), [102.0, 9_999.0]);
    }
}
