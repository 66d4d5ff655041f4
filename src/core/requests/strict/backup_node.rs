//! Drives this node's [`Store`](violet_store::backup::store::Store): appends from masters, and the bulk requests of masters and of
//! recovering nodes.
//!
//! Invariant: bytes from the disk leave only after their checksums are verified.

use super::bundles::Outbound;
use super::chains::{Chains, Id};
use super::handles::Handles;
use super::message::Body;
use super::published::Published;
use super::ramcloud::{RamCloud, name_of};
use super::retries::partition_of_request;
use super::space::Space;
use crate::cluster::{ClusterView, Turn};
use crate::requests::shared::RequestContext;
use std::ops::Range;
use std::sync::Arc;
use violet_base::events::Level;
use violet_base::metrics::Metric;
use violet_base::peer::bulk::FRAME_BYTES_MAX;
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::{Append, Request, Response};
use violet_store::backup::segment::{CHUNK_BYTES_MAX, chunks};
use violet_store::backup::split::Split;
use violet_store::backup::store::{Cause, Task, read_valid_until};
use violet_store::backup::{LogId, Name, ReadCopy};
use violet_store::log::{Entry, Outcome};

/// The payload of a bulk frame.
const PAGE_BYTES: usize = FRAME_BYTES_MAX - 1_024;
const _: () = assert!(4 * CHUNK_BYTES_MAX < PAGE_BYTES);

/// The most segments, split by partition, that a backup caches beyond its reserved memory.
const CACHED_SEGMENTS_MAX: usize = 8;
/// Masters are reminded of quarantined copies this often.
const TELL_DAMAGE_EVERY: Duration = Duration::from_millis(500);
/// Overwrites may have taken a node's data beyond its capacity by less than this fraction (1/n).
const OWN_RESERVE_SHARE: usize = 32;

/// Stores and serves the segments of other masters.
#[derive(Debug)]
pub struct BackupNode {
    shared: Arc<RequestContext>,
    me: Id,
    space: Arc<Space>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    outbound: Arc<Outbound>,
}

impl BackupNode {
    pub(super) fn new(base: &Handles, published: &Arc<Published>, outbound: &Arc<Outbound>) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            me: base.me,
            space: Arc::clone(&base.space),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            outbound: Arc::clone(outbound),
        }
    }

    /// The memory that this node has for the partitions of a dead log. Its own may also take the reserve.
    pub(super) fn free_bytes(&self, cloud: &RamCloud, log: LogId) -> u64 {
        let replica = &self.shared.replica;
        let reserve = if log.master == self.me { replica.capacity_bytes() / OWN_RESERVE_SHARE } else { 0 };
        let free = (replica.capacity_bytes() + reserve).saturating_sub(replica.usage().live_bytes);
        if cloud.report.lock().is_full { 0 } else { free as u64 }
    }

    pub(super) fn segment_bytes(&self, cloud: &RamCloud) -> usize {
        cloud.buffers.segment_bytes.min(self.shared.replica.journal.limits().segment_bytes_max)
    }

    pub(super) fn on_append(&self, turn: &mut Turn<'_>, from: Id, append: &Append, chunk: &[u8]) {
        let Some(cloud) = self.ramcloud.as_deref().filter(|_| from == append.name.log.master) else { return };
        let mut store = cloud.store.lock();
        // A recovered log was deleted together with its fence. Under the lock, this value is no older than that deletion's.
        let is_gone = |chains: &Chains| {
            chains.logs.as_ref().is_some_and(|logs| logs.is_gone(append.name.log, chains.epoch))
        };
        if self.published.load_chains().as_deref().is_some_and(is_gone) {
            return;
        }
        let (ack, wakes) = store.append(turn.now, append, chunk);
        drop(store);
        if wakes {
            turn.outbox.request_backup_write();
        }
        self.outbound.send(turn, from, &Body::Ack(ack), 0);
    }

    /// Takes the outcome of a disk task, and reports an fsync to the master.
    pub fn on_backup_task(&self, turn: &mut Turn<'_>, task: &Task, outcome: Outcome) {
        if let Some(ack) =
            self.ramcloud.as_deref().and_then(|cloud| cloud.store.lock().on_done(turn.now, task, outcome))
        {
            self.outbound.send(turn, ack.name.log.master, &Body::Ack(ack), 0);
        }
    }

    /// Logs and counts what the store has found, and has the masters replace the quarantined copies.
    pub(super) fn report_damage(&self, turn: &mut Turn<'_>, cloud: &RamCloud, told_at: &mut Option<Instant>) {
        let mut store = cloud.store.lock();
        let (findings, notices) = (store.take_findings(), store.damage_notices());
        turn.outbox.count_many(Metric::SegmentScrubBytes, store.take_scrubbed_bytes());
        drop(store);
        if let [first, others @ ..] = &findings[..] {
            turn.outbox.count_many(Metric::SegmentsDamaged, findings.len() as u64);
            let others =
                if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
            let master = name_of(turn.view, first.name.log.master);
            let text = format!(
                "backups: {first}{others}; this copy of the log of {master} is quarantined. Check the disk"
            );
            turn.outbox.say(Level::Warn, "segment-damaged", text);
        }
        if notices.is_empty() {
            if told_at.take().is_some() {
                turn.outbox.say(
                    Level::Info,
                    "segment-damage-cleared",
                    "backups: no damaged copy is left on this node".to_owned(),
                );
            }
        } else if !findings.is_empty() || told_at.is_none_or(|at| TELL_DAMAGE_EVERY <= turn.now.since(at)) {
            *told_at = Some(turn.now);
            notices
                .into_iter()
                .for_each(|it| self.outbound.send(turn, it.name.log.master, &Body::Ack(it), 0));
        }
    }

    /// Appends the response to a member's bulk request for this backup. Returns `false` for any other request.
    pub fn answer_backup(
        &self,
        now: Instant,
        view: &ClusterView,
        request: &[u8],
        read: ReadCopy<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some((cloud, (request, bytes))) = self.ramcloud.as_deref().zip(Request::decode(request)) else {
            return false;
        };
        let response = match request {
            Request::Fence(log, from) => {
                let mut inventory = cloud.store.lock().fence(log, from);
                inventory.free_bytes = self.free_bytes(cloud, log);
                Some(Response::Inventory(inventory))
            }
            Request::Entries { name, length, partitions, cursor, readers } => {
                let load = |buffer| {
                    let split = Split::new(name, cloud.read(name, 0..length, read, buffer)?, |entry| {
                        partition_of(view, entry)
                    });
                    split
                        .inspect_err(|valid| cloud.store.lock().quarantine(name, *valid, Cause::Checksum))
                        .ok()
                };
                // Readers that drift apart in the log need a larger cache, which may take unused memory.
                let (segment_bytes, mut cache) = (self.segment_bytes(cloud), cloud.cache.lock());
                let bytes_max = segment_bytes * 5 / 2
                    + (self.space.unused_bytes() / 4).min(CACHED_SEGMENTS_MAX * segment_bytes);
                let split = cache.get((name, length, readers), bytes_max, load).map(|split| {
                    Response::Entries.encode(out);
                    split.copy(&partitions, cursor, PAGE_BYTES.min(segment_bytes), out);
                });
                split.is_none().then_some(Response::Refused)
            }
            Request::Read(name, range) => {
                cloud.read_chunks(name, range, read, out).is_none().then_some(Response::Refused)
            }
            Request::Write { name, at, serial } => {
                Some(cloud.store.lock().write(now, (name, at, serial), bytes))
            }
            Request::Audit { log, range, keep, serial } => {
                Some(cloud.store.lock().audit((log, serial), range, &keep))
            }
        };
        response.inspect(|response| response.encode(out));
        true
    }
}

