//! The same operation on many keys, a few at a time.

use std::net::SocketAddr;

use anyhow::Result;
use violet_client::{Format, Status};

use super::{Asked, Judge, Observations, OperationKind};
use crate::session::watch;
use crate::values::Random;
use violet_measure::load::course_policy;
use violet_measure::load::{Call, End};

/// Parallel requests.
const CLIENTS: usize = 16;

/// The servers to ask.
#[derive(Clone, Copy, Debug)]
pub struct Via<'a> {
    /// All of them; numbers mean these.
    pub servers: &'a [SocketAddr],
    /// The format.
    pub format: Format,
    /// Those to ask, a random one each time.
    pub nodes: &'a [usize],
}

/// Tries an operation on each of these keys; those that were not acknowledged, and what was said instead.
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
        // Nothing is read, and a removal that finds nothing is one that happened in the round before.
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
