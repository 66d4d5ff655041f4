//! Polls every live member for one watcher's data, and reports gaps in it on standard error.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::interrupt::Interrupt;
use crate::dump::{KeyFile, not_reached};
use crate::report::Failure;
use violet_cli_support::text;
use violet_client::Client;
use violet_client::members::line::Line;
use violet_client::members::questions::WATCH;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The members' answers to one poll.
pub type Answers = Vec<(SocketAddr, Value)>;

/// A watcher's connections to the members.
pub struct Subscription {
    lines: Vec<(SocketAddr, Line)>,
    cluster_key: [u8; 32],
    question: Value,
    /// The members that stopped answering.
    lost: Vec<String>,
}

impl Subscription {
    /// Connects to the live members. `question` holds the filters.
    pub fn open(
        client: &mut Client,
        list: &str,
        key_file: &KeyFile,
        mut question: Value,
    ) -> Result<Self, Failure> {
        let cluster_key = key_file.read(list)?;
        let server = client.random_server();
        let placement = client.fetch_placement(server)?;
        let alive = placement.members().iter().filter(|member| member.is_alive);
        let open = |address| Line::open(address, &cluster_key).map(|line| (address, line));
        let lines: io::Result<Vec<_>> = alive.map(|member| open(member.address)).collect();
        let lines = lines.map_err(|error| not_reached(&error, &cluster_key))?;
        question["watcher"] = RandomState::new().hash_one(std::process::id()).into();
        Ok(Self { lines, cluster_key, question, lost: Vec::new() })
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
        let (mut is_first, mut is_last) = (true, false);
        let result = loop {
            match self.poll(is_first, is_last).map(|answers| print(answers, is_last)) {
                Ok(Ok(true)) if !is_last => {}
                Ok(printed) => break printed.map(drop),
                Err(failure) => break print(Vec::new(), true).and(Err(failure)),
            }
            is_first = false;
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

    /// Asks all members. One that fails is left out from then on.
    fn poll(&mut self, is_first: bool, is_last: bool) -> Result<Answers, Failure> {
        (self.question["fresh"], self.question["stop"]) = (is_first.into(), is_last.into());
        let question = [&[WATCH], self.question.to_string().as_bytes()].concat();
        let (mut answers, mut failures) = (Answers::new(), Vec::new());
        self.lines.retain_mut(|(member, line)| {
            let answer =
                line.ask(&question).map(|answer| serde_json::from_slice(&answer).unwrap_or_default());
            answer
                .map(|answer| answers.push((*member, answer)))
                .map_err(|error| failures.push((*member, error)))
                .is_ok()
        });
        for (member, error) in failures {
            if answers.is_empty() && is_first {
                return Err(not_reached(&error, &self.cluster_key));
            } else if answers.is_empty() {
                return Err(Failure::NotReached(format!("{member} stopped answering: {error}")));
            }
            warn(member, &format!("stopped answering ({error}); continuing without it"));
            self.lost.push(member.to_string());
        }
        for (member, answer) in &answers {
            if let Some(error) = answer["error"].as_str() {
                return Err(Failure::Refused(format!("{member}: {}", text::shown(error))));
            }
            if let Some(gap) = gap(answer, is_first) {
                warn(*member, &gap);
            }
        }
        Ok(answers)
    }
}

/// Describes the events that are missing before this answer. Older nodes report none.
fn gap(answer: &Value, is_first: bool) -> Option<String> {
    if answer["new"] == true && !is_first {
        return Some("missed events while this command was paused".to_owned());
    }
    let dropped = answer["dropped"].as_u64().filter(|dropped| 0 < *dropped)?;
    Some(format!("dropped {dropped} events because its buffer was full"))
}

fn warn(member: SocketAddr, what: &str) {
    // A closed standard error must not end the command.
    let _ = writeln!(io::stderr(), "violet-client: {member} {what}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn overflows_and_lost_leases_are_reported() {
        assert_eq!(gap(&json!({}), false), None);
        assert_eq!(gap(&json!({ "new": true, "dropped": 0 }), true), None);
        assert!(gap(&json!({ "new": true }), false).unwrap().starts_with("missed events"));
        assert!(gap(&json!({ "dropped": 3 }), false).unwrap().starts_with("dropped 3 events"));
    }
}
