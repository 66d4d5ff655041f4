//! Flap damping: an impairment outlasts its symptom, for twice as long after each relapse.

use violet_base::peer::progress::Impairment;
use violet_base::time::{Duration, Instant};

/// The first probation, and the longest.
const PROBATION_MIN: Duration = Duration::from_secs(3);
const PROBATION_MAX: Duration = Duration::from_secs(24);
/// A withdrawal within this time of the last one is a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);

/// The latest symptom.
#[derive(Debug, Default)]
pub(super) struct Probation {
    symptom: Option<(Impairment, Instant)>,
    length: Duration,
    returned_at: Option<Instant>,
}

impl Probation {
    /// Takes the current symptom.
    pub(super) fn advance(&mut self, now: Instant, symptom: Option<Impairment>) {
        let earlier = self.symptom.filter(|(_, at)| now.since(*at) < self.length.max(PROBATION_MIN));
        self.symptom = symptom.map(|symptom| (symptom, now)).or(earlier);
    }

    /// The symptom, until its probation has ended.
    pub(super) fn impairment(&self) -> Option<Impairment> {
        self.symptom.map(|(symptom, _)| symptom)
    }

    pub(super) fn on_withdrawal(&mut self, now: Instant) {
        let is_relapse = self.returned_at.is_some_and(|at| now.since(at) < RELAPSE_WITHIN);
        self.length = if is_relapse { PROBATION_MAX.min(2 * self.length) } else { PROBATION_MIN };
    }

    pub(super) fn on_return(&mut self, now: Instant) {
        self.returned_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relapses_double_the_probation_up_to_its_limit() {
        let (mut probation, mut now) = (Probation::default(), Instant::ZERO);
        let lengths = [0, 0, 59, 0, 0, 60].map(|healthy_s| {
            let since = now + Duration::from_secs(healthy_s);
            now = since;
            probation.advance(now, Some(Impairment::DiskStalled));
            probation.on_withdrawal(now);
            while probation.impairment().is_some() {
                now = now + Duration::from_secs(1);
                probation.advance(now, None);
            }
            probation.on_return(now);
            now.since(since).as_secs()
        });
        assert_eq!(lengths, [3, 6, 12, 24, 24, 3]);
    }
}
