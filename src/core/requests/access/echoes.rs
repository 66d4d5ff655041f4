//! Recognises this node's own error replies when an echo service returns them.
//!
//! In both wire formats, the replies "internal failure" and "unknown command" have the bytes of SHUTDOWN and WIPEOUT.
//!
//! Invariant: memory is bounded, and a datagram that this node did not send is never reported.

use std::collections::{BTreeMap, VecDeque};
use violet_base::ids::RequestKey;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// How long a sent reply is recognised, which is far above any RTT. Some clients reuse IDs, so a later request with the
/// same bytes is executed.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
const REPLIES_MAX: usize = 16_384;

#[derive(Debug, Default)]
struct Replies {
    sent_at: BTreeMap<u64, Instant>,
    /// The digests in `sent_at`, oldest first.
    order: VecDeque<u64>,
}

/// The digests of recent error replies that are also valid commands. A leaf lock.
#[derive(Debug, Default)]
pub(super) struct Echoes(Mutex<Replies>);

impl Echoes {
    pub(super) fn insert(&self, now: Instant, reply: &[u8]) {
        let (digest, mut replies) = (RequestKey::of(reply).short(), self.0.lock());
        if replies.sent_at.insert(digest, now).is_some() {
            return;
        }
        if replies.order.len() == REPLIES_MAX
            && let Some(oldest) = replies.order.pop_front()
        {
            replies.sent_at.remove(&oldest);
        }
        replies.order.push_back(digest);
    }

    pub(super) fn contains(&self, now: Instant, datagram: &[u8]) -> bool {
        let digest = RequestKey::of(datagram).short();
        self.0.lock().sent_at.get(&digest).is_some_and(|sent_at| now.since(*sent_at) <= REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_replies_are_remembered_for_a_while() {
        let (echoes, now) = (Echoes::default(), Instant::ZERO);
        (0..=REPLIES_MAX).for_each(|number| echoes.insert(now, &number.to_le_bytes()));
        let contains = |now, number: usize| echoes.contains(now, &number.to_le_bytes());
        assert!((0..=REPLIES_MAX).all(|number| contains(now + REMEMBERED_FOR, number) == (0 < number)));
        assert!(!contains(now + REMEMBERED_FOR * 2, 1));
    }
}
