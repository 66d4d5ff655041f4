//! The commands that the emulator has applied, with their times, so that a measurement can learn of a fault that has healed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use violet_link::Control;

/// The most commands that are kept. The oldest go first.
const COMMANDS_MAX: usize = 10_000;

/// A command that was applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Applied {
    /// The command.
    pub command: String,
    /// When it took effect.
    pub unix_seconds: f64,
    /// When it was undone, or `None` while it is in force. A command without a duration ends as it begins.
    pub until_unix_seconds: Option<f64>,
}

/// The history of one emulator. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct History(Arc<Mutex<VecDeque<(Control, Applied)>>>);

impl History {
    /// Adds a command that has just been applied.
    pub fn add(&self, control: &Control) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (_, applied) in all.iter_mut().filter(|(earlier, _)| undoes(control, earlier)) {
            applied.until_unix_seconds.get_or_insert(now);
        }
        let is_instant = matches!(
            control,
            Control::Heal | Control::Reset | Control::Resume(_) | Control::Crash(_) | Control::Start(_)
        );
        let applied = Applied {
            command: control.to_string(),
            unix_seconds: now,
            until_unix_seconds: is_instant.then_some(now),
        };
        if all.len() == COMMANDS_MAX {
            all.pop_front();
        }
        all.push_back((control.clone(), applied));
    }

    /// The commands, the oldest first.
    pub fn list(&self) -> Vec<Applied> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(|(_, applied)| applied.clone())
            .collect()
    }
}

fn undoes(later: &Control, earlier: &Control) -> bool {
    match earlier {
        Control::Partition(..) | Control::Oneway(..) | Control::Isolate(_) => *later == Control::Heal,
        Control::Set(..) | Control::Bad(..) | Control::Limit(..) | Control::ScaleRtt(_) => {
            *later == Control::Reset
        }
        Control::Pause(paused) => {
            matches!(later, Control::Resume(ends) | Control::Crash(ends) if paused.iter().all(|end| ends.contains(end)))
        }
        Control::Heal | Control::Reset | Control::Resume(_) | Control::Crash(_) | Control::Start(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_link::Roster;

    #[test]
    fn a_fault_lasts_until_the_command_that_undoes_it() {
        let (history, roster) = (History::default(), Roster::of_nodes(3));
        for command in ["isolate n1", "bad n2 delay=200ms", "pause n2", "pause n3", "heal", "resume n3"] {
            history.add(&Control::parse(command, &roster).unwrap());
        }
        let all = history.list();
        let [healed, resumed] = [4, 5].map(|index| Some(all[index].unix_seconds));
        let ends: Vec<_> = all.iter().map(|it| it.until_unix_seconds).collect();
        assert_eq!(ends, [healed, None, None, resumed, healed, resumed]);
    }

    #[test]
    fn the_oldest_commands_are_forgotten() {
        let history = History::default();
        history.add(&Control::Reset);
        (0..COMMANDS_MAX).for_each(|_| history.add(&Control::Start(Vec::new())));
        assert!(history.list().len() == COMMANDS_MAX && history.list()[0].command != "reset");
    }
}
