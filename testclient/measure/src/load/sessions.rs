//! Session IDs for a generator that numbers its requests from 0.
//!
//! A new session starts every 65,536 requests, so the 16-bit lag can always reach the session's oldest open request.

use std::collections::VecDeque;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use violet_client::MessageId;
use violet_client::wire::session::{NOT_PROTOBUF, SessionId};

/// The low bits of a request number are its sequence number; the rest select the session.
const SEQUENCE_BITS: u32 = u16::BITS;

/// The kind of request ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum IdKind {
    /// Opaque unique IDs, as course clients send.
    #[default]
    Course,
    /// IDs that acknowledge earlier replies, so Violet frees their completion records at once.
    Session,
}

impl IdKind {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Course => "course",
            Self::Session => "session",
        }
    }
}

/// Issues IDs and maps them back to requests.
#[derive(Debug)]
pub struct Sessions {
    first_session: u64,
    /// All requests below this number have ended.
    oldest: u64,
    /// The caller's slot for each request from `oldest` on.
    slots: VecDeque<u32>,
}

impl Sessions {
    /// `nonce` must be random.
    pub fn new(nonce: u64) -> Self {
        // 55 of the 56 bits, which leaves room to count up.
        Self { first_session: nonce >> 9 | NOT_PROTOBUF, oldest: 0, slots: VecDeque::new() }
    }

    /// The ID of the next request. `is_open` takes an earlier request's slot and number.
    pub fn issue(&mut self, slot: usize, is_open: impl Fn(usize, u64) -> bool) -> MessageId {
        while self.slots.front().is_some_and(|&slot| !is_open(slot as usize, self.oldest)) {
            self.slots.pop_front();
            self.oldest += 1;
        }
        let number = self.oldest + self.slots.len() as u64;
        let sequence = number as u16;
        let lag = self.slots.len().min(sequence.into()) as u16;
        self.slots.push_back(slot as u32);
        SessionId { session: self.first_session + (number >> SEQUENCE_BITS), sequence: sequence.into(), lag }
            .encode()
    }

    /// The slot and number of an issued ID. The slot is 0 once the request has been acknowledged.
    pub fn read(&self, id: MessageId) -> Option<(usize, u64)> {
        let id = SessionId::of(id)?;
        let first = id.session.checked_sub(self.first_session)?.checked_mul(1 << SEQUENCE_BITS)?;
        let number = first | u64::from(u16::try_from(id.sequence).ok()?);
        let Some(index) = number.checked_sub(self.oldest) else { return Some((0, number)) };
        Some((*self.slots.get(index as usize)? as usize, number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_request_is_never_acknowledged_even_beyond_the_largest_lag() {
        let mut sessions = Sessions::new(u64::MAX);
        let ids: Vec<_> = (0..65_538).map(|slot| sessions.issue(slot, |_, number| number == 5)).collect();
        let parsed = |number: usize| SessionId::of(ids[number]).unwrap();
        assert_eq!([4, 6, 65_535, 65_537].map(|number| parsed(number).first_incomplete()), [4, 5, 5, 0]);
        assert_ne!(parsed(65_535).session, parsed(65_536).session);
        let read = [4, 5, 65_537].map(|number| sessions.read(ids[number]).unwrap());
        assert_eq!(read, [(0, 4), (5, 5), (65_537, 65_537)]);
        assert_eq!(Sessions::new(1).read(ids[5]), None);
        assert_eq!(SessionId::of(sessions.issue(0, |_, _| false)).unwrap().lag, 0);
    }
}
