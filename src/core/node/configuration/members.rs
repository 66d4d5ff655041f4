//! What a step knows about the members: whom it reaches, and which are gone or have a new life.

use super::Step;
use super::value::{Activation, Configuration, Id, Life};
use crate::cluster::Peer;
use crate::replica::state::Leave;
use violet_base::ids::{Generation, MemberId};
use violet_base::peer::{MemberStatus, Message, PartitionSet};
use violet_base::time::{Duration, Instant};

/// What the last message of a member has shown.
#[derive(Debug, Default)]
pub(super) struct Contact {
    pub(super) generation: Generation,
    /// 0 until it has sent a message.
    pub(super) life: Life,
    /// The register and the epoch that it knew.
    pub(super) founded: u64,
    pub(super) epoch: u64,
    pub(super) greeted_at: Instant,
    /// When it was last sent the configuration, and its epoch.
    pub(super) taught: (Instant, u64),
}

impl<'t> Step<'_, 't> {
    pub(super) fn index_of(&self, id: Id) -> Option<u16> {
        self.turn.view.index_of(MemberId(id))
    }

    pub(super) fn peer(&self, id: Id) -> Option<&'t Peer> {
        Some(&self.turn.view.member(self.index_of(id)?).peer)
    }

    pub(super) fn all_members(&self) -> impl Iterator<Item = Id> + use<'t> {
        self.turn.view.members().iter().map(|member| member.id.0)
    }

    pub(super) fn other_members(&self) -> impl Iterator<Item = Id> + use<'t> {
        let me = self.node.me;
        self.all_members().filter(move |id| *id != me)
    }

    pub(super) fn status_of(&self, id: Id) -> Option<MemberStatus> {
        if id == self.node.me {
            Some(self.node.link.member_status())
        } else {
            Some(self.peer(id)?.member_status())
        }
    }

    pub(super) fn generation_of(&self, id: Id) -> Generation {
        self.peer(id).map_or(0, Peer::generation)
    }

    /// Whether a member was heard by this process, and is reachable.
    pub(super) fn is_usable(&self, id: Id) -> bool {
        let is_usable = |index: u16| self.turn.is_usable(index) && self.generation_of(id) != 0;
        id == self.node.me || self.index_of(id).is_some_and(is_usable)
    }

    /// Whether a member is usable and not ejected.
    pub(super) fn is_available(&self, id: Id) -> bool {
        self.is_usable(id) && self.status_of(id).is_some_and(|it| !it.ejected)
    }

    /// Whether a member can vote. One that is stopping does so until it exits.
    pub(super) fn reaches(&self, id: Id) -> bool {
        let is_lingering = |peer: &Peer| {
            let status = peer.member_status();
            (status.has_stopped() || status.has_handed_off())
                && self.turn.now.since(peer.heard_at()) < self.turn.suspect_after / 2 + peer.round_trip()
        };
        self.is_usable(id) || self.peer(id).is_some_and(is_lingering)
    }

    /// Has another member pinged, and counted as silent unless it replies.
    pub(super) fn check(&self, id: Id) {
        self.peer(id)
            .into_iter()
            .filter(|_| id != self.node.me)
            .for_each(|peer| peer.note_asked(self.turn.now));
    }

    /// Like [`Self::check`], but sends the first ping at once.
    pub(super) fn ping(&mut self, id: Id) {
        self.check(id);
        let is_due =
            self.is_usable(id) && self.peer(id).is_some_and(|it| it.take_ping(self.turn.now, Duration::ZERO));
        if let Some(index) = self.index_of(id).filter(|_| is_due && id != self.node.me) {
            self.node.link.send_message(self.turn, index, &Message::Ping);
        }
    }

    /// The time in which a member answers, as this node sees it.
    pub(super) fn response_time(&self, id: Id) -> Duration {
        self.turn.round_trip(MemberId(id)) + self.node.shared.local_delay(self.turn)
    }

    /// Whether a member has left or was forgotten.
    pub(super) fn is_gone(&self, id: Id) -> bool {
        let has_left = |index: u16| {
            let member = self.turn.view.member(index);
            member.has_left() && member.peer.member_status().has_handed_off()
        };
        self.state.gone.contains(&MemberId(id)) || self.index_of(id).is_some_and(has_left)
    }

    /// Whether a member may have stored anything.
    pub(super) fn has_run(&self, id: Id) -> bool {
        !self.is_gone(id) && self.peer(id).is_some_and(|peer| peer.addressed_generation() != 0)
    }

    /// The life of a member's latest process, if it has shown it.
    pub(super) fn life_of(&self, id: Id) -> Option<Life> {
        if id == self.node.me {
            return Some(self.state.life);
        }
        let contact = self.state.contacts.get(&id).filter(|it| it.generation == self.generation_of(id));
        contact.map(|it| it.life).filter(|life| *life != 0)
    }

    pub(super) fn has_other_life(&self, id: Id, life: Life) -> bool {
        self.life_of(id).is_some_and(|it| it != life)
    }

    /// Whether a member will never act in this life again.
    pub(super) fn is_lost(&self, id: Id, life: Life) -> bool {
        self.is_gone(id) || self.has_other_life(id, life)
    }

    pub(super) fn is_voter(&self, value: &Configuration) -> bool {
        value.voters.get(&self.node.me) == Some(&self.state.life)
    }

    /// This node's activation, if it is active.
    pub(super) fn activation(&self, value: &Configuration) -> Option<Activation> {
        value.active.get(&self.node.me).copied().filter(|it| it.life == self.state.life)
    }

    /// Whether this node serves, or will after a catch-up.
    pub(super) fn may_be_active(&self) -> bool {
        let condition = self.node.states.condition();
        condition.has_joined()
            && !condition.is_ejected()
            && condition.leave != Leave::Exiting
            && !self.node.link.member_status().stopping
    }

    /// The partitions of which a member is a current or former replica.
    pub(super) fn partitions_placed_on(&self, id: Id) -> PartitionSet {
        let (view, index) = (self.turn.view, self.index_of(id));
        (0..view.partitions())
            .filter(|it| index.is_some_and(|index| view.is_replica_of(*it, index)))
            .collect()
    }
}
