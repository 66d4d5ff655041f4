//! The failure detector of strict mode: all members exchange heartbeats, each of which lists whom its sender does not hear.
//! The leader thus knows one-way and partial partitions as soon as crashes.
//!
//! Invariant: only availability depends on it. A wrong verdict shortens a chain, and never breaks one.

use super::chains::{Epoch, Id, Process};
use serde::{Deserialize, Serialize};
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

/// A member is suspected after this many missed heartbeats.
pub(super) const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// The longest that a member's other traffic replaces its heartbeats.
const REPLACED_FOR_MAX: Duration = Duration::from_secs(2);

/// What a member tells all others, periodically and when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender.
    pub process: Process,
    /// The ID of the sender's layout register; 0 if it knows none.
    pub register: u64,
    /// The newest epoch that the sender knows.
    pub epoch: Epoch,
    /// The members that the sender has not heard within the timeout.
    pub suspects: Vec<Id>,
    /// Whether the sender could lead: it is a voter in steady contact with a majority. Before a register exists:
    /// whether it is ready to found one, because no member that it knows has one.
    pub is_candidate: bool,
    /// The candidate with the lowest ID among the sender and the voters connected to it.
    pub leader: Option<Id>,
    /// The sender's memory pressure, by which heads throttle writes.
    pub pressure: Pressure,
}

/// The state of a member's memory, or the worst of a chain's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pressure {
    /// Memory is nearly full.
    pub is_short: bool,
    /// There is no space for more data.
    pub is_full: bool,
    /// Completion records arrive faster than the memory sustains.
    pub is_overloaded: bool,
}

impl Pressure {
    /// Combines two states: each flag is set if it is set in either.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            is_short: self.is_short || other.is_short,
            is_full: self.is_full || other.is_full,
            is_overloaded: self.is_overloaded || other.is_overloaded,
        }
    }
}

#[derive(Debug)]
struct Peer {
    heartbeat: Heartbeat,
    heard_at: Instant,
    /// When the member was last heard, in real time; `heard_at` is on the detector's clock. After a local pause a
    /// member is thus not suspected, but not connected either.
    received_at: Instant,
    /// When the heartbeat itself arrived, in real time.
    arrived_at: Instant,
    /// When its previous incarnation was last heard.
    restarted_at: Instant,
    /// Since when it has reported each of its suspects.
    suspects: VecMap<Id, Instant>,
}

/// The latest heartbeats. Its clock runs only while this node does, so that a local pause is not taken for silence.
#[derive(Debug)]
pub struct Detector {
    me: Id,
    /// The detector's clock, which starts at zero and skips most of a local pause.
    now: Instant,
    /// The real time of the last [`Detector::advance`].
    advanced_at: Instant,
    timeout: Duration,
    peers: VecMap<Id, Peer>,
}

impl Detector {
    /// A detector that has heard no member.
    #[must_use]
    pub fn new(me: Id, timeout: Duration) -> Self {
        Self { me, now: Instant::ZERO, advanced_at: Instant::FAR, timeout, peers: VecMap::new() }
    }

    /// Sets the time and the timeout. Call it many times per timeout: most of a longer gap does not count.
    pub fn advance(&mut self, now: Instant, timeout: Duration) {
        self.now = self.now + now.since(self.advanced_at).min(timeout / 4);
        (self.advanced_at, self.timeout) = (now, timeout);
    }

    /// The silence after which a member is suspected.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether this node has been listening for long enough to judge silence.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.timeout <= self.now.since(Instant::ZERO)
    }

    /// Records a member's heartbeat.
    pub fn on_heartbeat(&mut self, now: Instant, from: Id, heartbeat: Heartbeat) {
        self.advance(now, self.timeout);
        let (now, old) = (self.now, self.peers.remove(&from));
        let restarted_at = old.as_ref().map_or(Instant::ZERO, |old| {
            if old.heartbeat.process == heartbeat.process { old.restarted_at } else { old.heard_at }
        });
        let since = |id: &Id| old.as_ref().and_then(|old| old.suspects.get(id)).copied().unwrap_or(now);
        let suspects = heartbeat.suspects.iter().map(|id| (*id, since(id))).collect();
        self.peers.insert(
            from,
            Peer {
                heartbeat,
                heard_at: now,
                received_at: self.advanced_at,
                arrived_at: self.advanced_at,
                restarted_at,
                suspects,
            },
        );
    }

    /// Other traffic arrived from a member at this time, on a link that delays or loses heartbeats. The last one stays valid.
    pub fn on_other_traffic(&mut self, from: Id, at: Instant) {
        if let Some(peer) = self.peers.get_mut(&from)
            && peer.received_at < at
            && at.since(peer.arrived_at) < REPLACED_FOR_MAX
        {
            (peer.heard_at, peer.received_at) = (self.now, at);
        }
    }

    /// Forgets the members that fail the predicate.
    pub fn retain(&mut self, is_known: impl Fn(Id) -> bool) {
        self.peers.retain(|id, _| is_known(*id));
    }

    /// Whether nothing was heard of a member within the timeout.
    #[must_use]
    pub fn suspects(&self, id: Id) -> bool {
        let heard_at = self.peers.get(&id).map_or(Instant::ZERO, |peer| peer.heard_at);
        id != self.me && self.timeout < self.now.since(heard_at)
    }

    /// Whether a member's latest process belongs to a register other than this one.
    #[must_use]
    pub fn has_other_register(&self, id: Id, register: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| ![0, register].contains(&peer.heartbeat.register))
    }

    /// For how long one process of a member has been silent, whether or not a later one runs.
    #[must_use]
    pub fn silence(&self, id: Id, process: &Process) -> Duration {
        let heard_at = self.peers.get(&id).map_or(Instant::ZERO, |peer| {
            if peer.heartbeat.process.incarnation == process.incarnation {
                peer.heard_at
            } else {
                peer.restarted_at
            }
        });
        self.now.since(heard_at)
    }

    /// The heartbeat of a member that hears this node and is heard by it.
    #[must_use]
    pub fn connected(&self, id: Id) -> Option<&Heartbeat> {
        let peer = self.peers.get(&id)?;
        let is_heard = self.advanced_at.since(peer.received_at) <= self.timeout;
        (is_heard && !peer.suspects.contains_key(&self.me)).then_some(&peer.heartbeat)
    }

    /// All connected members.
    pub fn all_connected(&self) -> impl Iterator<Item = (Id, &Heartbeat)> {
        self.peers.keys().filter_map(|id| Some((*id, self.connected(*id)?)))
    }

    /// Whether one of two members has reported for at least this long that it does not hear the other. A report outlasts
    /// its last heartbeat by only one interval, so a member that stops cannot take a healthy one out of its chains.
    #[must_use]
    pub fn are_cut(&self, a: Id, b: Id, at_least: Duration) -> bool {
        let reports = |by: Id, of: Id| {
            self.peers.get(&by).is_some_and(|peer| {
                let until = self.now.min(peer.heard_at + self.timeout / HEARTBEATS_PER_TIMEOUT);
                peer.suspects.get(&of).is_some_and(|since| at_least <= until.since(*since))
            })
        };
        reports(a, b) || reports(b, a)
    }
}
