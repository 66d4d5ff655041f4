//! The part of the replica state that all partitions of a node share, and its transition function.

use violet_base::peer::MemberStatus;

/// Why a copy may lack acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncReason {
    /// The process has started.
    Start,
    /// The process, its workers or its clock were paused.
    Pause,
    /// A network partition has healed.
    Reconnected,
    /// The node is back from an ejection.
    Readmitted,
    /// The data directory predates deletes whose tombstones are gone.
    OutdatedDirectory,
    /// A write was committed without this replica.
    MissedWrite,
    /// A new layout has assigned the partition to this node.
    Assigned,
    /// The copy was compared with all reachable replicas, and waits for absent ones that may have newer data on disk.
    AbsentReplicas,
}

/// The progress of joining a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// The node is learning the members and their layouts.
    Discovering,
    /// The node is new, and may not form a cluster with the few nodes that it reaches.
    Bootstrapping,
    /// The node waits for members that may have newer data.
    AwaitingMembers,
    /// The cluster refuses the node ([`crate::cluster::admission`]).
    Refused,
    /// The node knows the layout and accepts requests. This is final.
    Joined,
}

/// The progress of a planned leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    /// The node is not leaving.
    None,
    /// The node is copying its data to the other members.
    HandingOff,
    /// All data is handed off and the node has left the gossip group. This is final.
    Exiting,
}

/// See [`crate::cluster::ejection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Coordinators wait for this node.
    Active,
    /// Coordinators skip this node because it is slow or impaired.
    Ejected,
    /// It is ejected and refuses all requests, because it started empty and an older cluster lists it.
    Superseded,
}

/// See [`crate::cluster::isolation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Frames arrive from at least half of the peers.
    Connected,
    /// Most peers are silent.
    Isolated,
    /// The node has recently removed more members than it can reach. They may be running behind a network partition.
    Minority,
}

/// The result of checking restored data against the members' GC histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// The data may be shared.
    Verified,
    /// The data may contain keys that were deleted long ago.
    Unverified,
}

/// The state of the reply cache after the last fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completions {
    /// No member had a completion record.
    Complete,
    /// Other members may have executed requests that this node does not know.
    Incomplete,
}

/// When all partitions were last in sync together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullySynced {
    /// Not since the process started.
    Never,
    /// Before the last fence.
    BeforeFence,
    /// Since the last fence.
    SinceFence,
}

/// The node-wide state. It fills one machine word, so a worker reads a consistent snapshot with one load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(align(8))]
#[expect(missing_docs, reason = "the types document the fields")]
pub struct Condition {
    /// Set from a possible loss of writes until the [catch-up](super::catch_up) ends.
    pub fence: Option<SyncReason>,
    pub join: Join,
    pub leave: Leave,
    pub service: Service,
    pub network: Network,
    pub directory: Directory,
    pub completions: Completions,
    pub fully_synced: FullySynced,
}

/// An input of [`Condition::after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Fenced(SyncReason),
    CaughtUp(Completions),
    AllPartitionsSynced,
    Join(Join),
    Leave { from: Leave, to: Leave },
    Ejected,
    Superseded(bool),
    Network(Network),
    Directory(Directory),
}

impl Condition {
    pub(super) const START: Self = Self {
        fence: Some(SyncReason::Start),
        join: Join::Discovering,
        leave: Leave::None,
        service: Service::Active,
        network: Network::Connected,
        directory: Directory::Verified,
        completions: Completions::Incomplete,
        fully_synced: FullySynced::Never,
    };

    /// The transition function. An event whose precondition another thread has invalidated changes nothing.
    pub(super) fn after(self, event: Event) -> Self {
        let mut next = self;
        match event {
            Event::Fenced(reason) => {
                // The view of a paused node stays stale until it has caught up, whatever else happens meanwhile.
                next.fence = if self.was_paused() { self.fence } else { Some(reason) };
                next.completions = Completions::Incomplete;
                if self.fully_synced == FullySynced::SinceFence {
                    next.fully_synced = FullySynced::BeforeFence;
                }
                if reason == SyncReason::Readmitted {
                    next.service = Service::Active;
                }
                if reason == SyncReason::OutdatedDirectory {
                    next.directory = Directory::Unverified;
                }
            }
            Event::CaughtUp(completions) => (next.fence, next.completions) = (None, completions),
            Event::AllPartitionsSynced if self.has_joined() && !self.is_fenced() => {
                next.fully_synced = FullySynced::SinceFence;
            }
            Event::Join(Join::Joined) if self.is_fenced() || self.is_unverified() => {}
            Event::Join(join) if !self.has_joined() => next.join = join,
            Event::Leave { from, to } if self.leave == from => next.leave = to,
            Event::Ejected if !self.is_superseded() => next.service = Service::Ejected,
            Event::Superseded(true) => next.service = Service::Superseded,
            Event::Superseded(false) if self.is_superseded() => next.service = Service::Ejected,
            Event::Network(network) => next.network = network,
            Event::Directory(directory) => next.directory = directory,
            Event::AllPartitionsSynced
            | Event::Join(_)
            | Event::Leave { .. }
            | Event::Ejected
            | Event::Superseded(false) => {}
        }
        self.check(event, next);
        next
    }

