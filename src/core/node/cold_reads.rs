//! Completes the disk reads of `values=disk`, and requests the repair of values that cannot be read.
//!
//! Invariant: an operation that was parked before this node was fenced does not continue.

use super::Node;
use super::frames::Delay;
use crate::cluster::Turn;
use crate::events::Level;
use crate::log::{Location, slot_name};
use crate::metrics::Metric;
use crate::outbox::{ColdRead, Outbox};
use crate::peer::Message;
use crate::requests::scan::Scanner;
use crate::requests::shared::cold::{Parked, ParkedFrame, WAITERS_MAX};
use crate::time::{Duration, Instant};
use violet_client::Key;

/// The reads that a driver should queue: one for every waiter, and as many that nobody waits for.
pub const COLD_READS_MAX: usize = 2 * WAITERS_MAX;
/// In each such interval, at most [`WARNED_KEYS_MAX`] unreadable keys are logged, each once.
const WARN_EVERY: Duration = Duration::from_secs(60);
const WARNED_KEYS_MAX: usize = 64;

/// The unreadable keys that were logged in the current interval.
#[derive(Debug, Default)]
pub(super) struct WarnedKeys {
    since: Instant,
    keys: Vec<Key>,
}

impl WarnedKeys {
    fn admits(&mut self, now: Instant, key: &Key) -> bool {
        if WARN_EVERY <= now.since(self.since) {
            *self = Self { since: now, keys: Vec::new() };
        }
        let is_new = self.keys.len() < WARNED_KEYS_MAX && !self.keys.contains(key);
        self.keys.extend(is_new.then_some(key));
        is_new
    }
}

impl Node {
    /// Takes the result of a read that an outbox has asked for, which is `None` after an I/O error, and continues the
    /// operation that waits for it. Any thread may call this; it never blocks.
    pub fn on_cold_read(&self, now: Instant, read: &ColdRead, bytes: Option<&[u8]>, outbox: &mut Outbox) {
        outbox.count(Metric::ColdReads);
        if Scanner::has_asked_for(read) {
            return self
                .serve(now, outbox, |requests, turn| requests.scanner().on_cold_read(turn, read, bytes));
        }
        let partition = self.view.load().partition_of(read.key.as_bytes());
        self.replica.on_read(partition, &read.key, &read.value, bytes);
        let Some(token) = read.waiter else { return };
        self.serve(now, outbox, |requests, turn| {
            if let Some(Parked { at, waiter }) = requests.protocol.resume(turn, token)
                && self.states.fenced_at() <= at
            {
                self.resume_frame(turn, at, &waiter);
            }
        });
    }

    fn resume_frame(&self, turn: &mut Turn<'_>, parked_at: Instant, frame: &ParkedFrame) {
        let delay = Delay { late_by: frame.late_by + turn.now.since(parked_at), received_at: parked_at };
        match turn.view.index_of(frame.from).zip(Message::decode(&frame.body)) {
            Some((from, message)) if delay.late_by < self.stale_after => {
                self.on_message(turn, from, &message, delay)
            }
            _ => turn.outbox.count(Metric::PeerStale),
        }
    }

    /// Asks the other replicas for the unreadable values.
    pub(super) fn review_cold_reads(&self, turn: &mut Turn<'_>) {
        let unreadable = self.replica.take_unreadable();
        turn.outbox.count_many(Metric::ColdReadsFailed, unreadable.len() as u64);
        for (key, _) in
            unreadable.iter().filter(|_| !inject!(self.replica, unreadable_values_are_not_repaired))
        {
            self.request_repair(turn, key);
        }
        for (key, cold) in unreadable.iter().filter(|(key, _)| self.warned_keys.lock().admits(turn.now, key))
        {
            let hex: String = key.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
            let text = format!(
                "cannot read the value of \"{}\" (--key-hex {hex}) from {}; check the disk. Other replicas are asked for \
                 it. If none has it, overwrite or delete the key",
                key.as_bytes().escape_ascii(),
                if cold.entry == Location::LOST { "the log".to_owned() } else { slot_name(cold.entry.slot) }
            );
            turn.outbox.say(Level::Warn, "unreadable", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unreadable_key_is_logged_once_per_interval_up_to_a_limit() {
        let (mut warned, keys) =
            (WarnedKeys::default(), (0..=u8::MAX).map(|byte| Key::parse(&[byte / 2]).unwrap()));
        let mut logged = |now| keys.clone().filter(|key| warned.admits(now, key)).count();
        let times = [Instant::ZERO, Instant::ZERO + WARN_EVERY / 2, Instant::ZERO + WARN_EVERY];
        assert_eq!(times.map(&mut logged), [WARNED_KEYS_MAX, 0, WARNED_KEYS_MAX]);
    }
}
