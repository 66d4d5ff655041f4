//! Detects lost GSO bursts from client retries, because clients cannot be probed.
//!
//! A reply that has left in a burst is sent singly when its request comes again. Each host also has one *sample* at a time:
//! a burst that counts as lost if it is retried. After several losses in a row, the next sample is a *control*, which is
//! sent singly at once.
//! If that is not retried, GSO is at fault, and not the network or an impatient client.
//!
//! Invariant: memory is constant, and so is the work for a burst while no client retries.

use crate::cluster::link::Link;
use crate::cluster::link::payload::REPLY_PREFIX_BYTES;
use crate::outbox::{Outbox, ReplyBurst};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// The size of the host table. A host has one slot for short bursts and one for long ones; colliding hosts share slots.
const SLOTS: usize = u32::BITS as usize;
/// How many recent bursts a slot remembers besides its sample.
const RECENT_MAX: usize = 64;
/// A sampled burst counts as delivered if the client does not retry within this time.
const RETRIED_WITHIN: Duration = Duration::from_millis(1_500);
/// The pause after a lost sample, so that one overflow of a buffer counts once.
const SAMPLE_GAP: Duration = Duration::from_millis(100);
/// How many samples in a row must be lost before a control is sent without GSO.
const LOSSES_MIN: u32 = 6;
/// Replaces [`LOSSES_MIN`] for a host that loses single datagrams too.
const LOSSY_LOSSES_MIN: u32 = 24;
/// How long a host counts as suspect after a retry, and as lossy after it retries a reply that was sent without GSO.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// Identifies a request across its attempts. It is never 0.
type Digest = u32;

/// The recent bursts to all clients.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// Leaf locks.
    slots: [Mutex<Host>; SLOTS],
    /// A bit for each slot that has seen a retry lately.
    suspects: AtomicU32,
    /// The digest of a suspect's sample, or 0. It is looked for in all replies, since its retry need not end a burst.
    awaited: AtomicU32,
    /// Until this time, in nanoseconds, retries do not count as lost bursts; see [`Link::excuse_bursts`].
    excused_until: AtomicU64,
}

#[derive(Debug, Default)]
struct Host {
    /// A direct-mapped cache of recent bursts: the request's digest, and whether it was retried. Empty until the first
    /// burst.
    recent: Vec<(Digest, bool)>,
    sample: Option<Sample>,
    next_sample_at: Instant,
    losses: u32,
    suspect_until: Instant,
    lossy_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    digest: Digest,
    to: SocketAddr,
    ends_at: Instant,
    is_control: bool,
}

impl Host {
    /// Records a burst to this host. Returns whether to send it as single datagrams, because of a retry or a control.
    fn on_burst(&mut self, now: Instant, to: SocketAddr, digest: Digest) -> bool {
        self.recent.resize(RECENT_MAX, (0, false));
        let is_sample = self.end_sample(now, digest);
        let entry = &mut self.recent[digest as usize % RECENT_MAX];
        let is_retry = is_sample || entry.0 == digest;
        if std::mem::replace(entry, (digest, is_retry)) == (digest, true) {
            self.lossy_until = now + REMEMBERED_FOR;
        }
        if is_retry {
            self.suspect_until = now + REMEMBERED_FOR;
            return true;
        }
        self.expire_sample(now);
        if self.sample.is_none() && self.next_sample_at <= now {
            let is_control =
                (if now < self.lossy_until { LOSSY_LOSSES_MIN } else { LOSSES_MIN }) <= self.losses;
            self.sample = Some(Sample { digest, to, ends_at: now + RETRIED_WITHIN, is_control });
        }
        self.sample.is_some_and(|sample| sample.is_control)
    }

    /// If `digest` is that of the current sample, counts the sample as lost and returns `true`.
    fn end_sample(&mut self, now: Instant, digest: Digest) -> bool {
        let Some(sample) = self.sample.take_if(|sample| sample.digest == digest) else { return false };
        (self.losses, self.next_sample_at) = (self.losses + 1, now + SAMPLE_GAP);
        if sample.is_control {
            (self.losses, self.lossy_until) = (0, now + REMEMBERED_FOR);
        }
        true
    }

