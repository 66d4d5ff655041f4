//! Structured operator events. The core emits them through the [`Outbox`](crate::outbox::Outbox), and the shell
//! filters and formats them. [`Recent`] is a ring buffer of the latest ones. Invariant: emitting an event does no
//! I/O.

use crate::sync::Mutex;
use std::collections::VecDeque;

/// The number of recent events that a node keeps.
const KEPT_MAX: usize = 20;

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// A loss, or a fault that will not resolve by itself.
    Error,
    /// A fault that the cluster tolerates.
    Warn,
    /// A normal state change, such as a recovery.
    Info,
    /// Detail for troubleshooting.
    Debug,
}

impl Level {
    /// All levels, the most severe first.
    pub const ALL: [Self; 4] = [Self::Error, Self::Warn, Self::Info, Self::Debug];

    /// The level's name in settings and log lines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
        }
    }
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The severity.
    pub level: Level,
    /// The machine-readable name of the event's kind.
    pub name: &'static str,
    /// The message for operators.
    pub text: String,
}

/// A ring buffer of a node's latest events, which are included in its statistics.
#[derive(Debug, Default)]
pub struct Recent {
    /// Each event with its Unix time in milliseconds, oldest first.
    events: Mutex<VecDeque<(u64, Event)>>,
}

impl Recent {
    /// Keeps an event, and forgets the oldest one if there are too many.
    pub fn keep(&self, unix_ms: u64, event: Event) {
        let mut events = self.events.lock();
        if events.len() == KEPT_MAX {
            events.pop_front();
        }
        events.push_back((unix_ms, event));
    }

    /// The recent events with their Unix times in milliseconds, the newest first.
    #[must_use]
    pub fn latest(&self) -> Vec<(u64, Event)> {
        self.events.lock().iter().rev().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_events_are_kept_and_come_first() {
        let recent = Recent::default();
        let event = |text: String| Event { level: Level::Info, name: "memory", text };
        (0..100).for_each(|number| recent.keep(number, event(number.to_string())));
        let told = recent.latest();
        assert_eq!(told.len(), KEPT_MAX);
        assert_eq!((told[0].0, told[0].1.text.as_str()), (99, "99"));
    }
}
