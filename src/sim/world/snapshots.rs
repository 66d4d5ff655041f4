//! Snapshots at random moments of a run, taken by the client's own [`Snapshot`] through whatever faults occur.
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
use violet_link::Rng;
use violet_wire::Key;
use violet_wire::bulk::item::Item;
use violet_wire::bulk::snapshot::{Error, Refusal, Snapshot, Step};

/// The longest time between two snapshots, and between pinning and copying.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The next snapshot waits that much longer for each such amount of values, so that full nodes do not slow a run down.
const BYTES_PER_PAUSE: usize = 256 << 10;
/// As in the client.
const POLL_EVERY: Duration = Duration::from_millis(5);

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
    attempt: Option<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    snapshot: Snapshot,
    began: Instant,
    is_pinned: bool,
    /// For each key, the version and the request of the write that the snapshot must cover.
    required: Vec<(usize, Version, OpId)>,
}

impl World {
    /// Takes one snapshot after another until then.
    pub fn take_snapshots(&mut self, until: Instant) {
        let taker = Taker { rng: Rng::of_part(self.seed, "snapshots", 0), until, attempt: None };
        self.push(self.now, Event::Snapshot(Box::new(taker)));
    }

    pub(super) fn step_snapshot(&mut self, mut taker: Box<Taker>) {
        let mut pause = taker.rng.time(POLL_EVERY, PAUSE_MAX);
        if let Some(mut attempt) = taker.attempt.take().or_else(|| self.begin_snapshot(&mut taker.rng)) {
            let ask = &mut |member, request: &[u8]| ask(&self.hosts, member, request);
            match (!attempt.is_pinned).then(|| attempt.snapshot.pin(ask)) {
                Some(Ok(waiting)) => {
                    attempt.is_pinned = waiting.is_none();
                    pause = if attempt.is_pinned { pause } else { POLL_EVERY };
                    taker.attempt = Some(attempt);
                }
                Some(Err(_)) => attempt.snapshot.release(ask),
                None => pause += PAUSE_MAX * (self.finish_snapshot(&attempt) / BYTES_PER_PAUSE) as u32,
            }
        }
        if self.now < taker.until || taker.attempt.is_some() {
            self.push(self.now + pause, Event::Snapshot(taker));
        }
    }

    /// Uses the placement of a random node, if that is running.
    fn begin_snapshot(&self, rng: &mut Rng) -> Option<Attempt> {
        let seed = Some(&self.hosts[rng.index(self.hosts.len())]).filter(|host| !host.is_foreign)?;
        let (view, members) = (seed.process.as_ref()?.node.view(), seed.alive());
        let is_only_elsewhere = |key: usize, version: Version, id: OpId| {
            let name = &self.history.keys[key];
            // A later write that a node only witnesses is not in its log, and does not stand for this one.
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
        };
        let mut required: Vec<_> = self
            .history
            .newest_kept()
            .filter(|(key, version, id)| !is_only_elsewhere(*key, *version, *id))
            .collect();
        if self.history.is_strict {
            // Only in a settled cluster are the replicas of the placement also the chains.
            required = convergence::is_calm(self).then(|| self.history.latest_puts())?;
        }
        let snapshot = Snapshot::new(rng.below(u64::MAX), view.layout(), view.partitions().into(), &members);
        Some(Attempt { snapshot, began: self.now, is_pinned: false, required })
    }

    /// Copies and checks a snapshot. Returns the bytes of its values.
    fn finish_snapshot(&mut self, Attempt { snapshot, began, required, .. }: &Attempt) -> usize {
        let (mut copied, ask) =
            (BTreeMap::new(), &mut |member, request: &[u8]| ask(&self.hosts, member, request));
        let result = snapshot.copy(ask, &mut |step| {
            if let Step::Fetched(record, _) = step {
                // A cache turns a plain record into an item when a read refreshes it.
                let bytes = record.value.unwrap_or_default().bytes;
                let item = Item::decode(bytes).filter(|_| record.is_set);
                copied.insert(record.key, (record.version, item.map_or(bytes, |item| item.value).to_vec()));
            }
            Ok(())
        });
        snapshot.release(ask);
        let story = match result {
            Ok(()) => {
                self.snapshots.checked += 1;
                required.iter().find_map(|required| self.check_copied(*required, &copied))
            }
            // The real client begins again without that member.
            Err(Error::Refused(member, Refusal::Damaged))
                if Host::at(&self.hosts, member).is_some_and(|node| self.hosts[node].is_harmed()) =>
            {
                None
            }
            Err(error @ (Error::Malformed(_) | Error::Refused(_, Refusal::Damaged))) => {
                Some(error.to_string())
            }
            // A member has stopped, restarted or filled its disk.
            Err(_) => None,
        };
        if let Some(story) = story.filter(|_| self.snapshots.violations.is_empty()) {
            let story =
                format!("{story}\n  it began at {began:?}, on {:?}", Vec::from_iter(snapshot.members()));
            self.snapshots
                .violations
                .push(Violation { claim: "a snapshot holds every earlier write", story });
        }
        copied.values().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Describes what is wrong with a key in a snapshot.
    fn check_copied(
        &self,
        (key, version, id): (usize, Version, OpId),
        copied: &BTreeMap<Key, (Version, Vec<u8>)>,
    ) -> Option<String> {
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
            // A snapshot copies the logs, which have flushed and evicted records until the sweep.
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

/// The client reaches every running node, whatever the links between the nodes.
fn ask(hosts: &[Host], member: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let response = Host::at(hosts, member).and_then(|node| hosts[node].answer_snapshot(request));
    response.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
}
