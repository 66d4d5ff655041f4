//! Holds the first replies of a pipeline until the others are ready, so that all leave in one write.
//!
//! Invariant: output is held only while a further reply is expected, and never keeps a command from proceeding.

use super::Connection;
use crate::memcached::output::OUTPUT_BYTES_MAX;
use violet_base::time::{Duration, Instant};

/// How long output is normally held. Including the timer's latency, a reply waits at most 1 ms.
const HELD_FOR_MAX: Duration = Duration::from_micros(900);
/// How long output is held if the next reply needs only nearby replicas, which answer within 5 ms even under load.
const HELD_FOR_NEAR_ROUND: Duration = Duration::from_micros(4_900);
/// Output of this size is sent at once, because it is worth a system call of its own.
const HELD_BYTES_MAX: usize = 48 * 1024;

impl Connection {
    /// Until when the output should wait, if it should. The driver must ask again then, and after each reply.
    #[inline]
    pub fn hold_output(&mut self, now: Instant) -> Option<Instant> {
        if !self.pipeline.expects_reply() && !self.may_advance() {
            return None;
        }
        let needs_room = self.has_step() || self.pipeline.is_reading();
        let bytes_max = if needs_room { OUTPUT_BYTES_MAX } else { HELD_BYTES_MAX };
        let time = if self.pipeline.is_next_near() { HELD_FOR_NEAR_ROUND } else { HELD_FOR_MAX };
        (1..bytes_max)
            .contains(&self.output_bytes())
            .then(|| *self.held_until.get_or_insert(now + time))
            .filter(|until| now < *until)
    }
}
