//! The messages of the item guard, which travel in [`Notice::Configuration`](violet_base::peer::notice::Notice). Variants can
//! only be appended.

use super::value::{Configuration, Id, Life};
use crate::cluster::paxos::{Ask, Vote};
use serde::{Deserialize, Serialize};
use violet_base::peer::PartitionSet;
use violet_base::sorted::{VecMap, VecSet};

/// The members that may have item writes from a time without a configuration, each with its partitions.
pub(super) type Doubts = VecMap<Id, PartitionSet>;

/// A message, with what its sender knows. Both numbers are 0 without a configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Message {
    pub(super) founded: u64,
    pub(super) epoch: u64,
    pub(super) life: Life,
    pub(super) body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Body {
    /// Only the header matters. A receiver that knows more sends its configuration.
    Hello {
        wants_reply: bool,
    },
    Configuration(Configuration),
    /// The receiver must discard its configuration, and rely on timeouts for this many milliseconds.
    Discard(u64),
    /// Asks for a lease, at this time of the sender's clock.
    AskLease(u64),
    /// Grants the lease that was asked for at this time.
    Grant(u64),
    /// The sender has returned its lease, and asks for none until it is activated again.
    Resign,
    Wish(Wish),
    /// A Paxos request, with the members that its change deactivates.
    Ask(Ask<Configuration>, VecSet<Id>),
    /// A Paxos vote. Only that for a founding has doubts.
    Vote(Vote<Configuration>, Doubts),
    /// Claims partitions, names those that the sender stores, and asks for a report. The number orders the claims of its sender.
    Survey(u64, PartitionSet, PartitionSet),
    /// Answers the survey with this number.
    Report(u64, Report),
}

/// The changes that a node wants. Even an empty wish has the proposer drop the members that are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wish {
    pub(super) deactivate: VecSet<Id>,
    /// The sender wants to become active.
    pub(super) activate: bool,
    /// The partitions of absent members of which the sender has a complete, current copy.
    pub(super) sources: PartitionSet,
    /// The lease that the sender needs, if the present one is too short.
    pub(super) lease_ms: u64,
    /// The sender needs a decision, even if that changes nothing.
    pub(super) must_decide: bool,
    /// The members that may found a configuration by the sender's count; none if it reaches too few.
    pub(super) founders: VecSet<Id>,
}

/// A member's answer to a survey.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    /// The sender reaches the receiver, and has it in its layout.
    pub(super) is_welcome: bool,
    /// The claimed partitions of which the receiver is a replica in the sender's layouts.
    pub(super) covered: PartitionSet,
    /// The sender's own claim, with its number.
    pub(super) claim: (u64, PartitionSet),
    /// Its complete, current copies.
    pub(super) sources: PartitionSet,
    /// The partitions of which it stores anything.
    pub(super) held: PartitionSet,
}
