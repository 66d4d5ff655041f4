//! Reports a coordinator's finished writes to the slow log and the trace.

use super::Coordinator;
use super::group::{GroupedWrite, GroupedWrites};
use super::write_op::{Route, WriteOp};
use crate::cluster::Turn;
use crate::requests::shared::slow::{Finished, waited_for, waited_for_sender};
use crate::requests::shared::targets::TargetState;
use violet_base::time::{Duration, Instant};

const BY_COORDINATOR: &str = "answered by its coordinator, which wrote to all replicas";
const BY_TAIL: &str = "answered by the last replica in the chain";

impl Coordinator {
    /// `held` is set if the tail of a chain has answered, and says how long it delayed its report.
    #[cold]
    #[inline(never)]
    pub(super) fn report_write(&self, turn: &Turn<'_>, op: &WriteOp, held: Option<Duration>) {
        let write = Finished {
            client: &op.client,
            key: Some(&op.key),
            kind: kind_of(op.asks_removal),
            began: op.began,
            asked_at: Some(op.executed_at),
            held: held.unwrap_or_default(),
        };
        // After a client's retry, the tail may still be the one that completes the write.
        let sender = turn.outbox.frame_at(turn.now).map(|frame| frame.from);
        let is_chained = held.is_some()
            || (op.route == Route::FanOutAfterRetry && sender == op.targets.last().map(|it| it.member));
        let awaited = || match is_chained {
            true => waited_for(turn.view, "the chain of", op.targets.iter().map(|it| it.member)),
            false => awaited_replica(turn, op),
        };
        self.report(turn, write, if held.is_some() { BY_TAIL } else { BY_COORDINATOR }, &awaited);
    }

    #[cold]
    #[inline(never)]
    pub(super) fn report_group(&self, turn: &Turn<'_>, writes: &GroupedWrites, sent_at: Instant) {
        let (began, asked_at, held) = (writes.received_at, Some(sent_at), Duration::ZERO);
        if !self.shared.watch.is_on(turn.now) && !self.shared.watch.is_slow(turn.now, turn.now.since(began)) {
            return;
        }
        for GroupedWrite { client, key, kind, .. } in &writes.all {
            let write =
                Finished { client, key: Some(key), kind: kind_of(kind.removes()), began, asked_at, held };
            self.report(turn, write, BY_COORDINATOR, &|| waited_for_sender(turn, "replica"));
        }
    }

    fn report(&self, turn: &Turn<'_>, write: Finished<'_>, how: &str, awaited: &dyn Fn() -> String) {
        // A witnessed write was answered by its front end, and maybe much earlier.
        if write.client.fast_path == 0 {
            self.shared.note_finished(turn, write, awaited);
        }
        let took = turn.now.since(write.began).saturating_sub(write.held);
        let trace = |key| self.shared.watch.on_answered(turn.now, key, write.kind, took, || how.to_owned());
        write.key.into_iter().for_each(trace);
    }
}

fn kind_of(removes: bool) -> &'static str {
    if removes { "remove" } else { "put" }
}

/// The replicas that were given up during the write, or else the one that answered last.
fn awaited_replica(turn: &Turn<'_>, op: &WriteOp) -> String {
    let by_timer = turn.outbox.frame_at(turn.now).is_none();
    let is_given_up =
        |state| state == TargetState::Overdue || (by_timer && state != TargetState::Acknowledged);
    let mut silent = op.targets.iter().filter(|it| is_given_up(it.state)).map(|it| it.member).peekable();
    match silent.peek() {
        Some(_) => waited_for(turn.view, "replica", silent) + ", which did not answer",
        None => waited_for_sender(turn, "replica"),
    }
}
