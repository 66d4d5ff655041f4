//! Snapshots at random moments of a run, taken by the client's own [`Reader`] through whatever faults occur.
//!
//! The reader blocks, and an event cannot. So an attempt pauses by failing a request, and resumes by running a copy of the
//! reader on the responses that it has had.
//!
//! Invariant: a snapshot that completes holds, for each key, the newest write acknowledged before it began or a later one.
//! Writes that lost all their copies are exempt, and so are those that only nodes outside the snapshot held.

use super::World;
use super::events::Event;
use crate::checks::checker::{self, Violation};
use crate::checks::convergence;
use crate::checks::history::{Action, Op, OpId, Seen};
use crate::faults::fault_log::Partition;
use crate::world::host::Host;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_client::members::dump_reader::{Members, Reader};
use violet_link::Rng;
use violet_wire::Key;
use violet_wire::bulk::item::Item;
use violet_wire::bulk::questions::Copied;

/// The longest time between two snapshots, two attempts, or two requests.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The next snapshot waits that much longer for each such amount of values, so that full nodes do not slow a run down.
const BYTES_PER_PAUSE: usize = 256 << 10;
/// The client's shortest backoff.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// How often one attempt pauses, and how many requests it sends at most before each pause.
const PAUSES_MAX: usize = 2;
const REQUESTS_PER_STEP_MAX: usize = 12;
/// A snapshot is given up after so many attempts.
const ATTEMPTS_MAX: usize = 5;

/// The version and the value of each key.
type Records = BTreeMap<Key, (Version, Vec<u8>)>;

/// The snapshots of a run.
#[derive(Debug, Default)]
pub struct Snapshots {
    /// How many were completed and checked.
    pub checked: usize,
    /// What the checks found.
    pub violations: Vec<Violation>,
}

/// The state of the client that takes them.
#[derive(Debug)]
pub(super) struct Taker {
    rng: Rng,
    until: Instant,
    snapshot: Option<Snapshot>,
}

#[derive(Debug)]
struct Snapshot {
    began: Instant,
    /// For each key, the version and the request of the write that the snapshot must cover.
    required: Vec<(usize, Version, OpId)>,
    /// The reader and its records, as the finished attempts have left them.
    reader: Reader,
    copied: Records,
    failed_attempts: usize,
    attempt: Option<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    /// The live members, and which process of each the client has connected to.
    members: BTreeMap<SocketAddr, Option<u32>>,
    /// `None` for a request that has failed.
    responses: Vec<Option<Vec<u8>>>,
    pauses_left: usize,
}

impl World {
    /// Takes one snapshot after another until then.
    pub fn take_snapshots(&mut self, until: Instant) {
        let taker = Taker { rng: Rng::of_part(self.seed, "snapshots", 0), until, snapshot: None };
        self.push(self.now, Event::Snapshot(Box::new(taker)));
    }

    pub(super) fn step_snapshot(&mut self, mut taker: Box<Taker>) {
        let mut pause = taker.rng.time(PAUSE_MIN, PAUSE_MAX);
        // Each attempt uses the placement of a random node, if that is running.
        let seed = taker.rng.index(self.hosts.len());
        if let Some(mut snapshot) = taker.snapshot.take().or_else(|| self.begin_snapshot(seed)) {
            let attempt = snapshot.attempt.take().or_else(|| self.begin_attempt(seed, &mut snapshot));
            let requests = 1 + taker.rng.index(REQUESTS_PER_STEP_MAX);
            if attempt.is_some_and(|attempt| snapshot.resume(attempt, &self.hosts, requests)) {
                self.check_snapshot(&snapshot);
                let bytes: usize = snapshot.copied.values().map(|(_, bytes)| bytes.len()).sum();
                pause += PAUSE_MAX * (bytes / BYTES_PER_PAUSE) as u32;
            } else {
                snapshot.failed_attempts += usize::from(snapshot.attempt.is_none());
                taker.snapshot = Some(snapshot).filter(|it| it.failed_attempts < ATTEMPTS_MAX);
            }
        }
        if self.now < taker.until || taker.snapshot.is_some() {
            self.push(self.now + pause, Event::Snapshot(taker));
        }
    }

    fn begin_snapshot(&self, seed: usize) -> Option<Snapshot> {
        let view = Some(&self.hosts[seed]).filter(|host| !host.is_foreign)?.process.as_ref()?.node.view();
        let required = match self.history.is_strict {
            // Only in a settled cluster are the replicas of the placement also the chains.
            true => convergence::is_calm(self).then(|| self.history.latest_puts())?,
            false => self.history.newest_kept().collect(),
        };
        let reader = Reader::new(&Vec::from_iter(0..view.partitions()), self.history.is_strict, &[]);
        Some(Snapshot {
            began: self.now,
            required,
            reader,
            copied: Records::new(),
            failed_attempts: 0,
            attempt: None,
        })
    }

    fn begin_attempt(&self, seed: usize, snapshot: &mut Snapshot) -> Option<Attempt> {
        let members =
            Some(&self.hosts[seed]).filter(|host| !host.is_foreign && host.process.is_some())?.alive();
        if !self.history.is_strict {
            snapshot.required.retain(|write| !self.is_only_outside(&members, *write));
        }
        let with_process =
            |member| (member, Host::at(&self.hosts, member).map(|node| self.hosts[node].boots));
        let members = members.into_iter().map(with_process).collect();
        Some(Attempt { members, responses: Vec::new(), pauses_left: PAUSES_MAX })
    }

