//! Reassembles the messages that arrive on streams.
//!
//! Invariant: a message is delivered only if all its parts were accepted in order, from one start of its sender.

use std::borrow::Cow;
use std::collections::BTreeMap;
use violet_base::ids::{Generation, MemberId};
use violet_base::peer::bulk::LARGE_FRAME_BYTES_MAX;
use violet_base::peer::stream::Part;
use violet_base::time::{Duration, Instant};

/// The limit on incomplete messages from all members. Further ones are dropped, and their senders retry.
pub const INBOX_BYTES_MAX: usize = 16 << 20;
/// A message without a further part for this long was dropped by its sender.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Incomplete {
    /// The sender's generation, the message number and the total length.
    identity: (Generation, u32, u32),
    extended_at: Instant,
    bytes: Vec<u8>,
}

/// The incomplete messages of a node, by sender and class.
#[derive(Debug, Default)]
pub struct Inbox {
    incomplete: BTreeMap<(MemberId, u8), Incomplete>,
    given_up: u64,
}

impl Inbox {
    /// Adds a part, and returns the encoded message if that completes it.
    pub fn add<'a>(
        &mut self,
        now: Instant,
        (from, generation): (MemberId, Generation),
        part: &Part<'a>,
    ) -> Option<Cow<'a, [u8]>> {
        let (key, total) = ((from, part.class as u8), part.total_bytes as usize);
        let identity = (generation, part.message, part.total_bytes);
        let mut earlier = self.incomplete.remove(&key);
        let continued =
            earlier.take_if(|it| it.identity == identity && it.bytes.len() == part.offset as usize);
        self.given_up += u64::from(earlier.is_some());
        let mut bytes = match continued {
            _ if LARGE_FRAME_BYTES_MAX < total || total < part.offset as usize + part.bytes.len() => {
                return None;
            }
            Some(continued) => continued.bytes,
            None if part.offset != 0 => return None,
            None if part.bytes.len() == total => return Some(part.bytes.into()),
            None if INBOX_BYTES_MAX < self.bytes() + total => {
                self.given_up += 1;
                return None;
            }
            None => Vec::with_capacity(total),
        };
        bytes.extend_from_slice(part.bytes);
        if bytes.len() == total {
            return Some(bytes.into());
        }
        self.incomplete.insert(key, Incomplete { identity, extended_at: now, bytes });
        None
    }

    /// The memory of the incomplete messages.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.incomplete.values().map(|it| it.bytes.capacity()).sum()
    }

    /// Frees abandoned messages. Returns how many messages were given up since the last call.
    pub fn expire(&mut self, now: Instant) -> u64 {
        let before = self.incomplete.len();
        self.incomplete.retain(|_, it| now.since(it.extended_at) < ABANDONED_AFTER);
        std::mem::take(&mut self.given_up) + (before - self.incomplete.len()) as u64
    }
}
