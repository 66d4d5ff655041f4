//! Applies one write operation to many keys, a few at a time.

use std::net::SocketAddr;

use anyhow::Result;
use violet_client::{Format, Status};

use super::{Asked, Judge, Observations, OperationKind};
use crate::session::watch;
use violet_measure::load::course_policy;
use violet_measure::load::{Call, End};
use violet_measure::values::Random;

/// Parallel requests.
const CLIENTS: usize = 16;

/// The servers to ask.
#[derive(Clone, Copy, Debug)]
pub struct Via<'a> {
    /// The addresses of all servers, which `nodes` indexes.
    pub servers: &'a [SocketAddr],
    /// The format.
    pub format: Format,
    /// The servers to send to. Each write picks one at random.
    pub nodes: &'a [usize],
}

/// Applies `operation` once to each key. Returns the unacknowledged keys, each with its status or `None` for a timeout.
///
/// # Errors
/// Sockets that cannot be opened.
pub fn write_once(
    via: &Via<'_>,
    judge: &Judge,
    random: &mut Random,
    operation: OperationKind,
    numbers: impl IntoIterator<Item = u64>,
) -> Result<Vec<(u64, Option<Status>)>> {
    let (mut queue, mut refused) = (numbers.into_iter(), Vec::new());
    let next = |value: &mut Vec<u8>| {
        let (asked, ask) = judge.ask(operation, queue.next()?, value);
        Some((Call { server: via.nodes[random.below(via.nodes.len())], ask }, asked))
    };
    let on_end = |asked: Asked, end: End<'_>| {
        // There are no reads to count. A REMOVE that finds no key has succeeded in an earlier round.
        judge.hear(asked, &end, &mut Observations::default(), String::new);
        let already_gone = operation == OperationKind::Remove && end.status() == Some(Status::NoSuchKey);
        if end.status() != Some(Status::Success) && !already_gone {
            refused.push((asked.number, end.status()));
        }
    };
    let waits = course_policy(via.format).waits;
    watch::run_batch(judge.watch.as_deref(), via.servers, via.format, &waits, CLIENTS, next, on_end)?;
    Ok(refused)
}
