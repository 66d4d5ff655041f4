//! The slow log's entries for a chain: frames that this member takes up late, held requests and late confirmations.
//!
//! Only the head learns how long a write took, and it cannot tell which member was late. So each member logs its own delay.

use super::Replication;
use crate::cluster::Turn;
use crate::requests::op::kind_of;
use crate::requests::shared::RequestContext;
use crate::requests::shared::slow::{Finished, waited_for};
use crate::requests::strict::message::{Body, Request, Write};
use violet_base::ids::MemberId;
use violet_base::time::{Duration, Instant};

impl Replication {
    /// Logs the requests and writes of a frame that has waited long.
    #[cold]
    #[inline(never)]
    pub(in super::super) fn report_late_frame(&self, turn: &Turn<'_>, bytes: &[u8]) {
        match Body::decode(bytes) {
            Some(Body::Bundle(bodies)) => {
                bodies.filter_map(Body::decode).for_each(|it| self.report_late(turn, &it))
            }
            Some(body) => self.report_late(turn, &body),
            None => {}
        }
    }

    fn report_late(&self, turn: &Turn<'_>, body: &Body<'_>) {
        match body {
            Body::Request(request) => {
                let Some(action) = request.action() else { return };
                let kind = kind_of(action.metric());
                self.shared.note_queued(turn, &request.client, Some(&request.key), kind, action.name());
            }
            Body::Write { write, .. } => {
                let Some(write @ Write { request: Some((_, client)), effect, .. }) = &Write::decode(write)
                else {
                    return;
                };
                self.shared.note_queued(
                    turn,
                    client,
                    effect.as_ref().map(|it| &it.key),
                    kind_of_write(write),
                    &[],
                );
            }
            _ => {}
        }
    }

    /// Logs a request that this node has held since `since`.
    pub(super) fn report_held(&self, turn: &Turn<'_>, request: &Request<'_>, since: Instant) {
        let began = request.received_at(since);
        let Some(action) = request.action().filter(|_| self.shared.watch.needs_attention(turn.now, began))
        else {
            return;
        };
        let (client, key, kind) = (&request.client, Some(&request.key), kind_of(action.metric()));
        let replicas = turn.view.replicas_of(RequestContext::partition_of(turn, &request.key));
        let others = replicas.iter().filter(|it| **it != turn.view.me()).map(|it| turn.view.member(*it).id);
        let held = Finished { client, key, kind, began, asked_at: None, held: Duration::ZERO };
        self.shared.note_finished(turn, held, &|| waited_for(turn.view, "the chain of", others.clone()));
    }

    /// Logs a write that the tail has confirmed, after it held the confirmation back for `held`.
    #[cold]
    pub(super) fn report_confirmed(
        &self,
        turn: &Turn<'_>,
        (bytes, began): (&[u8], Instant),
        held: Duration,
        chain: &[MemberId],
    ) {
        let Some(write @ Write { request: Some((_, client)), effect, .. }) = &Write::decode(bytes) else {
            return;
        };
        let (key, kind) = (effect.as_ref().map(|it| &it.key), kind_of_write(write));
        let write = Finished { client, key, kind, began, asked_at: None, held };
        self.shared
            .note_finished(turn, write, &|| waited_for(turn.view, "the chain of", chain.iter().copied()));
    }
}

fn kind_of_write(write: &Write<'_>) -> &'static str {
    if write.effect.is_some_and(|it| it.value.is_none()) { "remove" } else { "put" }
}
