//! A mutation on its way to its coordinator, and the one form in which an operation waits.

use super::reply_cache::RequestId;
use crate::cluster::link::Demand;
use crate::requests::op::{Op, OwnedOp};
use violet_base::ids::{MemberId, RequestKey};
use violet_base::peer::FastPath;
use violet_base::time::{Duration, Instant};

/// Limit on deferred requests: 10 MB at 10 KB each.
pub(super) const DEFERRED_MAX: usize = 1_024;

/// A mutation as it arrived at this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(super) op: &'a Op<'a>,
    pub(super) request: RequestKey,
    pub(super) waited: Duration,
    pub(super) hops: u8,
    pub(super) fast_path: Option<FastPath>,
}

/// An operation that waits for the disk, a completion check or the end of an isolation check.
#[derive(Clone, Debug)]
pub(crate) struct WaitingOp {
    pub(super) op: Box<OwnedOp>,
    /// The request's age when it began to wait.
    pub(super) waited: Duration,
    pub(super) hops: u8,
}

/// A request that the front end routes in a later turn.
#[derive(Debug)]
pub(super) struct Deferred {
    pub(super) request: WaitingOp,
    pub(super) since: Instant,
    /// Whether unreachable members were probed after the request arrived.
    pub(super) has_asked: bool,
    /// Set if this is the copy of a retry that was forwarded to this coordinator. It runs only if that member stays silent.
    pub(super) forwarded_to: Option<MemberId>,
}

impl Arrival<'_> {
    /// Describes the mutation for a link's admission control.
    pub(super) fn demand(&self) -> Demand {
        Demand { is_large: self.op.action.may_write_much(), is_forwarded: 0 < self.hops, waited: self.waited }
    }

    pub(super) fn id(&self) -> RequestId {
        RequestId::new(self.request, self.op.client.id)
    }
}

impl WaitingOp {
    pub(super) fn new(op: &Op<'_>, waited: Duration, hops: u8) -> Self {
        Self { op: Box::new(OwnedOp::new(op)), waited, hops }
    }
}
