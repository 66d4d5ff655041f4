//! Reads of many keys through chosen servers, each once.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;

use super::writes::Via;
use super::{Found, Judge, Observations, OperationKind};
use crate::session::watch;
use violet_measure::load::Call;

/// Parallel reads.
const CLIENTS: usize = 32;
/// After this many timeouts or errors from a server, the pass skips its remaining reads and counts them as unanswered.
const UNANSWERED_MAX: usize = 32;

/// A server to ask, and the number of a key to read there.
pub type Pair = (usize, u64);

/// What one pass found.
#[derive(Debug, Default)]
pub struct Pass {
    /// The outcomes of all reads.
    pub seen: Observations,
    /// The reads that were not verified as correct, including unanswered ones.
    pub not_right: Vec<Pair>,
    /// The number of keys for which replies differed, even if each reply was allowed.
    pub disagreed: u64,
    /// The keys that some server reported as missing, correctly or not.
    pub absent: BTreeSet<u64>,
}

/// Reads and verifies each of `pairs` once. `waits` gives the timeout of each attempt.
///
/// # Errors
/// Sockets cannot be opened.
pub fn read_once(
    via: &Via<'_>,
    judge: &Judge,
    pairs: impl IntoIterator<Item = Pair>,
    waits: &[Duration],
) -> Result<Pass> {
    let (mut queue, pass) = (pairs.into_iter(), RefCell::new(Pass::default()));
    let silent: RefCell<BTreeMap<usize, usize>> = RefCell::default();
    let mut answers: BTreeMap<u64, (Found, bool)> = BTreeMap::new();
    let next = |value: &mut Vec<u8>| loop {
        let (server, number) = queue.next()?;
        if silent.borrow().get(&server).is_some_and(|unanswered| UNANSWERED_MAX <= *unanswered) {
            pass.borrow_mut().seen.unanswered += 1;
            pass.borrow_mut().not_right.push((server, number));
            continue;
        }
        let (asked, ask) = judge.ask(OperationKind::Get, number, value);
        return Some((Call { server, ask }, (server, asked)));
    };
    let on_end = |(server, asked): (usize, super::Asked), end: violet_measure::load::End<'_>| {
        let pass = &mut *pass.borrow_mut();
        let right_before = pass.seen.right;
        let found = judge.hear(asked, &end, &mut pass.seen, || format!("via {}", via.servers[server]));
        if pass.seen.right == right_before {
            pass.not_right.push((server, asked.number));
        }
        if found == Some(Found::Absent) {
            pass.absent.insert(asked.number);
        }
        match found {
            None => *silent.borrow_mut().entry(server).or_default() += 1,
            Some(found) => {
                let (first, differs) = answers.entry(asked.number).or_insert((found, false));
                *differs |= *first != found;
            }
        }
    };
    watch::run_batch(judge.watch.as_deref(), via.servers, via.format, waits, CLIENTS, next, on_end)?;
    let disagreed = answers.values().filter(|(_, differs)| *differs).count() as u64;
    Ok(Pass { disagreed, ..pass.into_inner() })
}
