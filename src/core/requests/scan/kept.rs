//! Keeps the survey of distant members for a scan's next pages, which then need no wide-area round trip for it.
//!
//! A scan promises only the keys that have existed since its start, and stamps reveal a copy that has lost one. So any survey since
//! that start is as good as a new one. Invariant: a survey is kept under an ID that only the cursors of its scan have.

use super::Scanner;
use super::plan::Surveys;
use crate::cluster::Turn;
use crate::ids::Token;
use crate::peer::KEPT_SURVEYS_SINCE;
use crate::requests::shared::pending::Next;
use crate::time::{Duration, Instant};
use std::ops::Range;

/// Further scans survey for each page.
pub const KEPT_SURVEYS_MAX: usize = 16;
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The members' answers about a range of partitions.
#[derive(Debug)]
pub(super) struct Surveyed {
    pub(super) window: Range<u16>,
    pub(super) surveys: Surveys,
    pub(super) layout: u64,
    pub(super) at: Instant,
}

impl Scanner<'_> {
    /// Whether a survey is slow, and every member accepts a cursor that names one.
    pub(super) fn keeps_surveys(&self, turn: &Turn<'_>) -> bool {
        let others = || {
            (0..)
                .zip(turn.view.members())
                .filter(|(index, _)| *index != turn.view.me() && turn.view.is_up(*index))
        };
        !self.scans.kept.is_full()
            && others().any(|(_, member)| member.peer.is_far())
            && others().all(|(_, member)| self.shared.link.speaks(&member.peer, KEPT_SURVEYS_SINCE))
    }

    /// Keeps a survey if the page at this partition can use it. Returns the ID of the scan, if its cursor should have one.
    pub(super) fn keep_survey(
        &self,
        turn: &Turn<'_>,
        scan: Option<Token>,
        surveyed: Option<Surveyed>,
        partition: u16,
    ) -> Option<Token> {
        let scan = self.keeps_surveys(turn).then(|| scan.unwrap_or_else(|| self.new_token()))?;
        if let Some(surveyed) = surveyed.filter(|it| it.window.contains(&partition)) {
            self.scans.kept.insert_new(scan, surveyed.at + KEPT_FOR, surveyed);
        }
        Some(scan)
    }

    pub(super) fn take_survey(&self, token: Token) -> Option<Surveyed> {
        self.scans.kept.update(token, |_| (Next::Remove, ()))?.1
    }
}
