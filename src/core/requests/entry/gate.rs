//! The only way from an entry point into the protocol. It refuses the operations that their client may not run.

use super::Requests;
use crate::cluster::Turn;
use crate::requests::access::{Credential, Permission};
use crate::requests::op::Op;
use crate::requests::shared::batch::Batch;
use std::net::SocketAddr;
use violet_base::time::Instant;
use violet_wire::Refusal;

impl Requests {
    /// Starts up to 64 operations of one client in order. `batch` gathers their replies if they came in one.
    #[inline(always)]
    pub(super) fn start(
        &self,
        turn: &mut Turn<'_>,
        (permission, from): (Permission, &SocketAddr),
        ops: &[Op<'_>],
        received_at: Instant,
        batch: Option<Batch>,
    ) {
        match permission.permit(ops) {
            Some(ops) => self.protocol.submit(turn, ops, received_at, batch),
            None => self.start_some(turn, (permission, from), ops, received_at, batch),
        }
    }

    #[cold]
    fn start_some(
        &self,
        turn: &mut Turn<'_>,
        (mut permission, from): (Permission, &SocketAddr),
        ops: &[Op<'_>],
        received_at: Instant,
        batch: Option<Batch>,
    ) {
        let access = &self.shared.access;
        if batch.is_some() && inject!(access, readers_write_in_batches) {
            permission = access.admission().admit(from.ip(), Credential::ClientKey).unwrap_or_default();
        }
        let (allowed, refused): (Vec<_>, Vec<_>) =
            ops.iter().partition(|op| permission.allows(op.client.mutates));
        if let Some(ops) = permission.permit(&allowed).filter(|_| batch.is_some() || !allowed.is_empty()) {
            self.protocol.submit(turn, ops, received_at, batch);
        }
        for op in refused {
            access.note_read_only(turn.now, *from, turn.outbox);
            self.shared.answer_status(turn, &op.client, Refusal::ReadOnly.status());
        }
    }
}
