//! Polls every live member for one watcher's data, and reports gaps in it on standard error.
//!
//! If the server list has host names, lost members may return at other addresses, so it keeps looking for them.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::dump::{KeyFile, not_reached};
use crate::interrupt::Interrupt;
use crate::report::Failure;
use violet_cli_support::text;
use violet_client::members::line::{Credential, Line};
use violet_client::members::questions::WATCH;
use violet_client::{Client, overview};
use violet_stats::watch::{Collected, Question, Reply};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to look for members at new addresses when none is left.
const RECONNECT_WITHIN: Duration = Duration::from_secs(60);

/// The members' answers to one poll.
pub type Answers = Vec<(SocketAddr, Collected)>;

/// A watcher's connections to the members.
pub struct Subscription<'a> {
    client: &'a mut Client,
    lines: Vec<(SocketAddr, Line)>,
    /// The most members that were alive at once.
    lines_max: usize,
    answered_at: Instant,
    credential: Credential,
    question: Question,
    /// The members that stopped answering.
    lost: Vec<String>,
}

impl<'a> Subscription<'a> {
    /// Connects to the live members. `question` holds the filters.
    pub fn open(
        client: &'a mut Client,
        list: &str,
        key_file: &KeyFile,
        mut question: Question,
    ) -> Result<Self, Failure> {
        let credential = key_file.read(list)?;
        let listed = client.servers().to_vec();
        let server = responsive(client, listed).first().copied().unwrap_or_else(|| client.random_server());
        let placement = client.fetch_placement(server)?;
        let alive = Vec::from_iter(placement.members().iter().filter(|it| it.is_alive).map(|it| it.address));
        // A stalled member is the likely reason for this command, so it must not hide the others' answers.
        let answering = responsive(client, alive.clone());
        let (asked, silent): (Vec<_>, Vec<_>) =
            alive.iter().partition(|member| answering.is_empty() || answering.contains(member));
        let open = |address| Line::connect(address, &credential).map(|line| (address, line));
        let lines: io::Result<Vec<_>> = asked.into_iter().map(open).collect();
        let lines = lines.map_err(|error| not_reached(&error, &credential))?;
        silent.iter().for_each(|member| warn(*member, "does not answer; continuing without it"));
        question.watcher = RandomState::new().hash_one(std::process::id());
        let (lines_max, answered_at) = (alive.len(), Instant::now());
        let lost = silent.iter().map(SocketAddr::to_string).collect();
        Ok(Self { client, lines, lines_max, answered_at, credential, question, lost })
    }

    /// Polls once a second until `seconds` have passed, a signal arrives or `print` returns `false`. `print` is told
    /// which call is its last, also after a failure, so that it can flush.
    pub fn run(
        mut self,
        seconds: Option<u64>,
        mut print: impl FnMut(Answers, bool) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut interrupt = Interrupt::catch();
        let begun = Instant::now();
        let (mut is_first, mut is_last) = (true, seconds == Some(0));
        let result = loop {
            match self.poll(is_first, is_last).map(|answers| print(answers, is_last)) {
                Ok(Ok(true)) if !is_last => {}
                Ok(printed) => break printed.map(drop),
                Err(failure) => break print(Vec::new(), true).and(Err(failure)),
            }
            is_first = false;
            if self.client.follows_names() && self.lines.len() < self.lines_max {
                self.reconnect();
            }
            is_last =
                interrupt.sleep(POLL_INTERVAL) || seconds.is_some_and(|end| end <= begun.elapsed().as_secs());
        };
        interrupt.deliver();
        result?;
        if self.lost.is_empty() {
            return Ok(());
        }
        Err(Failure::NotReached(format!(
            "the output is incomplete: {} stopped answering",
            self.lost.join(", ")
        )))
    }

