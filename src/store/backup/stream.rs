//! The reliable delivery of one segment's chunks to its backups: a congestion window per backup, and go-back-N after a probe
//! has shown a loss. A backup that is only slow thus gets no retransmission.
//!
//! Invariant: a chunk is kept until every backup has acknowledged it.

use super::message::{Ack, Append};
use super::segment::{CHUNK_BYTES_MAX, CHUNK_HEAD_BYTES, Kind, chunk_head};
use super::{Backup, Id, Name};
use bytes::Bytes;
use std::collections::VecDeque;
use violet_base::time::{Duration, Instant};

/// The minimum, maximum and initial congestion window: the unacknowledged bytes per backup.
const WINDOW_BYTES_MIN: u32 = CHUNK_BYTES_MAX as u32;
const WINDOW_BYTES_MAX: u32 = 512 << 10;
const WINDOW_BYTES_FIRST: u32 = 128 << 10;
/// The silence, beyond two RTTs, after which a backup is probed. It doubles up to twice.
pub const PROBE_AFTER: Duration = Duration::from_millis(5);
/// A backup is given up when it has made no progress for this long and this many probes. The count protects it from a pause
/// of the master.
const STALL_MAX: Duration = Duration::from_secs(2);
const PROBES_MAX: u32 = 12;

/// The network, as a master sees it.
pub trait Transport {
    /// Sends an append and the parts of its chunk.
    fn send(&mut self, to: Id, append: &Append, chunk: [&[u8]; 2], is_retry: bool);
    /// The RTT to a member.
    fn round_trip(&self, to: Id) -> Duration;
}

/// Whole log entries, and the log offset after them.
pub type Entries = (Bytes, u64);

#[derive(Debug)]
struct Chunk {
    at: u32,
    head: [u8; CHUNK_HEAD_BYTES],
    payload: Bytes,
    /// The log offset after the chunk's entries; `None` for a header or trailer.
    log_end: Option<u64>,
}

impl Chunk {
    fn end(&self) -> u32 {
        self.at + (CHUNK_HEAD_BYTES + self.payload.len()) as u32
    }
}

/// The progress of one backup.
#[derive(Debug)]
pub struct Follower {
    /// Its process.
    pub backup: Backup,
    /// The backup has refused an append, restarted, stalled or become inactive, and gets no further chunks.
    pub has_failed: bool,
    /// The bytes that it has fsynced.
    pub synced: u32,
    received: u32,
    /// The next byte to send, and the highest ever sent.
    sent: u32,
    sent_max: u32,
    /// The highest stamps that were sent and acknowledged.
    stamp_sent: u64,
    stamp: u64,
    window_bytes: u32,
    /// The stamp of the last probe and `sent` at that time, until it is answered.
    probe: Option<(u64, u32)>,
    /// The time of the last send or progress. `stall` holds when the wait for progress began, and the probes sent since.
    active_at: Instant,
    stall: Option<(Instant, u32)>,
}

/// The transfer of one segment to its backups.
#[derive(Debug)]
pub struct Stream {
    /// The segment's name.
    pub name: Name,
    /// Its backups.
    pub followers: Vec<Follower>,
    /// Whether a chunk counts as acknowledged only once it is fsynced.
    is_sync: bool,
    /// The chunks after the offset `committed`.
    chunks: VecDeque<Chunk>,
    committed: u32,
    length: u32,
}

impl Stream {
    /// A stream that begins with this header.
    #[must_use]
    pub fn new(name: Name, backups: &[Backup], header: Vec<u8>, is_sync: bool) -> Self {
        let follower = |backup: &Backup| Follower {
            backup: *backup,
            has_failed: false,
            synced: 0,
            received: 0,
            sent: 0,
            sent_max: 0,
            stamp_sent: 0,
            stamp: 0,
            window_bytes: WINDOW_BYTES_FIRST,
            probe: None,
            active_at: Instant::ZERO,
            stall: None,
        };
        let followers = backups.iter().map(follower).collect();
        let mut stream = Self { name, followers, is_sync, chunks: VecDeque::new(), committed: 0, length: 0 };
        stream.push(Kind::Header, header.into(), None);
        stream
    }

    /// Appends a chunk.
    pub fn push(&mut self, kind: Kind, payload: Bytes, log_end: Option<u64>) {
        debug_assert_eq!(kind == Kind::Header, self.length == 0, "a segment has one header, at its start");
        debug_assert_eq!(
            kind == Kind::Entries,
            log_end.is_some(),
            "exactly the chunks of entries have a log offset"
        );
        debug_assert_eq!(
            self.chunks.back().map_or(self.committed, Chunk::end),
            self.length,
            "a chunk follows the one before it"
        );
        let head = chunk_head(self.name, self.length as usize, kind, &payload);
        let chunk = Chunk { at: self.length, head, payload, log_end };
        self.length = chunk.end();
        self.chunks.push_back(chunk);
    }

    /// The bytes that were pushed.
    #[must_use]
    pub fn length(&self) -> u32 {
        self.length
    }

    /// The bytes that all backups have acknowledged.
    #[must_use]
    pub fn committed(&self) -> u32 {
        self.committed
    }

