//! The comparisons that make a copy current for the [item guard](crate::replica::state::guard).
//!
//! Invariant: a comparison counts only if it began at the required time or later, with the required process of its member.

use super::{AntiEntropy, COMPARE_TIME};
use crate::cluster::Turn;
use violet_base::ids::{Generation, MemberId};
use violet_base::sorted::VecMap;
use violet_base::time::Instant;

/// The comparisons that one copy needs.
#[derive(Clone, Debug)]
pub struct Requirement {
    /// Their earliest start.
    pub since: Instant,
    /// The replicas to compare with.
    pub members: Vec<(MemberId, Generation)>,
}

impl AntiEntropy {
    /// Hurries the required comparisons, and returns the partitions that have had all of them.
    pub fn verify(&self, turn: &mut Turn<'_>, required: &VecMap<u16, Requirement>) -> Vec<u16> {
        let state = &mut *self.state.lock();
        state.required = required.keys().copied().collect();
        if required.is_empty() || state.basis.is_none() || !state.may_pull {
            return Vec::new();
        }
        let (in_transfer, mut verified, mut is_due) = (state.in_transfer(turn.now), Vec::new(), false);
        for (&partition, Requirement { since, members }) in required {
            let is_open = |(member, generation): &&(MemberId, Generation)| {
                let partner = state.partners.get_mut(member).filter(|it| it.generation == *generation);
                let Some(partner) = partner else { return true };
                let Some(item) = partner.items.get_mut(&partition) else { return true };
                if *since <= item.verified_at {
                    return false;
                }
                if item.asked_at < *since {
                    (item.due, partner.due, is_due) = (turn.now, partner.due.min(turn.now), true);
                } else if !partner.wanted.contains(&partition) && !in_transfer.contains(&partition) {
                    partner.retry_compare(partition, 2 * COMPARE_TIME);
                }
                true
            };
            if members.iter().filter(is_open).count() == 0 {
                verified.push(partition);
            }
        }
        verified.iter().for_each(|partition| _ = state.required.remove(partition));
        if is_due {
            state.send_compares(&self.local, turn);
        }
        verified
    }
}
