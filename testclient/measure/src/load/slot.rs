//! The state of an in-flight request, and the outcome that is kept after it ends.

use super::{NEVER, Nanos};
use crate::tally::Kind;

/// What the slot is waiting for, if anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Between requests, or finished for good.
    Idle,
    /// Waiting for a reply.
    Waiting,
    /// Backing off after an "overloaded" reply.
    Paused,
    /// In the think time before the client's next request.
    Resting,
}

/// The state of one in-flight request, including its datagram for retries.
pub struct Slot {
    /// The request's running number.
    pub number: u64,
    /// What the slot is waiting for, if anything.
    pub state: State,
    /// The operation type under which the request is counted.
    pub kind: Kind,
    /// The command code on the wire.
    pub command: u32,
    /// Index of the server that is asked.
    pub server: u32,
    /// Index of the server that was asked first. The request counts for it, even if another one answers.
    pub first_server: u32,
    /// Whether a retry went to another server.
    pub has_moved: bool,
    /// The index of the socket that sends the request.
    pub port: u32,
    /// The number of attempts sent or queued.
    pub attempts: u32,
    /// How often the request was reissued after "overloaded".
    pub restarts: u32,
    /// False for a request of the warm-up.
    pub is_counted: bool,
    /// The scheduled send time.
    pub due: Nanos,
    /// When the first attempt was sent; `NEVER` until then.
    pub first_sent: Nanos,
    /// When the latest attempt was sent.
    pub last_sent: Nanos,
    /// The length of the request's value.
    pub value_bytes: u32,
    /// The encoded request.
    pub datagram: Vec<u8>,
}

/// How a request ended, kept to classify further replies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Fate {
    /// Still in flight.
    Open,
    /// Answered without a retry.
    AnsweredAtOnce,
    /// Answered after a retry.
    AnsweredAfterRetry,
    /// Timed out on all attempts.
    GivenUp,
}

impl Slot {
    /// Whether the request has been sent more than once.
    pub fn was_retried(&self) -> bool {
        self.first_sent < self.last_sent
    }

    /// Creates an idle slot that uses the socket with index `port`.
    pub fn new(port: usize) -> Self {
        Self {
            number: 0,
            state: State::Idle,
            kind: Kind::Other,
            command: 0,
            server: 0,
            first_server: 0,
            has_moved: false,
            port: port as u32,
            attempts: 0,
            restarts: 0,
            is_counted: false,
            due: 0,
            first_sent: NEVER,
            last_sent: 0,
            value_bytes: 0,
            datagram: Vec::new(),
        }
    }
}
