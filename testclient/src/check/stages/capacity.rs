//! Filling the cluster until it says "out of space", and what must still work then.
//!
//! A full cluster stays alive and keeps what it acknowledged, also when it refuses to replace it.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use violet_client::{Key, Operation, Status, Value};

use super::wipeout::wipe_all;
use super::{keys, storage};
use crate::session::cluster::{Cluster, Finding, StageResult, fail, precondition};
use crate::session::judge::writes::{self, Via};
use crate::session::judge::{Asked, Judge, Observations, OperationKind};
use crate::session::watch;
use violet_measure::load::{Call, End};
use violet_measure::values::Sizes;

const VALUE_BYTES: usize = 10_000;
const CLIENTS: usize = 64;
/// The cluster counts as full once half of the last this many PUTs got "out of space".
const FULL_WINDOW: usize = 400;
/// The first grader of 2016 fails a server that accepts 100,000 values without reporting "out of space".
const GRADER_BYTES_MAX: u64 = 100_000 * VALUE_BYTES as u64;
/// The fill stops after this many timeouts. The first grader of 2016 stops after 10.
const TIMEOUTS_MAX: u64 = 50;
/// How many keys of the full cluster are sampled for reading, and how many of those are overwritten.
const SAMPLE: u64 = 1_000;
const OVERWRITES: usize = 50;
/// Small values that are to be replaced by large ones when the cluster is full.
const SMALL: u64 = 200;
const SMALL_BYTES: usize = 100;
/// The versions that a judge gives a key's first two values.
const FIRST: i32 = 2;
const SECOND: i32 = 4;
/// How long space may take to become usable after removals and wipe-outs.
const RECLAIM: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Filling {
    accepted: Vec<u64>,
    refused: u64,
    timeouts: u64,
    other: u64,
    bytes_at_first_refusal: Option<u64>,
    recent: VecDeque<bool>,
}

impl Filling {
    fn bytes(&self) -> u64 {
        (self.accepted.len() * VALUE_BYTES) as u64
    }

    fn is_full(&self) -> bool {
        self.recent.len() == FULL_WINDOW
            && FULL_WINDOW / 2 <= self.recent.iter().filter(|&&refused| refused).count()
    }

    fn on_end(&mut self, number: u64, end: &End<'_>) {
        match end.status() {
            Some(Status::Success) => self.accepted.push(number),
            Some(Status::OutOfSpace) => {
                self.refused += 1;
                self.bytes_at_first_refusal.get_or_insert((self.accepted.len() * VALUE_BYTES) as u64);
            }
            Some(_) => self.other += 1,
            None => self.timeouts += 1,
        }
        self.recent.push_back(end.status() == Some(Status::OutOfSpace));
        if FULL_WINDOW < self.recent.len() {
            self.recent.pop_front();
        }
    }
}

/// Formats a size for a note.
pub fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Fills the cluster, checks reads, overwrites and removals while it is full, and checks that WIPEOUT frees space.
pub fn capacity(cluster: &mut Cluster) -> StageResult {
    precondition("wipeout", wipe_all(cluster))?;
    let count = (cluster.options.capacity_mib << 20) / VALUE_BYTES as u64;
    let small = keys::fresh(cluster, SMALL, Sizes::Fixed(SMALL_BYTES));
    let live = cluster.live();
    storage::prepare(cluster, &small, &live)?;
    let large = keys::fresh(cluster, count, Sizes::Fixed(VALUE_BYTES));
    let filling = fill(cluster, &large)?;
    let outcome = check_full(cluster, &large, &filling, &small);
    // Whatever was found, the cluster must not be left full.
    let wiped = wipe_all(cluster);
    outcome?;
    wiped?;
    usable_after_wipeout(cluster)
}

