//! Which seconds of a load an injected fault has reached.

use std::ops::Range;

use crate::result::{Event, Phase, RunResult};

/// A request that is sent this long before a fault may still be in flight when it begins.
pub const IN_FLIGHT_SECONDS: f64 = 1.0;

impl RunResult {
    /// Sets [`Phase::faulty_seconds`] from the events. Call it after changing them.
    pub fn mark_faults(&mut self) {
        for phase in &mut self.phases {
            let of_event = |event| seconds_of(event, &self.events, phase);
            phase.faulty_seconds = self.events.iter().filter_map(of_event).collect();
        }
    }
}

/// A fault that ends a server lasts until an event starts that server again.
fn seconds_of(event: &Event, all: &[Event], phase: &Phase) -> Option<Range<u64>> {
    let (from, mut until) = (event.at_seconds, event.at_seconds + event.for_seconds);
    if until < phase.at_seconds || phase.at_seconds + phase.window_seconds <= from {
        return None;
    }
    if ["kill", "shutdown"].contains(&event.kind.as_str()) {
        let start =
            all.iter().find(|it| it.kind == "start" && from <= it.at_seconds && it.servers == event.servers);
        until = start.map_or(f64::INFINITY, |it| it.at_seconds + it.for_seconds);
    }
    // A node that has just started does not answer at once.
    Some(
        (from - phase.at_seconds - IN_FLIGHT_SECONDS) as u64
            ..(until - phase.at_seconds + IN_FLIGHT_SECONDS).ceil() as u64,
    )
}

#[cfg(test)]
mod tests {
    use crate::fake;
    use crate::result::{Event, Second};

    #[test]
    fn only_timeouts_outside_a_fault_miss_the_rate() {
        let is_reached = |timeouts_at: u64| {
            let mut phase = fake::phase(100.0, 900, 100);
            phase.window_seconds = 10.0;
            let second = |at| Second {
                at,
                offered: 100,
                good: if at == timeouts_at { 0 } else { 100 },
                ..Second::default()
            };
            phase.seconds_by_start = (0..10).map(second).collect();
            let at_seconds = phase.at_seconds + 4.0;
            let mut result = fake::result(vec![phase]);
            let (kind, outcome) = ("crash n3".to_owned(), String::new());
            result.events = vec![Event { at_seconds, for_seconds: 2.0, kind, servers: Vec::new(), outcome }];
            result.mark_faults();
            result.phases[0].is_rate_reached()
        };
        assert_eq!([2, 3, 6, 7].map(is_reached), [false, true, true, false]);
    }
}