    /// Whether only other nodes than these hold a write.
    fn is_only_outside(&self, members: &[SocketAddr], (key, version, id): (usize, Version, OpId)) -> bool {
        let name = &self.history.keys[key];
        // A later write that a node only witnesses is not in its copy, and does not stand for this one.
        let holds = |host: &&Host| match host.version_of(name) {
            Some(held) if version < held && host.process.is_some() => {
                host.record(name).is_some_and(|(stored, _)| version <= stored)
            }
            held => Some(version) <= held,
        };
        let mut holders = self.hosts.iter().filter(holds).peekable();
        let is_outside = |host: &Host| !members.contains(&host.address);
        match holders.peek() {
            Some(_) => holders.all(is_outside),
            // Its holders have flushed or collected it.
            None => self.history.ops[id].holders.iter().all(|node| is_outside(&self.hosts[*node])),
        }
    }

    fn check_snapshot(&mut self, Snapshot { began, required, copied, .. }: &Snapshot) {
        self.snapshots.checked += 1;
        let story = required.iter().find_map(|required| self.check_copied(*required, copied));
        if let Some(story) = story.filter(|_| self.snapshots.violations.is_empty()) {
            let story = format!("{story}\n  it lasted from {began:?} to {:?}", self.now);
            self.snapshots
                .violations
                .push(Violation { claim: "a snapshot holds every earlier write", story });
        }
    }

    /// Describes what is wrong with a key in a snapshot.
    fn check_copied(&self, (key, version, id): (usize, Version, OpId), copied: &Records) -> Option<String> {
        let (history, write) = (&self.history, &self.history.ops[id]);
        // On the other side of a network partition, a retry can wait for unreachable members before it executes.
        let retry_delay = |op: &Op| {
            let is_open = |it: &Partition| it.since <= op.last_sent && op.invoked <= it.reconnected;
            let may_wait = 1 < op.copies && history.faults.partitions.iter().any(is_open);
            if may_wait { checker::EFFECT_WITHIN } else { Duration::ZERO }
        };
        let may_follow = |op: &Op| {
            let deletes =
                matches!(op.action, Action::Wipe { .. }) || (op.action == Action::Remove && op.key == key);
            // A node that is alone may execute a retry again, and no frame shows that.
            let is_retried = !history.is_strict && write.invoked <= op.last_sent + retry_delay(op);
            deletes && (!op.is_acknowledged() || is_retried || write.invoked <= op.window().until)
        };
        let problem = match copied.get(&history.keys[key]) {
            Some((_, bytes)) if matches!(history.writer_of(key, bytes, None), Seen::Invented(_)) => {
                "an invented value"
            }
            // A member serves flushed and evicted records until it has learned the floor.
            _ if write.lost_at.is_some() || history.floors.covers(version, self.now) => return None,
            // A replaced head may have given the write a version that was never committed.
            Some((_, bytes)) if history.is_strict => match history.writer_of(key, bytes, None) {
                Seen::Found(copied)
                    if history.ops[copied].window().until < write.invoked
                        && history.ops[copied].is_acknowledged() =>
                {
                    "an older value"
                }
                _ => return None,
            },
            Some((copied, _)) if *copied < version && !history.may_lose_conflict(write) => "an older value",
            Some(_) => return None,
            None if history.is_removed_after(key, Some(version), Instant::FAR) => return None,
            None if history.ops.iter().any(may_follow) => return None,
            None => "no value",
        };
        let (name, told) = (checker::name_of(history, key), checker::tell(history, &self.hosts, key, &[id]));
        Some(format!("the snapshot has {problem} for {name}, written by op {id}\n{told}"))
    }
}

impl Snapshot {
    /// Continues an attempt, which may pause after so many new requests. Returns whether the snapshot is complete.
    fn resume(&mut self, mut attempt: Attempt, hosts: &[Host], requests: usize) -> bool {
        let Attempt { members, responses, pauses_left } = &mut attempt;
        let pause_at = pauses_left.checked_sub(1).map_or(usize::MAX, |_| responses.len() + requests);
        let (mut reader, mut records, mut asked) = (self.reader.clone(), Vec::new(), 0);
        let ask = &mut |member: SocketAddr, request: &[u8]| {
            if asked == responses.len() && asked < pause_at {
                // The client reaches every running node, whatever the links between the nodes.
                let host = Host::at(hosts, member).map(|node| &hosts[node]);
                let host = host.filter(|host| Some(host.boots) == members[&member]);
                responses.push(host.and_then(|host| host.answer_snapshot(request)));
            }
            asked += 1;
            responses.get(asked - 1).cloned().flatten().ok_or(io::ErrorKind::ConnectionReset.into())
        };
        let visit = &mut |record: &Copied<'_>| {
            // A cache turns a plain record into an item when a read refreshes it.
            let bytes = record.value.unwrap_or_default().bytes;
            let item = Item::decode(bytes).filter(|_| record.is_set);
            records.push((record.key, (record.version, item.map_or(bytes, |item| item.value).to_vec())));
        };
        let live = &Vec::from_iter(members.keys().copied());
        let result = reader.read(&mut Members { ask, live, may_skip: &|_, _| false }, visit);
        if pause_at < asked {
            *pauses_left -= 1;
            self.attempt = Some(attempt);
            return false;
        }
        self.reader = reader;
        for (key, record) in records {
            assert!(self.copied.insert(key, record).is_none(), "a snapshot has each key once");
        }
        result.is_ok()
    }
}