fn fill(cluster: &mut Cluster, judge: &Judge) -> Result<Filling, Finding> {
    let live = cluster.live();
    let filling = std::cell::RefCell::new(Filling::default());
    let mut numbers = 0..judge.keys.count;
    let (waits, seconds_max) = (cluster.waits(), cluster.overrides.fill_seconds);
    let (servers, format, random) = (&cluster.servers, cluster.format, &mut cluster.random);
    let started = Instant::now();
    watch::run_batch(
        Some(&cluster.watch),
        servers,
        format,
        &waits,
        CLIENTS,
        |value| {
            let so_far = filling.borrow();
            let is_late = seconds_max.is_some_and(|seconds| seconds <= started.elapsed().as_secs_f64());
            if is_late || so_far.is_full() || TIMEOUTS_MAX <= so_far.timeouts {
                return None;
            }
            let (asked, ask) = judge.ask(OperationKind::Put, numbers.next()?, value);
            Some((Call { server: live[random.below(live.len())], ask }, asked))
        },
        |asked: Asked, end| {
            judge.hear(asked, &end, &mut Observations::default(), String::new);
            filling.borrow_mut().on_end(asked.number, &end);
        },
    )?;
    let filling = filling.into_inner();
    let seconds = started.elapsed().as_secs_f64();
    let first = filling.bytes_at_first_refusal.map_or("never".to_owned(), mebibytes);
    cluster.note(format!(
        "{} stored in {seconds:.1} s ({} keys); first \"out of space\" after {first}; {} refused, {} other answers, {} not answered",
        mebibytes(filling.bytes()),
        filling.accepted.len(),
        filling.refused,
        filling.other,
        filling.timeouts,
    ));
    if filling.bytes_at_first_refusal.is_none_or(|bytes| GRADER_BYTES_MAX < bytes) {
        cluster.note("the first 2016 grader expects \"out of space\" within 100,000 PUTs (954 MiB)");
    }
    if !filling.is_full() {
        cluster.note(format!(
            "not full: stopped at the limit of {} MiB, at the time limit or after timeouts",
            cluster.options.capacity_mib
        ));
    }
    Ok(filling)
}

fn check_full(cluster: &mut Cluster, large: &Judge, filling: &Filling, small: &Judge) -> StageResult {
    for server in cluster.live() {
        cluster.still_alive(server)?;
    }
    let Some(accepted_last) = filling.accepted.len().checked_sub(1) else {
        return fail("no PUT of 10,000 bytes succeeded on the empty cluster");
    };
    let live = cluster.live();
    let mut sample = || filling.accepted[cluster.random.below(accepted_last + 1)];
    let numbers: BTreeSet<u64> = (0..SAMPLE).map(|_| sample()).collect();
    keys::read(cluster, large, &live, numbers.iter().copied())?
        .insist("acknowledged values of the full cluster")?;
    let overwritten = numbers.iter().take(OVERWRITES).map(|&number| (large, number));
    for (judge, number) in overwritten.chain((0..SMALL).map(|number| (small, number))) {
        let (old, new) = (judge.keys.contents.make(number, FIRST), large.keys.contents.make(number, SECOND));
        overwrite(cluster, judge.keys.key(number), &old, &new)?;
    }
    if filling.is_full() { space_of_removed(cluster, large, filling) } else { Ok(()) }
}

/// Checks that an overwrite either succeeds, or is refused and leaves the old value intact.
fn overwrite(cluster: &mut Cluster, key: Key, old: &[u8], new: &[u8]) -> StageResult {
    let via = cluster.any();
    let reply = cluster.ask(via, Operation::Put { key, value: Value { bytes: new, version: SECOND } })?;
    let via = cluster.any();
    match reply.status {
        Status::Success => cluster.get(via, key, new, SECOND),
        status => cluster.get(via, key, old, FIRST).map_err(|finding| match finding {
            Finding::Fail(why) => {
                Finding::Fail(format!("a PUT was refused ({status}), and the previous value was lost: {why}"))
            }
            other => other,
        }),
    }
}

/// After a tenth of the keys is removed, half as many new ones must find room.
fn space_of_removed(cluster: &mut Cluster, large: &Judge, filling: &Filling) -> StageResult {
    let removed: Vec<u64> = filling.accepted.iter().step_by(10).copied().collect();
    let count = (removed.len() as u64).div_ceil(2);
    let live = cluster.live();
    let via = Via { servers: &cluster.servers, format: cluster.format, nodes: &live };
    // Failed REMOVEs need no check here: they free no space, which the next step detects.
    writes::write_once(&via, large, &mut cluster.random, OperationKind::Remove, removed)?;
    usable(cluster, count, "a tenth of the keys was removed", 0.5)
}

/// Checks that the cluster accepts 100 new values after a WIPEOUT.
fn usable_after_wipeout(cluster: &mut Cluster) -> StageResult {
    usable(cluster, 100, "WIPEOUT", 1.0)
}

/// Tries until this share of the PUTs of new keys succeeds or the time to reclaim space is over.
fn usable(cluster: &mut Cluster, count: u64, after: &str, share: f64) -> StageResult {
    let fresh = keys::fresh(cluster, count, Sizes::Fixed(VALUE_BYTES));
    let live = cluster.live();
    let deadline = Instant::now() + RECLAIM;
    loop {
        let via = Via { servers: &cluster.servers, format: cluster.format, nodes: &live };
        let refused = writes::write_once(&via, &fresh, &mut cluster.random, OperationKind::Put, 0..count);
        let succeeded = count - refused?.len() as u64;
        if share * count as f64 <= succeeded as f64 {
            return Ok(());
        }
        if deadline < Instant::now() {
            let seconds = RECLAIM.as_secs();
            return fail(format!(
                "{seconds} s after {after}, only {succeeded} of {count} new values were accepted"
            ));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}
