//! Scans: the names of all keys with a prefix, a page at a time. See "Scans" in docs/internals/items.md.
//!
//! | Module | Job |
//! |---|---|
//! | `front_end` | Runs a page: surveys the members, has copies listed, and replies |
//! | `plan` | Chooses the copies that together have every key of a partition |
//! | `merge` | Makes a page of their names |
//! | [`cursor`] | All that the next page needs |
//! | `kept` | Saves the next page a wide-area survey |
//! | `ahead` | Saves it wide-area listings |
//! | `holder`, `survey` | List and describe this node's copies |
//!
//! Invariant: a cursor passes a partition only after each chosen copy was listed to its end under the stamp of its survey.

mod ahead;
pub mod cursor;
mod front_end;
mod holder;
mod kept;
mod merge;
mod plan;
mod survey;

pub use front_end::PAGES_MAX;
pub use holder::LISTINGS_MAX;
pub use kept::KEPT_SURVEYS_MAX;

use crate::cluster::Turn;
use crate::requests::shared::RequestContext;
use crate::requests::shared::pending::Pending;
use crate::requests::strict::Strict;
use violet_base::ids::Token;
use violet_base::peer::Message;
use violet_base::peer::notice::Notice;

/// The scan work that waits on one node.
#[derive(Debug)]
pub struct Scans {
    pages: Pending<Box<front_end::PageOp>>,
    listings: Pending<Box<holder::ListingOp>>,
    kept: Pending<kept::Surveyed>,
    /// Added to the tokens of pages, so that no response to an earlier process matches one.
    first_token: Token,
}

impl Scans {
    /// Empty tables. The seed must be new at every start.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            pages: Pending::new(PAGES_MAX, seed),
            listings: Pending::new(LISTINGS_MAX, seed),
            kept: Pending::new(KEPT_SURVEYS_MAX, seed),
            first_token: seed,
        }
    }

    /// The clients' requests that are not answered yet.
    pub(crate) fn unanswered(&self) -> usize {
        self.pages.len()
    }
}

/// The [`Scans`] tables together with the node state that their handlers use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scanner<'a> {
    pub(super) scans: &'a Scans,
    pub(super) shared: &'a RequestContext,
    pub(super) strict: Option<&'a Strict>,
}

impl Scanner<'_> {
    /// Handles expired deadlines. They wake nobody: the periodic tick is precise enough.
    #[inline]
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        if !self.scans.pages.is_empty() || !self.scans.listings.is_empty() || !self.scans.kept.is_empty() {
            self.on_timeouts(turn);
        }
    }

    #[cold]
    fn on_timeouts(&self, turn: &mut Turn<'_>) {
        self.scans.kept.each_due(turn.now, |token| _ = self.take_survey(token));
        self.scans.listings.each_due(turn.now, |token| self.on_listing_timeout(turn, token));
        self.scans.pages.each_due(turn.now, |token| self.on_page_timeout(turn, token));
    }

    fn send(&self, turn: &mut Turn<'_>, to: u16, notice: &Notice) {
        self.shared.send(turn, to, &Message::Notice(&notice.encode()));
    }
}
