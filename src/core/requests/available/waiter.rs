//! What the three roles [park](crate::requests::shared::cold) until a value is in memory.

use super::arrival::WaitingOp;
use super::read_op::ReadOp;
use crate::cluster::Turn;
use crate::requests::op::Op;
use crate::requests::shared::cold::{NotParked, ParkedFrame, Waiters};
use violet_base::ids::Token;
use violet_base::time::Duration;
use violet_store::storage::ColdValue;

/// What runs again after a read from the disk.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// A client's request.
    Request(WaitingOp),
    /// A GET for which this node has the newest value.
    Read(Token, Box<ReadOp>),
    Frame(ParkedFrame),
    /// The retransmission of a write.
    Write(Token),
}

impl From<ParkedFrame> for Waiter {
    fn from(frame: ParkedFrame) -> Self {
        Self::Frame(frame)
    }
}

impl Waiters<Waiter> {
    /// Parks a client's request until the key's value is in memory.
    #[cold]
    pub(super) fn park_request(
        &self,
        turn: &mut Turn<'_>,
        op: &Op<'_>,
        waited: Duration,
        hops: u8,
        cold: ColdValue,
    ) -> Result<(), NotParked> {
        self.may_park(&cold, op.datagram.len())?;
        self.park(turn, &op.key, cold, Waiter::Request(WaitingOp::new(op, waited, hops)));
        Ok(())
    }

    /// Client requests that wait for the disk.
    pub(super) fn requests(&self) -> usize {
        self.count(|waiter| matches!(waiter, Waiter::Request(_) | Waiter::Read(..)))
    }
}