    /// Ends a sample that was not retried in time, and resets the loss count. A control is left for [`Retries::review`].
    fn expire_sample(&mut self, now: Instant) {
        if self.sample.take_if(|sample| sample.ends_at <= now && !sample.is_control).is_some() {
            self.losses = 0;
        }
    }

    fn is_suspect(&self, now: Instant) -> bool {
        now < self.suspect_until || (0 < self.losses && self.sample.is_some())
    }
}

impl Retries {
    #[inline]
    pub(super) fn awaits_retry(&self) -> bool {
        self.awaited.load(Relaxed) != 0
    }

    /// Records a burst in its host's slot. Returns whether to send it as single datagrams instead.
    fn on_burst(&self, now: Instant, burst: ReplyBurst, digest: Digest) -> bool {
        let slot = slot_of(burst);
        let mut host = self.slots[slot].lock();
        let is_single = host.on_burst(now, burst.to, digest);
        if now.as_nanos() < self.excused_until.load(Relaxed) {
            (host.sample, host.losses) = (None, 0);
        }
        if host.is_suspect(now) {
            self.suspects.fetch_or(1 << slot, Relaxed);
            if host.sample.is_some_and(|sample| sample.digest == digest) {
                self.awaited.store(digest, Relaxed);
            }
        }
        is_single
    }

    /// Checks whether a reply that does not end a burst answers a retry of the awaited sample.
    fn on_reply(&self, now: Instant, digest: Digest) {
        if self.awaited.load(Relaxed) == digest {
            self.awaited.store(0, Relaxed);
            self.suspect_slots().for_each(|slot| _ = self.slots[slot].lock().end_sample(now, digest));
        }
    }

    fn suspect_slots(&self) -> impl Iterator<Item = usize> {
        let suspects = self.suspects.load(Relaxed);
        (0..SLOTS).filter(move |slot| suspects & 1 << slot != 0)
    }

    /// Expires samples. Returns a client that has lost its bursts but received the control, which shows that GSO is at
    /// fault.
    pub(super) fn review(&self, now: Instant) -> Option<SocketAddr> {
        let mut stale = self.awaited.load(Relaxed);
        for slot in self.suspect_slots() {
            let mut host = self.slots[slot].lock();
            host.expire_sample(now);
            match host.sample {
                Some(control) if control.ends_at <= now => return Some(control.to),
                Some(sample) if sample.digest == stale => stale = 0,
                _ if !host.is_suspect(now) => _ = self.suspects.fetch_and(!(1 << slot), Relaxed),
                _ => {}
            }
        }
        // Keep the digest if a worker has stored that of a newer sampled burst meanwhile.
        let _ = self.awaited.compare_exchange(stale, 0, Relaxed, Relaxed);
        None
    }

    pub(super) fn reset(&self) {
        self.slots.iter().for_each(|slot| *slot.lock() = Host::default());
        self.awaited.store(0, Relaxed);
    }
}

