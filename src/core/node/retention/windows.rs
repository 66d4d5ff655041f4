//! For each member that is absent or has just returned, the version times that it may have without a receipt.

use serde::{Deserialize, Serialize};
use std::ops::Range;
use violet_base::ids::MemberId;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};

/// The most open windows. Opening another closes the one that was least recently opened or widened.
const WINDOWS_MAX: usize = 256;
/// A window closes once its member has been in sync for this long. It has then noticed its absence, and has new receipts.
const IN_SYNC_FOR: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Window {
    member: u64,
    times: Range<u64>,
    /// The member gets writes again, so a further departure widens the window.
    has_returned: bool,
    #[serde(skip)]
    in_sync_since: Option<Instant>,
}

/// The windows in the order in which they were last opened or widened.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Windows(Vec<Window>);

impl Windows {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The IDs and windows of the members that have not returned.
    pub(super) fn absences(&self) -> impl Iterator<Item = (u64, Range<u64>)> {
        self.0
            .iter()
            .filter(|window| !window.has_returned)
            .map(|window| (window.member, window.times.clone()))
    }

    pub(super) fn is_absent(&self, member: MemberId) -> bool {
        self.absences().any(|(id, _)| id == member.0)
    }

    /// Opens a window for a member that has departed, or widens the one that it has.
    pub(super) fn open(&mut self, member: MemberId, mut times: Range<u64>) {
        for earlier in self.0.extract_if(.., |window| window.member == member.0) {
            times = times.start.min(earlier.times.start)..times.end.max(earlier.times.end);
        }
        if WINDOWS_MAX <= self.0.len() {
            self.0.remove(0);
        }
        self.0.push(Window { member: member.0, times, has_returned: false, in_sync_since: None });
    }

    /// Like [`Self::open`], for a member that is present.
    pub(super) fn open_for_returned(&mut self, member: MemberId, times: Range<u64>) {
        self.open(member, times);
        self.0.last_mut().expect("it was just opened").has_returned = true;
    }

    /// Closes each window for whose member and end time `is_selected` returns true.
    pub(super) fn close_where(&mut self, is_selected: impl Fn(MemberId, Instant) -> bool) {
        self.0.retain(|window| !is_selected(MemberId(window.member), Instant::from_nanos(window.times.end)));
    }

    /// Closes the windows of the members that have stayed in sync. `is_in_sync` gets a window's member and end, and gives
    /// `None` while the member is absent.
    pub(super) fn follow_returns(
        &mut self,
        now: Instant,
        is_in_sync: impl Fn(MemberId, Instant) -> Option<bool>,
    ) {
        self.0.retain_mut(|window| {
            let state = is_in_sync(MemberId(window.member), Instant::from_nanos(window.times.end));
            window.has_returned = state.is_some();
            window.in_sync_since = (state == Some(true)).then(|| window.in_sync_since.unwrap_or(now));
            window.in_sync_since.is_none_or(|since| now.since(since) < IN_SYNC_FOR)
        });
    }

    /// The union of all windows, in as few ranges as possible: each overwrite checks them.
    pub(super) fn times(&self) -> Vec<Range<u64>> {
        let mut times: Vec<_> = self.0.iter().map(|window| window.times.clone()).collect();
        times.compact_sort_by_key(|range| range.start);
        times.dedup_by(|next, kept| {
            let overlaps = next.start <= kept.end;
            if overlaps {
                kept.end = kept.end.max(next.end);
            }
            overlaps
        });
        times
    }

    /// Whether these windows equal `logged` in all persisted fields.
    pub(super) fn is_logged_as(&self, logged: &Self) -> bool {
        let stored = |window: &Window| (window.member, window.times.clone(), window.has_returned);
        self.0.iter().map(stored).eq(logged.0.iter().map(stored))
    }

    /// The earliest start among the windows of the selected members.
    pub(super) fn first_start(&self, is_selected: impl Fn(MemberId) -> bool) -> Option<u64> {
        self.0
            .iter()
            .filter(|window| is_selected(MemberId(window.member)))
            .map(|window| window.times.start)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_departure_widens_a_window_and_a_lasting_return_closes_it() {
        let mut windows = Windows::default();
        let first_is_in_sync = |member, _| (member == MemberId(1)).then_some(true);
        [(1, 10..20), (2, 15..25), (3, 90..95)]
            .into_iter()
            .for_each(|(id, times)| windows.open(MemberId(id), times));
        windows.follow_returns(Instant::ZERO, first_is_in_sync);
        windows.open(MemberId(1), 30..40);
        windows.follow_returns(Instant::ZERO + IN_SYNC_FOR, first_is_in_sync);
        assert_eq!(windows.times(), [10..40, 90..95]);
        windows.follow_returns(Instant::ZERO + 2 * IN_SYNC_FOR, first_is_in_sync);
        assert_eq!(windows.times(), [15..25, 90..95]);
    }

    #[test]
    fn above_the_limit_the_first_window_closes() {
        let mut windows = Windows::default();
        (0..=WINDOWS_MAX as u64).for_each(|id| windows.open(MemberId(id), 0..1));
        assert_eq!((windows.absences().count(), windows.is_absent(MemberId(0))), (WINDOWS_MAX, false));
    }
}
