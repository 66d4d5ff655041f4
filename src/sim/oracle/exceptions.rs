//! What docs/guarantees.md allows, given the settings of a script and the times of its faults.
//!
//! Invariant: only the injected part of the [`FaultLog`] is read. Where the manual says "until the nodes have recovered", a
//! fixed time applies.
//!
//! Lost and restored disks allow no loss, so a script may use them only while the other replicas are complete.

use super::{Reply, Verb, Write};
use crate::config::{Config, Consistency, ReadRule, WhenFull, WriteRule};
use crate::peer::{HANDOVERS_SINCE, PRUNING_SINCE};
use crate::sim::fault_log::{FaultLog, OutageKind, Window};
use crate::time::{Duration, Instant};
use std::collections::BTreeSet;

/// A write this long before a fault is one "around the departure".
const DEPARTURE_MARGIN: Duration = Duration::from_secs(5);
/// After a fault has ended, the nodes have delivered their hints and merged their layouts within this time.
const RECOVERED_WITHIN: Duration = Duration::from_secs(10);
/// A witnessed write is in the log of every replica this long after its acknowledgement.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(300);
/// Nodes with less memory can be full in a script.
const AMPLE_MEMORY_MIB: u64 = 64;
/// Tombstones await an absent member for this many times `hint-keep-s`.
const AWAITED_HINT_PERIODS: u64 = 24;

/// The exceptions that apply so far.
#[derive(Clone, Copy, Debug)]
pub struct Exceptions<'a> {
    /// The settings of all nodes.
    pub config: &'a Config,
    /// The faults.
    pub faults: &'a FaultLog,
    /// The number of machines that have been members.
    pub nodes: usize,
    /// Now.
    pub now: Instant,
}