/// The partition that an entry belongs to.
fn partition_of(view: &ClusterView, entry: &Entry<'_>) -> Option<u16> {
    match entry {
        Entry::Record { key, .. } | Entry::Gone { key } => Some(view.partition_of(key.as_bytes())),
        Entry::Forgotten { partition, .. } => Some(*partition),
        Entry::Done { request, .. } => partition_of_request(*request),
        Entry::Number { partition, .. } => Some(*partition),
        Entry::Cluster { .. }
        | Entry::Strict { .. }
        | Entry::StrictNote { .. }
        | Entry::Floor { .. }
        | Entry::Unreplicated { .. }
        | Entry::Receipts { .. }
        | Entry::LateValue { .. } => None,
    }
}

impl RamCloud {
    /// Reads a range of a copy from its file and its buffers. A read error counts as damage.
    fn read(&self, name: Name, range: Range<u32>, read: ReadCopy<'_>, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let unwritten = self.store.lock().unwritten(name, range.clone())?;
        let written = range.len() - unwritten.len();
        bytes.resize(range.len(), 0);
        if 0 < written
            && let Err(error) = read(name, range.start as usize, &mut bytes[..written])
        {
            if error.kind() != std::io::ErrorKind::ResourceBusy {
                let valid = read_valid_until(name, range.start..range.start + written as u32, read);
                self.store.lock().quarantine(name, valid, Cause::Checksum);
            }
            return None;
        }
        bytes[written..].copy_from_slice(&unwritten);
        Some(bytes)
    }

    /// Appends the chunks at the start of a range.
    fn read_chunks(
        &self,
        name: Name,
        range: Range<u32>,
        read: ReadCopy<'_>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let start = range.start as usize;
        let bytes =
            self.read(name, range.start..range.end.min((start + PAGE_BYTES) as u32), read, Vec::new())?;
        let Some(last) = chunks(name, start, &bytes).last() else {
            self.store.lock().quarantine(name, range.start, Cause::Checksum);
            return None;
        };
        Response::Chunks.encode(out);
        out.extend_from_slice(&bytes[..last.end - start]);
        Some(())
    }
}
