//! Decides what a node's refusal means for one request, in all clients. No I/O.
//!
//! Invariant: a challenge that the client can answer ends no request, and with a key, a write that may have executed is
//! never reported as refused. Such a write is retried, and finally times out.

use super::CHALLENGES_MAX;
use crate::wire::access::Refusal;

/// A refusal, and what the client knows about it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refused {
    pub(super) refusal: Refusal,
    /// The client can give the proof that it asks for.
    pub(super) is_challenge: bool,
    pub(super) evidence: Evidence,
}

impl Refused {
    /// Whether the node would refuse any request of this client, as one of another cluster does.
    pub(crate) fn rejects_client(self) -> bool {
        !self.is_challenge && self.refusal != Refusal::ReadOnly
    }
}

/// How far a reply can be believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The client has no key.
    Unprotected,
    /// The client seals its requests, so no reply is authenticated.
    Unsigned,
    /// The client encrypts, but this is plaintext.
    Forgeable,
    Authentic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Resend,
    /// Wait for the real reply, or for the next retry.
    Ignore,
    Fail,
}

/// The datagrams of one request that have left, and their refusals.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Refusals {
    challenges: u32,
    /// Whether the request itself has been sent, and not only hellos.
    has_left: bool,
    /// Whether the last copy of the request is outstanding: sent, and not known to be refused.
    is_out: bool,
    /// An earlier copy was never refused.
    was_unanswered: bool,
    /// Whether the request was resent to confirm an unauthenticated refusal.
    is_confirming: bool,
}

impl Refusals {
    #[inline]
    pub(crate) fn on_sent(&mut self, is_hello: bool) {
        self.was_unanswered |= std::mem::replace(&mut self.is_out, !is_hello);
        self.has_left |= !is_hello;
    }

    /// Decides how to react to a refusal. `attempts` is the number of attempts that the retry schedule has started.
    pub(crate) fn react(&mut self, refused: Refused, is_write: bool, attempts: u32) -> Reaction {
        // A key is read-only on all nodes, so an unanswered copy was refused too.
        let may_have_executed = self.was_unanswered && refused.refusal != Refusal::ReadOnly;
        let reaction = match refused.evidence {
            _ if refused.is_challenge && CHALLENGES_MAX * attempts <= self.challenges => {
                return Reaction::Ignore;
            }
            _ if refused.is_challenge => {
                self.challenges += 1;
                Reaction::Resend
            }
            _ if !is_write || !self.has_left => Reaction::Fail,
            Evidence::Unprotected => Reaction::Fail,
            _ if may_have_executed => Reaction::Ignore,
            Evidence::Forgeable => Reaction::Ignore,
            // If the write has executed, the node answers this copy with its result.
            Evidence::Unsigned if !std::mem::replace(&mut self.is_confirming, true) => Reaction::Resend,
            Evidence::Unsigned | Evidence::Authentic => Reaction::Fail,
        };
        self.is_out &= reaction == Reaction::Ignore;
        reaction
    }
}

#[cfg(test)]
mod tests {
    use super::Evidence::*;
    use super::*;

    /// A script has `h` for a hello and `w` for the write, `c` for a challenge, `k` for a wrong key and `r` for a read-only one.
    fn reactions(evidence: Evidence, script: &str) -> String {
        let (mut refusals, mut reactions) = (Refusals::default(), Vec::new());
        for event in script.chars() {
            let refusal = if event == 'r' { Refusal::ReadOnly } else { Refusal::WrongClientKey };
            let refused = Refused { refusal, is_challenge: event == 'c', evidence };
            match event {
                'h' | 'w' => refusals.on_sent(event == 'h'),
                _ => reactions.push(format!("{:?}", refusals.react(refused, true, 1))),
            }
        }
        reactions.join(" ")
    }

    #[test]
    fn only_a_write_that_cannot_have_executed_is_refused() {
        for (evidence, script, expected) in [
            (Forgeable, "hhk", "Fail"),
            (Forgeable, "hcwrkhk", "Resend Ignore Ignore Ignore"),
            (Forgeable, "hcwcwcwcc", "Resend Resend Resend Ignore Ignore"),
            (Authentic, "wk", "Fail"),
            (Authentic, "wwkr", "Ignore Fail"),
            (Unsigned, "hhk", "Fail"),
            (Unsigned, "hcwkwk", "Resend Resend Fail"),
            (Unsigned, "whkhk", "Ignore Ignore"),
            (Unprotected, "wwk", "Fail"),
        ] {
            assert_eq!(reactions(evidence, script), expected, "{evidence:?} {script}");
        }
    }
}