    /// Whether no chunk is waiting to be committed.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether a backup has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.followers.iter().any(|it| it.has_failed)
    }

    /// How many backups have answered a frame with at least this stamp.
    #[must_use]
    pub fn confirmations(&self, stamp: u64) -> usize {
        self.followers.iter().filter(|it| stamp <= it.stamp).count()
    }

    /// Takes back the entries that are not committed.
    pub fn take_uncommitted(&mut self) -> impl DoubleEndedIterator<Item = Entries> {
        self.chunks.drain(..).filter_map(|chunk| Some((chunk.payload, chunk.log_end?)))
    }

    /// Handles a backup's acknowledgement of this segment.
    pub fn on_ack(&mut self, now: Instant, from: Id, ack: &Ack) {
        let Some(it) = self.followers.iter_mut().find(|it| it.backup.id == from) else { return };
        if ack.is_refused || ack.incarnation != it.backup.incarnation {
            return it.has_failed = true;
        }
        let is_confirmation = it.stamp < ack.stamp && self.length <= it.acknowledged(self.is_sync);
        if it.received < ack.received || it.synced < ack.synced || is_confirmation {
            let gained = ack.received.saturating_sub(it.received);
            it.window_bytes = (it.window_bytes + gained / 16).min(WINDOW_BYTES_MAX);
            (it.active_at, it.stall) = (now, None);
        }
        (it.received, it.synced, it.stamp) =
            (it.received.max(ack.received), it.synced.max(ack.synced), it.stamp.max(ack.stamp));
        if it.probe.take_if(|(stamp, _)| *stamp <= ack.stamp).is_some_and(|(_, sent)| it.received < sent) {
            (it.sent, it.window_bytes) = (it.received, (it.window_bytes / 2).max(WINDOW_BYTES_MIN));
        }
        it.sent = it.sent.max(it.received);
    }

    /// Drops the chunks that this many backups have acknowledged, and returns the log offset after their entries.
    pub fn commit(&mut self, quorum: usize) -> Option<u64> {
        let mut log_end = None;
        let count =
            |end: u32| self.followers.iter().filter(|it| end <= it.acknowledged(self.is_sync)).count();
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| quorum <= count(chunk.end())) {
            (self.committed, log_end) = (chunk.end(), chunk.log_end.or(log_end));
        }
        debug_assert!(
            self.chunks.front().is_none_or(|chunk| chunk.at == self.committed),
            "a chunk is kept until it is committed"
        );
        log_end
    }

    /// Sends what the windows allow, and the probes that are due. Each backup must answer the stamp `wanted`, and fsync if
    /// `wants_sync`. Returns whether any of them is awaited.
    pub fn send(
        &mut self,
        now: Instant,
        stamp: &mut u64,
        (wanted, wants_sync): (u64, bool),
        transport: &mut impl Transport,
    ) -> bool {
        let (mut is_waiting, wants_sync) = (false, wants_sync || self.is_sync);
        for it in self.followers.iter_mut().filter(|it| !it.has_failed) {
            if self.length <= it.acknowledged(wants_sync) && wanted <= it.stamp {
                it.stall = None;
                continue;
            }
            is_waiting = true;
            let (to, incarnation) = (it.backup.id, it.backup.incarnation);
            let append = |at, stamp| Append { name: self.name, incarnation, at, stamp, wants_sync };
            debug_assert!(it.received <= it.sent, "acknowledged bytes are not sent again");
            debug_assert!(
                (WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX).contains(&it.window_bytes),
                "the congestion window stays within its limits"
            );
            let first = self.chunks.partition_point(|chunk| chunk.at < it.sent);
            for chunk in
                self.chunks.range(first..).take_while(|chunk| chunk.at < it.received + it.window_bytes)
            {
                transport.send(
                    to,
                    &append(chunk.at, *stamp),
                    [&chunk.head, &chunk.payload],
                    chunk.at < it.sent_max,
                );
                (it.sent, it.sent_max) = (chunk.end(), it.sent_max.max(chunk.end()));
                (it.stamp_sent, it.active_at) = (*stamp, now);
            }
            if it.stamp_sent < wanted {
                transport.send(to, &append(it.sent, *stamp), [&[], &[]], false);
                (it.stamp_sent, it.active_at) = (*stamp, now);
            }
            let (since, probes) = it.stall.get_or_insert((now, 0));
            if 2 * transport.round_trip(to) + PROBE_AFTER * (1 << (*probes).min(2)) <= now.since(it.active_at)
            {
                (*stamp, *probes) = (*stamp + 1, *probes + 1);
                it.has_failed = STALL_MAX <= now.since(*since) && PROBES_MAX <= *probes;
                // The answer to an earlier probe counts too, or an RTT above the timeout would never show a loss.
                it.probe = it.probe.or(Some((*stamp, it.sent)));
                (it.stamp_sent, it.active_at) = (*stamp, now);
                transport.send(to, &append(it.sent, *stamp), [&[], &[]], false);
            }
        }
        is_waiting
    }

    /// Probes each backup that has received more than it has reported as fsynced.
    pub fn poll_fsyncs(&self, transport: &mut impl Transport) {
        for it in self.followers.iter().filter(|it| it.synced < it.received && !it.has_failed) {
            let append = Append {
                name: self.name,
                incarnation: it.backup.incarnation,
                at: it.received,
                stamp: 0,
                wants_sync: false,
            };
            transport.send(it.backup.id, &append, [&[], &[]], false);
        }
    }
}

impl Follower {
    fn acknowledged(&self, with_fsync: bool) -> u32 {
        if with_fsync { self.synced } else { self.received }
    }
}