    fn check(self, event: Event, next: Self) {
        if !self.is_serving() && next.is_serving() {
            assert!(
                matches!(event, Event::CaughtUp(_) | Event::Join(Join::Joined)),
                "{event:?} resumes service without a catch-up from {self:?}"
            );
        }
        if !self.is_unverified() && next.is_unverified() {
            assert!(next.is_fenced(), "{event:?} leaves unverified data in service from {self:?}");
        }
        assert!(!self.has_joined() || next.has_joined(), "{event:?} undoes a join");
        assert!(self.leave != Leave::Exiting || next.leave == Leave::Exiting, "{event:?} undoes an exit");
        assert!(!next.is_fenced() || next.fully_synced != FullySynced::SinceFence, "a fenced node is ready");
    }

    /// Whether the partitions that are in sync are served.
    #[must_use]
    pub fn is_serving(self) -> bool {
        self.has_joined() && !self.is_fenced() && !self.is_ejected()
    }

    /// See [`Join::Joined`].
    #[must_use]
    pub fn has_joined(self) -> bool {
        self.join == Join::Joined
    }

    /// Whether all partitions of this node were in sync at some time since it started.
    #[must_use]
    pub fn has_been_in_sync(self) -> bool {
        self.fully_synced != FullySynced::Never
    }

    /// See [`Condition::fence`].
    #[must_use]
    pub fn is_fenced(self) -> bool {
        self.fence.is_some()
    }

    /// Whether the node was not running before this fence. Its view may be stale, but it has executed no request.
    #[must_use]
    pub fn was_paused(self) -> bool {
        matches!(self.fence, Some(SyncReason::Start | SyncReason::Pause))
    }

    /// See [`Service::Ejected`].
    #[must_use]
    pub fn is_ejected(self) -> bool {
        self.service != Service::Active
    }

    /// See [`Service::Superseded`].
    #[must_use]
    pub fn is_superseded(self) -> bool {
        self.service == Service::Superseded
    }

    /// Whether the node takes requests from clients, if only to forward them.
    #[inline]
    #[must_use]
    pub fn accepts_requests(self) -> bool {
        self.has_joined() && !self.is_superseded()
    }

    /// See [`Network::Isolated`].
    #[must_use]
    pub fn is_isolated(self) -> bool {
        self.network == Network::Isolated
    }

    /// See [`Directory::Unverified`].
    #[must_use]
    pub fn is_unverified(self) -> bool {
        self.directory == Directory::Unverified
    }

    /// Why the node is not ready, if it is not. Partitions that it gains later do not count: after the loss of a member
    /// no node would be ready.
    #[must_use]
    pub fn unready(self) -> Option<Unready> {
        match self.join {
            _ if self.leave == Leave::Exiting => Some(Unready::Left),
            _ if self.leave == Leave::HandingOff => Some(Unready::Leaving),
            Join::Bootstrapping => Some(Unready::Bootstrapping),
            Join::Refused => Some(Unready::Refused),
            Join::AwaitingMembers => Some(Unready::AwaitingMembers),
            Join::Discovering => Some(Unready::Discovering),
            Join::Joined if self.is_ejected() => Some(Unready::Ejected),
            Join::Joined if self.is_fenced() => Some(Unready::CatchingUp),
            Join::Joined => (self.fully_synced != FullySynced::SinceFence).then_some(Unready::Syncing),
        }
    }

    /// The flags that this state contributes to every outgoing frame.
    #[must_use]
    pub fn member_status(self) -> MemberStatus {
        MemberStatus {
            joined: self.has_joined() && self.leave != Leave::Exiting,
            leaving: self.leave != Leave::None,
            ejected: self.is_ejected(),
            paused: self.was_paused(),
            ..MemberStatus::default()
        }
    }
}

/// The result of [`Condition::unready`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each names the state above that causes it")]
pub enum Unready {
    Left,
    Leaving,
    Bootstrapping,
    Refused,
    AwaitingMembers,
    Discovering,
    Ejected,
    CatchingUp,
    Syncing,
}
