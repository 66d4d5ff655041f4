//! The rule by which a master moves to a new head. It knows no bytes, network or time, so the model checker runs it as it is.
//!
//! ```text
//! Open ──all have the header──► Close ──all backups of the old head have its trailer──► Write
//!   │                             │ one of them fails                                     ▲
//!   └──there is no old head───► Anchor ──the layout register names the new head───────────┘
//! ```
//!
//! Invariant: a head takes writes only after every backup of its predecessor has closed that, or the register has named it.
//! A fenced backup closes nothing and the register names no head of a dead log, so a deposed master cannot escape to new
//! backups.

use super::SegmentNumber;

/// The state of a rollover: what the new head waits for before it accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Its backups must store the header.
    Open,
    /// The backups of the previous head must store the trailer.
    Close,
    /// The register must name it.
    Anchor,
    /// The rollover is complete, and the head accepts writes.
    Write,
}

/// The rollover state machine of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rollover {
    head: SegmentNumber,
    step: Step,
    /// The previous head took writes, and none of its backups has failed.
    may_close: bool,
}

impl Default for Rollover {
    fn default() -> Self {
        Self { head: 0, step: Step::Open, may_close: false }
    }
}

impl Rollover {
    /// The newest segment; 0 before the first.
    #[must_use]
    pub fn head(&self) -> SegmentNumber {
        self.head
    }

    /// What the head is waiting for.
    #[must_use]
    pub fn step(&self) -> Step {
        self.step
    }

    /// Starts a new head and returns its number. If the old head never took writes, it may still be open on a backup,
    /// and only an anchor in the register invalidates it.
    pub fn begin(&mut self) -> SegmentNumber {
        *self = Self { head: self.head + 1, step: Step::Open, may_close: self.step == Step::Write };
        self.head
    }

    /// All backups of the head have its header.
    pub fn on_opened(&mut self) {
        self.advance(Step::Open, if self.may_close { Step::Close } else { Step::Anchor });
    }

    /// All backups of the previous head have its trailer.
    pub fn on_closed(&mut self) {
        self.advance(Step::Close, Step::Write);
    }

    /// A backup of the previous head will not store its trailer.
    pub fn on_close_failed(&mut self) {
        self.may_close = false;
        self.advance(Step::Close, Step::Anchor);
    }

    /// The register names this segment as the log's anchor.
    pub fn on_anchor(&mut self, segment: SegmentNumber) {
        if segment == self.head {
            self.advance(Step::Anchor, Step::Write);
        }
    }

    fn advance(&mut self, from: Step, to: Step) {
        if self.step == from {
            self.step = to;
        }
        debug_assert!(
            self.step != Step::Close || self.may_close,
            "only an anchor replaces a head that cannot be closed"
        );
    }
}