impl Exceptions<'_> {
    /// "By fault" and "By setting": whether a read at the end of a window must see a write from its start.
    #[must_use]
    pub fn is_regular(&self, window: Window) -> bool {
        match (self.config.write_rule, self.config.read_rule) {
            _ if self.is_strict() => true,
            (WriteRule::AllLive, _) => {
                !self.is_partitioned(window) && self.nodes_out(window) < self.replicas()
            }
            (WriteRule::Quorum, ReadRule::Quorum) => !self.is_disturbed(window),
            (WriteRule::Quorum | WriteRule::One, _) => false,
        }
    }

    /// "Durability": whether a write has taken effect, and no fault may have destroyed all its copies.
    pub(super) fn must_persist(&self, write: &Write) -> bool {
        let is_stored = match write.reply {
            Reply::Done => true,
            // A full node writes no tombstone for an absent key.
            Reply::Missing => self.is_strict() || !self.may_be_full(),
            Reply::Refused | Reply::Unknown => false,
        };
        is_stored && self.copies_destroyed(write) < self.copies_min(write)
    }

    fn copies_min(&self, write: &Write) -> usize {
        let is_on_all = self.config.write_rule == WriteRule::AllLive
            && !self.may_be_full()
            && !self.is_disturbed(write.window);
        if is_on_all { self.replicas() } else { 1 }
    }

    fn copies_destroyed(&self, write: &Write) -> usize {
        self.faults
            .lossy_ends
            .iter()
            .filter(|(_, lost)| lost.overlaps(write.window.extended(IN_FLIGHT_MAX)))
            .count()
    }

    /// "Finality": whether a write was refused, and no other coordinator may have executed it.
    pub(super) fn is_void(&self, write: &Write) -> bool {
        write.reply == Reply::Refused
            && !self.faults.has_release_before(HANDOVERS_SINCE)
            && !self.is_disturbed(write.window)
    }

    /// Whether `later` must win. Nodes that are out of contact order writes by their own clocks, and a read in a cache can
    /// refresh the older value.
    pub(super) fn is_ordered(&self, earlier: &Write, later: &Write) -> bool {
        let is_in_contact = self.is_regular(Window { since: earlier.window.since, ..later.window });
        let error = if is_in_contact { Duration::ZERO } else { self.clock_error() };
        matches!(earlier.reply, Reply::Done | Reply::Missing)
            && (!self.may_evict() || self.is_regular(later.window))
            && earlier.window.since < later.window.since
            && earlier.window.until + error <= later.window.since
    }

    /// "Deleted keys": whether a value can come back after a delete or an expired item has replaced it.
    pub(super) fn may_revive(&self, value: &Write, removal: &Write, writes: &[Write]) -> bool {
        let may_be_missed = self.is_disturbed(removal.window.extended(IN_FLIGHT_MAX + super::TTL));
        if self.is_strict() || !may_be_missed {
            return !self.is_strict() && self.may_be_in_backup_of_fallback(value, removal);
        }
        let awaited = Duration::from_secs(AWAITED_HINT_PERIODS * self.config.hint_keep_s);
        let needs_pruning = self.absences().any(|it| awaited <= it.until.min(self.now).since(it.since))
            || (self.may_be_full()
                && (removal.verb == Verb::Expire || self.faults.has_release_before(HANDOVERS_SINCE)));
        let created_apart =
            writes.iter().filter(|it| it.verb != Verb::Delete && self.is_partitioned(it.window));
        let is_conflict = self.may_be_full()
            && self.is_partitioned(value.window)
            && self.is_partitioned(removal.window)
            && 1 < created_apart.count();
        is_conflict
            || self.may_be_in_backup_of_fallback(value, removal)
            || (needs_pruning && self.may_escape_pruning(value, removal))
    }

    /// Whether a node may have stored the value "as a fallback replica just before the copy was taken", and started from that copy after the
    /// tombstone was gone.
    fn may_be_in_backup_of_fallback(&self, value: &Write, removal: &Write) -> bool {
        let kept_for = if self.may_be_full() { 0 } else { self.config.hint_keep_s };
        let collected_at = removal.window.since + Duration::from_secs(kept_for);
        let is_restored = |node| self.faults.disk_losses.iter().any(|it| it.0 == node && collected_at < it.1);
        let recent = value.window.extended(DEPARTURE_MARGIN);
        self.replicas() < self.nodes
            && self.absences().any(|it| it.overlaps(value.window))
            && self
                .faults
                .backups
                .iter()
                .any(|&(node, at)| recent.overlaps(Window { since: at, until: at }) && is_restored(node))
    }

    /// A member keeps the keys "that it wrote around its departure or later, or whose replicas were all absent".
    fn may_escape_pruning(&self, value: &Write, removal: &Write) -> bool {
        let is_around_absence = |stored: Window| {
            let around = stored.extended(DEPARTURE_MARGIN + self.clock_error());
            self.absences().any(|it| self.with_recovery(it).overlaps(around))
        };
        let has_other_replicas = self.replicas() < self.nodes;
        is_around_absence(value.window)
            || (self.may_evict() && value.last_hit.is_some_and(is_around_absence))
            || self.may_be_copied_before_departure(value, removal)
            || (has_other_replicas && self.replicas() <= self.nodes_unreachable(removal.window))
            || (has_other_replicas && self.may_delay_handoff(removal.window))
            || self.faults.has_release_before(PRUNING_SINCE)
    }

    /// Whether a node lost the value with its disk, and left again while it recovered, so that it "stored it just before its departure".
    fn may_be_copied_before_departure(&self, value: &Write, removal: &Write) -> bool {
        self.faults.disk_losses.iter().filter(|(_, at)| value.window.since <= *at).any(|&(node, at)| {
            let own = || self.outages().filter(move |(other, _)| *other == node).map(|(_, window)| window);
            let recovery =
                own().find(|it| at <= it.until).map(|it| it.extended(RECOVERED_WITHIN + DEPARTURE_MARGIN));
            own().any(|it| {
                at < it.since
                    && it.overlaps(removal.window)
                    && recovery.is_some_and(|recovery| recovery.overlaps(it))
            })
        })
    }

    /// Whether a join or a leave has met another fault, so that "a former replica's handoff takes over 5 s".
    fn may_delay_handoff(&self, window: Window) -> bool {
        let mut changes = self.membership_changes().map(|it| self.with_recovery(it));
        changes.any(|change| change.overlaps(window) && self.absences().any(|it| it.overlaps(change)))
    }

    /// Whether any write can disappear.
    pub(super) fn may_evict(&self) -> bool {
        self.config.when_full == WhenFull::Evict && self.may_be_full()
    }

    /// A bound on the difference between two clocks.
    pub(super) fn clock_error(&self) -> Duration {
        self.faults.clock_error(self.now)
    }

    fn is_strict(&self) -> bool {
        self.config.consistency == Consistency::Strict
    }

    fn may_be_full(&self) -> bool {
        self.config.memory_mib < AMPLE_MEMORY_MIB
    }

    fn replicas(&self) -> usize {
        self.config.replicas.min(self.nodes)
    }

    fn is_disturbed(&self, window: Window) -> bool {
        self.absences().chain(self.membership_changes()).any(|it| self.with_recovery(it).overlaps(window))
    }

    fn is_partitioned(&self, window: Window) -> bool {
        self.partitions().any(|it| self.with_recovery(it).overlaps(window))
    }

    fn nodes_out(&self, window: Window) -> usize {
        self.out_during(window).collect::<BTreeSet<_>>().len()
    }

    /// The most members that one node may have been without.
    fn nodes_unreachable(&self, window: Window) -> usize {
        let partitions = || {
            self.faults
                .partitions
                .iter()
                .filter(|it| self.with_recovery(it.until(it.healed)).overlaps(window))
        };
        let missed_by = |node: usize| {
            let separated = (0..self.nodes).filter(|peer| partitions().any(|it| it.separates(node, *peer)));
            separated.chain(self.out_during(window)).collect::<BTreeSet<_>>().len()
        };
        (0..self.nodes).map(missed_by).max().unwrap_or(0)
    }

    fn out_during(&self, window: Window) -> impl Iterator<Item = usize> {
        self.outages().filter(move |(_, it)| self.with_recovery(*it).overlaps(window)).map(|(node, _)| node)
    }

    /// A fault and the recovery from it, which a further fault in that time holds up.
    fn with_recovery(&self, fault: Window) -> Window {
        let mut window = fault.extended(RECOVERED_WITHIN);
        while let Some(further) = self
            .absences()
            .map(|it| it.extended(RECOVERED_WITHIN))
            .find(|it| it.since <= window.until && window.until < it.until)
        {
            window.until = further.until;
        }
        window
    }

    fn absences(&self) -> impl Iterator<Item = Window> {
        self.outages().map(|(_, window)| window).chain(self.partitions())
    }

    /// A node withdraws when its TCP traffic is blocked. One that has left is not absent.
    fn outages(&self) -> impl Iterator<Item = (usize, Window)> {
        let injected = self.faults.outages.iter().filter(|it| it.kind != OutageKind::Impaired);
        let windows = injected.map(|it| (it.node, it.window));
        windows
            .filter(|(node, it)| !self.faults.left.contains(&(*node, it.since)))
            .chain(self.faults.tcp_blocks.iter().copied())
    }

    fn partitions(&self) -> impl Iterator<Item = Window> {
        self.faults.partitions.iter().map(|it| it.until(it.healed))
    }

    fn membership_changes(&self) -> impl Iterator<Item = Window> {
        self.faults.membership_changes.iter().map(|at| Window { since: *at, until: *at })
    }
}
