//! The measurement window: closing it, skipping overdue requests, and reporting statistics while it is open.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::super::sheet::{REPORT_INTERVAL, Sheet};
use super::super::{Nanos, Pace};
use super::Engine;

/// How long after the end of an open loop's window an overdue request may still be sent. Later ones are skipped,
/// because they would add load that the plan does not ask for.
const GRACE: Nanos = 100_000_000;

impl Engine<'_> {
    /// Records a scheduled request as skipped. Returns false, and counts nothing, if it was due during the warm-up.
    pub(super) fn skip(&mut self, due: Nanos) -> bool {
        let is_counted = self.counts_from <= due;
        if is_counted {
            self.tally.loose.offered += 1;
            self.tally.loose.skipped += 1;
            self.sheet.offered += 1;
        }
        is_counted
    }

    /// Skips all unsent requests that were scheduled within the window, because this thread has fallen behind.
    fn skip_overdue(&mut self) {
        while let Pace::Open { schedule, .. } = &mut self.pace
            && schedule.due() < self.closes
        {
            let due = schedule.due();
            schedule.advance();
            self.tally.skipped_late += u64::from(self.skip(due));
        }
    }

    /// Closes the window if its time is up or a stop was requested, and returns whether it is still open. An open loop
    /// gets [`GRACE`] longer to send overdue requests.
    pub(super) fn check_window(&mut self, now: Nanos) -> bool {
        if self.is_open && self.signals.stop.load(Ordering::Relaxed) {
            self.closes = self.closes.min(now);
        }
        let closes = match self.pace {
            Pace::Open { .. } => self.closes.saturating_add(GRACE),
            Pace::Closed { .. } => self.closes,
        };
        if self.is_open && closes <= now {
            self.skip_overdue();
            self.close(now);
        }
        self.is_open
    }

    /// Closes the measurement window and records its length and CPU time. Later calls do nothing.
    pub(super) fn close(&mut self, now: Nanos) {
        if !self.is_open {
            return;
        }
        self.is_open = false;
        self.tally.window = Duration::from_nanos(now.min(self.closes).saturating_sub(self.counts_from));
        self.tally.busy = self.processor.busy();
    }

    /// At the end of each reporting interval, submits its statistics, publishes progress and checks the stop flag. Also
    /// starts the CPU timer when the warm-up ends.
    pub(super) fn report_if_due(&mut self, now: Nanos) {
        if now < self.sheet_ends && (self.processor.is_started() || now < self.counts_from) {
            return;
        }
        self.signals.answers.store(self.tally.answers_in_window, Ordering::Relaxed);
        self.check_window(now);
        if !self.processor.is_started() {
            self.processor.start();
        }
        if self.sheet_ends <= now {
            self.submit_sheet();
            let quarter = (now - self.counts_from) / REPORT_INTERVAL;
            self.sheet = Sheet::new(quarter);
            self.sheet_ends = self.counts_from + (quarter + 1) * REPORT_INTERVAL;
        }
    }

    pub(super) fn submit_sheet(&mut self) {
        let mut sheet = std::mem::replace(&mut self.sheet, Sheet::new(0));
        sheet.in_flight = self.in_flight;
        (self.submit_stats)(sheet);
    }
}
