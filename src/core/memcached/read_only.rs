//! Restricts the commands of a read-only user.
//!
//! Invariant: only plain reads reach the node. A read that would touch an item or win its lease is a write.

use super::statistics::Topic;
use super::{Action, READ_ONLY, Step, Style};
use violet_wire::item::Verb;

/// Replaces an action that could change anything by a refusal.
#[inline(never)]
pub(super) fn restrict(step: &mut Step<'_>) {
    let is_allowed = match &step.action {
        Action::Item(command) => command.verb == Verb::Get,
        Action::Extended(_) | Action::Fetch(..) | Action::Flush(_) => false,
        Action::Statistics(topic) => *topic != Topic::Reset,
        Action::Answer(_) => true,
    };
    if !is_allowed {
        step.action = Action::Answer(READ_ONLY);
    }
    if let Style::Meta(style) = &mut step.style {
        style.may_win = false;
    }
}
