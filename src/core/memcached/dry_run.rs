//! Runs the parsers and formatters without a node, for fuzzing.

use super::login::{self, Login, Verdict};
use super::{Action, Options, Outcome, Role, State, Style, Users, meta, parse, read_only};
use std::sync::Arc;
use violet_base::config::Config;
use violet_base::time::Instant;
use violet_wire::Status;
use violet_wire::item::{CONFLICT, Reply, key_of};

/// Parses the input of one connection as it arrives in chunks of this length. Returns its commands, and the replies that
/// several outcomes of each would give.
///
/// # Panics
/// If a parser makes no progress, or accepts a name or a value beyond the limits.
#[must_use]
pub fn dry_run(input: &[u8], chunk_bytes: usize) -> (Vec<String>, Vec<u8>) {
    run_commands(input.first().copied().unwrap_or(0), input, chunk_bytes, Role::ReadWrite)
}

/// Like [`dry_run`], but the input must first log in as one of `users`. Returns the role that the login granted, if
/// any, then the commands and the replies.
///
/// # Panics
/// As [`dry_run`] does, and if the login needs more input than its buffer holds.
#[must_use]
pub fn dry_run_with_login(
    input: &[u8],
    chunk_bytes: usize,
    users: Arc<Users>,
) -> (Option<Role>, Vec<String>, Vec<u8>) {
    let (mut login, mut output, mut consumed, mut needed) = (Login::new(users), Vec::new(), 0, 1);
    for arrived in arrivals(input, chunk_bytes) {
        while needed <= arrived - consumed {
            let attempt = match login.step(input[0], &input[consumed..arrived], &mut output) {
                Ok(attempt) => attempt,
                Err(bytes) => {
                    assert!(
                        arrived - consumed < bytes && bytes <= login::INPUT_BYTES_MAX,
                        "it needs {bytes} bytes"
                    );
                    needed = bytes;
                    continue;
                }
            };
            assert!(0 < attempt.consumed, "it makes no progress");
            (consumed, needed) = (consumed + attempt.consumed, 1);
            if let Verdict::Accepted(role) = attempt.verdict {
                let (commands, replies) = run_commands(input[0], &input[consumed..], chunk_bytes, role);
                return (Some(role), commands, [output, replies].concat());
            }
            if attempt.is_last {
                return (None, Vec::new(), output);
            }
        }
    }
    (None, Vec::new(), output)
}

/// The length of the input after each chunk.
fn arrivals(input: &[u8], chunk_bytes: usize) -> impl Iterator<Item = usize> {
    (0..input.len()).step_by(chunk_bytes).map(move |at| input.len().min(at + chunk_bytes))
}

fn run_commands(first_byte: u8, input: &[u8], chunk_bytes: usize, role: Role) -> (Vec<String>, Vec<u8>) {
    // A low limit lets short inputs exceed it.
    let options = Options { value_bytes_max: 100, ..Options::new(&Config::default(), Instant::ZERO, 0) };
    let (mut commands, mut output, mut name) = (Vec::new(), Vec::new(), Vec::new());
    let (mut state, mut consumed, mut needed, mut idle_steps) = (State::Command, 0, 1, 0);
    for arrived in arrivals(input, chunk_bytes) {
        while state != State::Closed && needed <= arrived - consumed {
            let mut step = match parse(state, first_byte, &input[consumed..arrived], &options, &mut name) {
                Ok(step) => step,
                Err(bytes) => {
                    assert!(arrived - consumed < bytes && bytes <= 4_096, "it needs {bytes} bytes");
                    needed = bytes;
                    continue;
                }
            };
            if role == Role::ReadOnly {
                read_only::restrict(&mut step);
            }
            idle_steps = if step.consumed == 0 { idle_steps + 1 } else { 0 };
            assert!(idle_steps <= 3, "it makes no progress");
            (state, consumed, needed) = (step.next, consumed + step.consumed, 1);
            let (statuses, reply) = match step.action {
                Action::Answer(status) => (&[status][..], Reply::default()),
                Action::Item(command) | Action::Extended(command) => {
                    if matches!(step.action, Action::Extended(_)) {
                        commands.push(format!("{:?}", meta::extension_of(&command, step.echo)));
                    }
                    assert!(
                        key_of(command.name).is_ok() && command.value.bytes.len() <= options.value_bytes_max
                    );
                    commands.push(format!(
                        "{:?} {:?} {}",
                        command.verb,
                        command.expiry,
                        command.name.escape_ascii()
                    ));
                    (&[Status::Success, CONFLICT][..], Reply { token: 1, ttl_ms: 1, value: command.value })
                }
                Action::Fetch(name, plan) => {
                    assert!(key_of(name).is_ok());
                    commands.push(format!("{plan:?} {}", name.escape_ascii()));
                    (&[Status::Success, Status::NoSuchKey][..], Reply::default())
                }
                Action::Flush(_) | Action::Statistics(_) => {
                    (&[Status::Success, Status::Overload][..], Reply::default())
                }
            };
            for status in statuses.iter().filter(|_| step.style != Style::NoReply) {
                step.style.format(step.echo, &Outcome { status: *status, reply }, &mut output);
            }
        }
    }
    (commands, output)
}
