//! Replay protection by challenge-response, for frames that are not addressed to this process's generation.
//!
//! Invariant: a sender counts as running only after it has echoed a nonce of this process. This module sends nothing.

use std::collections::VecDeque;
use std::net::SocketAddr;
use violet_base::ids::{Generation, MemberId};
use violet_base::time::{Duration, Instant};

/// The least time between two challenges, or two corrections, to one sender.
const CHALLENGE_EVERY: Duration = Duration::from_millis(100);
/// The most senders tracked. The oldest is dropped first, and is challenged again if it returns.
const SENDERS_MAX: usize = 1_024;

/// A member's ID and the generation of its process.
pub type Process = (MemberId, Generation);

/// The challenge state of each sender of misaddressed frames, oldest first.
#[derive(Debug, Default)]
pub struct Liveness(VecDeque<Sender>);

#[derive(Debug)]
struct Sender {
    process: Process,
    from: SocketAddr,
    nonce: Option<u64>,
    challenged_at: Instant,
    corrected_at: Instant,
    is_due: bool,
    is_running: bool,
    /// The sender's last gossip frame, held until it answers the challenge.
    held: Option<Vec<u8>>,
}

impl Liveness {
    /// Whether this sender has answered a challenge. If not, one becomes due, and the gossip frame is held.
    pub fn check(&mut self, now: Instant, process: Process, from: SocketAddr, gossip: Option<&[u8]>) -> bool {
        let index =
            self.0.iter().position(|it| (it.process, it.from) == (process, from)).unwrap_or_else(|| {
                if self.0.len() == SENDERS_MAX {
                    self.0.pop_front();
                }
                self.0.push_back(Sender {
                    process,
                    from,
                    nonce: None,
                    challenged_at: now,
                    corrected_at: Instant::ZERO,
                    is_due: true,
                    is_running: false,
                    held: None,
                });
                self.0.len() - 1
            });
        let sender = &mut self.0[index];
        if !sender.is_running {
            sender.is_due |= CHALLENGE_EVERY <= now.since(sender.challenged_at);
            sender.held = gossip.map(Vec::from).or(sender.held.take());
        }
        sender.is_running
    }

    /// Rate-limits the frames that tell a sender this node's generation, and returns whether one may go now. The answer
    /// may be misaddressed again, and must not start a loop.
    pub fn may_correct(&mut self, now: Instant, process: Process) -> bool {
        let sender = self.0.iter_mut().find(|it| it.process == process);
        sender
            .filter(|it| CHALLENGE_EVERY <= now.since(it.corrected_at))
            .map(|it| it.corrected_at = now)
            .is_some()
    }

    /// The address and nonce of each challenge that is due.
    pub fn take_due(
        &mut self,
        now: Instant,
        new_nonce: impl Fn(SocketAddr) -> u64,
    ) -> Vec<(SocketAddr, u64)> {
        let challenge = |sender: &mut Sender| {
            (sender.is_due, sender.challenged_at) = (false, now);
            (sender.from, *sender.nonce.get_or_insert_with(|| new_nonce(sender.from)))
        };
        self.0.iter_mut().filter(|sender| sender.is_due).map(challenge).collect()
    }

    /// Whether this is the nonce of one of its challenges.
    #[must_use]
    pub fn has_asked(&self, nonce: u64) -> bool {
        self.0.iter().any(|sender| sender.nonce == Some(nonce))
    }

    /// Takes a signed answer from a process of this generation. Returns its held frame, with the source address.
    pub fn on_answer(&mut self, nonce: u64, generation: Generation) -> Option<(SocketAddr, Vec<u8>)> {
        let sender = self.0.iter_mut().find(|it| it.nonce == Some(nonce) && it.process.1 == generation)?;
        (sender.is_running, sender.is_due) = (true, false);
        Some((sender.from, sender.held.take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_challenged_process_answers_and_the_table_is_bounded() {
        let (mut senders, now, from) =
            (Liveness::default(), Instant::ZERO, SocketAddr::from(([10, 0, 0, 1], 1)));
        let check = |senders: &mut Liveness, id| senders.check(now, (MemberId(id), 5), from, Some(b"frame"));
        for challenges in [1, 0] {
            assert!(!check(&mut senders, 0));
            assert_eq!(senders.take_due(now, |_| 7).len(), challenges);
        }
        assert_eq!([senders.on_answer(8, 5), senders.on_answer(7, 6)], [None, None]);
        assert_eq!(senders.on_answer(7, 5), Some((from, b"frame".to_vec())));
        assert!(check(&mut senders, 0));
        let corrections =
            [1, 1, 2].map(|it| senders.may_correct(now + CHALLENGE_EVERY * it, (MemberId(0), 5)));
        assert_eq!(corrections, [true, false, true]);
        assert!((1..=SENDERS_MAX as u64).chain([0]).all(|id| !check(&mut senders, id)));
    }
}
