//! Decides whether the direct path to one member is cut, and which relay to use.
//!
//! A *trial* begins when a frame of the member arrives through a relay. Both ends then test the direct path, and tell each
//! other through the relay when a test last arrived.
//!
//! Invariant: a cut is confirmed only after dozens of consecutive tests were lost in one direction while the member kept
//! reporting. So neither a crash nor packet loss confirms one.

use crate::cluster::Member;
use violet_base::time::{Duration, Instant};

/// After this many rounds without a test that passed, values that need TCP take the relay.
const DOUBTED_AFTER_ROUNDS: u32 = 2;
/// A cut is confirmed after this many rounds at both ends.
const CONFIRMED_AFTER_ROUNDS: u32 = 12;
/// The direct path counts as working for this long after a test has passed in both directions.
const TEST_TTL: Duration = Duration::from_secs(1);
/// A confirmed cut ends when the direct path has worked for this long, which damps flapping.
const HEALED_AFTER: Duration = Duration::from_secs(3);
/// A relay is dropped when no frame has come through any for this long.
const RELAY_TTL: Duration = Duration::from_secs(2);
/// Of the searches that arrive within this time, the first one wins, because its path is the fastest.
const CHOICE_KEPT_FOR: Duration = Duration::from_millis(50);
/// A member that no relay reaches is reported after this long.
const REPORTED_AFTER: Duration = Duration::from_secs(5);
/// Gossip that arrives this soon after a member fell silent may predate its crash.
const GOSSIP_DELAY_MAX: Duration = Duration::from_secs(2);

/// How frames travel to a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster::link) enum Path {
    #[default]
    Direct,
    /// Both directly and through the relay.
    Trial,
    /// Like `Trial`, after the first tests have failed.
    Doubted,
    /// Only through the relay.
    Relayed,
}

#[derive(Debug, Default)]
struct Trial {
    began: Instant,
    /// The rounds of tests that this node has sent, and that the member has reported.
    rounds: u32,
    reports: u32,
    works_since: Option<Instant>,
}

/// The state of one link.
#[derive(Debug, Default)]
pub(super) struct Detour {
    via: Option<Member>,
    chosen_at: Instant,
    /// When the last frame came through a relay.
    carried_at: Instant,
    trial: Option<Trial>,
    /// When a direct test last arrived here, and at the member.
    heard_at: Instant,
    reached_at: Instant,
    searched_at: Instant,
    searches: usize,
    unusable_since: Option<Instant>,
    /// When gossip last carried a probe of the member through a third.
    gossiped_at: Instant,
    is_unreachable: bool,
}

impl Detour {
    pub(super) fn via(&self) -> Option<&Member> {
        self.via.as_ref()
    }

    pub(super) fn path(&self) -> Path {
        match self.trial.as_ref().filter(|_| self.via.is_some()) {
            None => Path::Direct,
            Some(trial) if trial.is_confirmed() => Path::Relayed,
            Some(trial) if DOUBTED_AFTER_ROUNDS < trial.rounds => Path::Doubted,
            Some(_) => Path::Trial,
        }
    }

    /// Whether the direct path is being tested.
    pub(super) fn is_tested(&self) -> bool {
        self.trial.is_some()
    }

    /// Whether operators are told of this link.
    pub(super) fn is_cut(&self) -> bool {
        self.is_unreachable || self.trial.as_ref().is_some_and(Trial::is_confirmed)
    }

    /// The time since a direct test arrived.
    pub(super) fn quiet_for(&self, now: Instant) -> Option<Duration> {
        (Instant::ZERO < self.heard_at).then(|| now.since(self.heard_at))
    }

    pub(super) fn unusable_for(&self, now: Instant) -> Duration {
        self.unusable_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    fn worked_at(&self) -> Instant {
        self.heard_at.min(self.reached_at)
    }

    fn works(&self, now: Instant) -> bool {
        Instant::ZERO < self.worked_at() && now.since(self.worked_at()) <= TEST_TTL
    }

    /// Records a search, and returns how many preceded it since the member last answered one.
    pub(super) fn on_search(&mut self, now: Instant) -> usize {
        self.searches = if self.chosen_at < self.searched_at { self.searches + 1 } else { 0 };
        self.searched_at = now;
        self.searches
    }

    /// A frame has come through `via`. Frames go back that way if either end is searching, or there is no relay yet.
    pub(super) fn on_relayed(&mut self, now: Instant, via: &Member, is_search: bool) {
        self.carried_at = now;
        let takes_it = match self.via {
            _ if self.chosen_at < self.searched_at => true,
            Some(_) => is_search && CHOICE_KEPT_FOR < now.since(self.chosen_at),
            // The member may notice a heal later than this node.
            None => is_search || !self.works(now),
        };
        if takes_it {
            (self.via, self.chosen_at) = (Some(via.clone()), now);
            self.trial.get_or_insert(Trial { began: now, ..Trial::default() });
        }
    }

    /// A test has arrived, whose sender last received a direct one `quiet_for` ago.
    pub(super) fn on_test(&mut self, now: Instant, is_direct: bool, quiet_for: Option<Duration>) {
        if is_direct {
            self.heard_at = now;
        }
        self.reached_at = self.reached_at.max(quiet_for.map_or(Instant::ZERO, |time| now - time));
        let worked_at = self.worked_at();
        match &mut self.trial {
            Some(trial) if !trial.is_confirmed() && trial.began < worked_at => self.end_trial(),
            Some(trial) => trial.reports = trial.reports.saturating_add((!is_direct).into()),
            None => {}
        }
    }

    pub(super) fn on_indirect_gossip(&mut self, now: Instant) {
        self.gossiped_at = now;
    }

    /// Starts a round of tests. It does not count while this node lags, because their answers may wait in its queue.
    pub(super) fn advance(&mut self, now: Instant, can_relay: impl Fn(&Member) -> bool, lags: bool) {
        let works = self.works(now);
        self.via.take_if(|via| RELAY_TTL < now.since(self.carried_at) || !can_relay(via));
        let Some(trial) = &mut self.trial else { return };
        trial.rounds = trial.rounds.saturating_add((!lags).into());
        trial.works_since = works.then(|| trial.works_since.unwrap_or(now));
        let has_healed = trial.works_since.is_some_and(|since| HEALED_AFTER <= now.since(since));
        if has_healed || (self.via.is_none() && !trial.is_confirmed()) {
            self.end_trial();
        }
    }

    pub(super) fn end_trial(&mut self) {
        (self.via, self.trial, self.searched_at) = (None, None, Instant::ZERO);
    }

    /// Tracks a member that gossip keeps alive, but that no path reaches. `down_within` is the time in which gossip would have
    /// marked it down after a crash, where that is known.
    pub(super) fn note_unusable(&mut self, now: Instant, is_unusable: bool, down_within: Option<Duration>) {
        self.unusable_since = is_unusable.then(|| self.unusable_since.unwrap_or(now));
        self.is_unreachable = self.unusable_since.is_some_and(|since| {
            let is_alive = since + GOSSIP_DELAY_MAX < self.gossiped_at
                || down_within.is_some_and(|time| time < now.since(since));
            self.is_unreachable || (is_alive && REPORTED_AFTER <= now.since(since))
        });
    }
}

impl Trial {
    fn is_confirmed(&self) -> bool {
        CONFIRMED_AFTER_ROUNDS <= self.rounds.min(self.reports)
    }
}

#[cfg(test)]
mod tests;