    /// Connects to live members that have no connection. It probes first, because connecting to a dead one takes long.
    fn reconnect(&mut self) {
        let listed = self.client.servers().to_vec();
        let Some(&server) = responsive(self.client, listed).first() else { return };
        let Ok(placement) = self.client.fetch_placement(server) else { return };
        let alive = placement.members().iter().filter(|member| member.is_alive).map(|member| member.address);
        let missing =
            alive.filter(|address| self.lines.iter().all(|(member, _)| member != address)).collect();
        let question = self.question(true, false);
        for member in responsive(self.client, missing) {
            let Ok(mut line) = Line::connect(member, &self.credential) else { continue };
            if line.ask(&question).is_ok() {
                warn(member, "is watched from now on");
                self.lines.push((member, line));
            }
        }
        self.lines_max = self.lines_max.max(self.lines.len());
    }

    fn question(&mut self, is_first: bool, is_last: bool) -> Vec<u8> {
        (self.question.fresh, self.question.stop) = (is_first, is_last);
        [&[WATCH], serde_json::json!(self.question).to_string().as_bytes()].concat()
    }

    /// Asks all members. One that fails is left out until it is reconnected.
    fn poll(&mut self, is_first: bool, is_last: bool) -> Result<Answers, Failure> {
        let question = self.question(is_first, is_last);
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        self.lines.retain_mut(|(member, line)| {
            let answer = line.ask(&question).map(|answer| Reply::parse(&answer));
            answer
                .map(|answer| answers.push((*member, answer)))
                .map_err(|error| failures.push((*member, error)))
                .is_ok()
        });
        for (member, error) in failures {
            if answers.is_empty() && is_first {
                return Err(not_reached(&error, &self.credential));
            } else if answers.is_empty() && !self.client.follows_names() {
                return Err(Failure::NotReached(format!("{member} stopped answering: {error}")));
            }
            warn(member, &format!("stopped answering ({error}); continuing without it"));
            self.lost.push(member.to_string());
        }
        if !answers.is_empty() {
            self.answered_at = Instant::now();
        } else if RECONNECT_WITHIN <= self.answered_at.elapsed() {
            return Err(Failure::NotReached(format!("{} stopped answering", self.lost.join(", "))));
        }
        answers.into_iter().map(|(member, reply)| Ok((member, accept(member, reply, is_first)?))).collect()
    }
}

/// Fails on a refusal, and warns of a gap. A malformed reply counts as empty.
fn accept(member: SocketAddr, reply: Option<Reply>, is_first: bool) -> Result<Collected, Failure> {
    let answer = match reply {
        Some(Reply::Refused { error }) => {
            return Err(Failure::Refused(format!("{member}: {}", text::shown(&error))));
        }
        Some(Reply::Collected(answer)) => answer,
        None => Collected::default(),
    };
    if let Some(gap) = gap(&answer, is_first) {
        warn(member, &gap);
    }
    Ok(answer)
}

fn responsive(client: &mut Client, nodes: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let answers = overview::ask(client, &nodes);
    nodes.into_iter().zip(answers).filter_map(|(node, answer)| answer.map(|_| node)).collect()
}

/// Describes the events that are missing before this answer.
fn gap(answer: &Collected, is_first: bool) -> Option<String> {
    if answer.new && !is_first {
        return Some("missed events while this command was paused".to_owned());
    }
    (0 < answer.dropped).then(|| format!("dropped {} events because its buffer was full", answer.dropped))
}

fn warn(member: SocketAddr, what: &str) {
    // A closed standard error must not end the command.
    let _ = writeln!(io::stderr(), "violet-client: {member} {what}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflows_and_lost_leases_are_reported() {
        let answer = |new, dropped| Collected { new, dropped, ..Collected::default() };
        assert_eq!(gap(&answer(false, 0), false), None);
        assert_eq!(gap(&answer(true, 0), true), None);
        assert!(gap(&answer(true, 0), false).unwrap().starts_with("missed events"));
        assert!(gap(&answer(false, 3), false).unwrap().starts_with("dropped 3 events"));
    }
}
