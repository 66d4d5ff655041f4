//! Operations that wait for their key: their limits, their start as a [`Run`], and their results.
//!
//! The slot of a run has the ticket of its last member, so it lasts until the latest deadline.

use super::{Engine, Slot};
use crate::pipeline::key_order::Waiter;
use crate::pipeline::run::Run;
use crate::pipeline::{Completion, Error, Output, Ticket};
use crate::prepared::{Owned, Prepared};

impl Engine {
    #[inline(never)]
    pub(super) fn wait_for_key(&mut self, ticket: Ticket, hash: u64, prepared: Prepared<'_>) {
        let command = Owned::new(prepared);
        self.held_bytes += command.value_bytes();
        self.order.backlog(hash).expect("the key is held").push_back(Waiter { ticket, command });
    }

    /// Starts a run for each key that has become free.
    #[inline]
    pub(super) fn start_runs(&mut self) {
        while !self.window.is_full()
            && let Some((hash, backlog)) = self.order.next_ready()
        {
            let run = Run::take(backlog);
            let (request, last) = (run.request(), &run.members[run.members.len() - 1]);
            let index = self.start(last.ticket, hash, request, request.operation(self.options.format));
            run.members.iter().for_each(|member| self.set_expiring_slot(member.ticket, index));
            if run.members.len() == 1 {
                self.held_bytes -= last.command.value_bytes();
            } else {
                self.slots[index].run = Some(Box::new(run));
            }
        }
    }

    #[inline(never)]
    pub(super) fn complete_run(&mut self, index: usize, run: Run, result: Result<Output, Error>) {
        self.held_bytes -= run.members.iter().map(|member| member.command.value_bytes()).sum::<usize>();
        let error = match result {
            Ok(output) => {
                #[cfg(test)]
                {
                    self.merged_writes +=
                        run.members.iter().filter(|member| !member.command.kind().is_read()).skip(1).count();
                }
                let results =
                    run.members.iter().zip(run.outputs(self.options.format, &output)).skip(run.expired);
                let completions =
                    results.map(|(member, output)| Completion { ticket: member.ticket, result: Ok(output) });
                return self.completions.extend(completions);
            }
            Err(error) => error,
        };
        let Slot { hash, ref attempts, .. } = self.slots[index];
        let (survivors, mut again) = (run.survivors(&error, attempts.may_have_executed), Vec::new());
        for (member, survives) in run.members.into_iter().zip(survivors).skip(run.expired) {
            if survives {
                self.held_bytes += member.command.value_bytes();
                again.push(member);
            } else {
                self.completions
                    .push_back(Completion { ticket: member.ticket, result: Err(error.duplicate()) });
            }
        }
        let backlog = self.order.backlog(hash).expect("the run holds its key");
        again.into_iter().rev().for_each(|member| backlog.push_front(member));
    }
}