impl Link {
    /// Feeds the outbox's latest reply to burst loss detection. `id` returns bytes that begin with the request ID,
    /// which a retry would repeat.
    #[inline]
    pub(crate) fn watch_reply<'a>(
        &self,
        now: Instant,
        outbox: &mut Outbox,
        id: impl FnOnce() -> Option<&'a [u8]>,
    ) {
        let bursts = &self.common.bursts;
        if !bursts.are_on.load(Relaxed) {
            return;
        }
        let burst = outbox.take_reply_burst();
        if (burst.is_some() || bursts.clients.awaits_retry())
            && let Some(digest) = id().map(digest_of)
        {
            match burst {
                Some(burst) => self.on_reply_burst(now, outbox, burst, digest),
                None => bursts.clients.on_reply(now, digest),
            }
        }
    }

    /// Feeds the replies to unbatched requests to burst loss detection. Only the outbox's last burst is sampled.
    #[inline(never)]
    pub(super) fn watch_plain_replies(&self, now: Instant, outbox: &mut Outbox) {
        let (clients, burst) = (&self.common.bursts.clients, outbox.take_reply_burst());
        if clients.awaits_retry() {
            for send in outbox.sends().iter().filter(|send| send.is_unseen_reply()) {
                clients.on_reply(now, digest_of(outbox.bytes(send)));
            }
        }
        if let Some((burst, last)) = burst.zip(outbox.sends().last()) {
            let digest = digest_of(outbox.bytes(last));
            self.on_reply_burst(now, outbox, burst, digest);
        }
    }

    #[inline(never)]
    fn on_reply_burst(&self, now: Instant, outbox: &mut Outbox, burst: ReplyBurst, digest: Digest) {
        if self.common.bursts.clients.on_burst(now, burst, digest) {
            outbox.send_last_singly(burst.to);
        }
    }

    /// Briefly stops counting client retries as lost bursts, because this node's own delay explains them.
    pub(crate) fn excuse_bursts(&self, now: Instant) {
        self.common.bursts.clients.excused_until.store((now + RETRIED_WITHIN).as_nanos(), Relaxed);
    }
}

fn digest_of(reply: &[u8]) -> Digest {
    (xxh3_64(reply.get(..REPLY_PREFIX_BYTES).unwrap_or(reply)) as Digest).max(1)
}

/// The index in the host table for a burst. The port is ignored, because a client opens a new socket after timeouts.
fn slot_of(burst: ReplyBurst) -> usize {
    let hash = match burst.to.ip() {
        IpAddr::V4(ip) => xxh3_64(&ip.octets()),
        IpAddr::V6(ip) => xxh3_64(&ip.octets()),
    };
    (hash as usize ^ usize::from(burst.exceeds_packet)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn burst() -> ReplyBurst {
        ReplyBurst { to: ([127, 0, 0, 1], 1).into(), exceeds_packet: true }
    }

    /// The seconds until a verdict, within an hour. `is_retried` gets the attempt and whether its reply was sent singly.
    fn check(retries: &Retries, mut is_retried: impl FnMut(u32, bool) -> bool) -> Option<u32> {
        (1..36_000).find_map(|request| {
            let now = Instant::ZERO + SAMPLE_GAP * request;
            (0..4).find(|attempt| !is_retried(*attempt, retries.on_burst(now, burst(), request)));
            retries.review(now).map(|_| request / 10)
        })
    }

    fn chance(percent: u64) -> impl FnMut() -> bool {
        let mut count = 0_u64;
        move || {
            count += 1;
            xxh3_64(&count.to_le_bytes()) % 100 < percent
        }
    }

    #[test]
    fn lost_bursts_are_found_also_among_other_loss() {
        assert_eq!(check(&Retries::default(), |_, is_single| !is_single), Some(2));
        let mut is_lost = chance(15);
        assert!(check(&Retries::default(), |_, is_single| !is_single || is_lost()).is_some_and(|it| it < 10));
    }

    #[test]
    fn loss_impatience_and_lag_are_not_blamed_on_bursts() {
        for percent in [0, 5, 20, 50, 100] {
            let mut is_lost = chance(percent);
            assert_eq!(check(&Retries::default(), |_, _| is_lost()), None, "{percent}");
        }
        assert_eq!(check(&Retries::default(), |attempt, _| attempt == 0), None);
        let lagging = Retries { excused_until: u64::MAX.into(), ..Retries::default() };
        assert_eq!(check(&lagging, |_, is_single| !is_single), None);
    }

    #[test]
    fn excess_bursts_replace_older_ones_but_not_the_sample() {
        let (retries, last) = (Retries::default(), RECENT_MAX as u32 + 2);
        let is_retry = |digest| retries.on_burst(Instant::ZERO, burst(), digest);
        assert!(!(1..=last).any(is_retry));
        assert_eq!([last, 3, 2, 1].map(is_retry), [true, true, false, true]);
    }
}
