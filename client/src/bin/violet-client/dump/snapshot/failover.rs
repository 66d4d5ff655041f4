//! Decides how a snapshot goes on when a member's disk fails it.
//!
//! The next attempt skips that member. If the others lack a partition, all members are tried again until `--wait-seconds` ends,
//! because a node repairs the damage that a snapshot has found.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::dump::progress::say;
use violet_client::members::snapshot::{Ask, Error, Refusal};

/// The time that members get to heal before all are tried again.
const HEAL_PAUSE: Duration = Duration::from_secs(1);

/// Why an attempt has failed.
#[derive(Debug)]
pub struct Setback {
    pub error: Error,
    /// The member whose disk is damaged, full, read-only or stalled.
    pub sick_member: Option<SocketAddr>,
}

/// Runs requests, and finds out whether one member's disk explains their failure.
pub fn attribute<T>(ask: Ask<'_>, run: impl FnOnce(Ask<'_>) -> Result<T, Error>) -> Result<T, Setback> {
    let mut last_asked = None;
    let result = run(&mut |member, request| ask(*last_asked.insert(member), request));
    result.map_err(|error| {
        let sick_member = match &error {
            Error::Refused(member, Refusal::Damaged | Refusal::ReadOnly | Refusal::DiskFull) => Some(*member),
            Error::Io(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => {
                last_asked
            }
            _ => None,
        };
        Setback { error, sick_member }
    })
}

/// The members that have failed.
pub struct Failover {
    skipped: Vec<SocketAddr>,
    /// Why the most recently skipped member is skipped.
    cause: Option<Error>,
    wait: Duration,
    /// When the remaining members first lacked a partition.
    stuck_since: Option<Instant>,
}

impl Failover {
    pub fn new(wait: Duration) -> Self {
        Self { skipped: Vec::new(), cause: None, wait, stuck_since: None }
    }

    /// The members that the next attempt does not read.
    pub fn skipped(&self) -> &[SocketAddr] {
        &self.skipped
    }

    /// Returns the pause before the next attempt, or the error that ends the command.
    pub fn on_setback(
        &mut self,
        now: Instant,
        Setback { error, sick_member }: Setback,
    ) -> Result<Duration, Error> {
        if let Some(member) = sick_member.filter(|member| !self.skipped.contains(member)) {
            if self.stuck_since.is_none() {
                say(&format!("trying the other copies instead of {error}"));
            }
            self.skipped.push(member);
            self.cause = Some(error);
            return Ok(Duration::ZERO);
        }
        let (Error::NoCompleteCopy(_), Some(cause)) = (&error, self.cause.take()) else { return Err(error) };
        // Another pin would only fill that disk again.
        let is_full = matches!(cause, Error::Refused(_, Refusal::DiskFull));
        if is_full || self.wait <= now - *self.stuck_since.get_or_insert(now) {
            return Err(cause);
        }
        self.skipped.clear();
        Ok(HEAL_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_members_are_skipped_and_then_tried_again_for_a_while() {
        let (member, start, wait) = (([127, 0, 0, 1], 1).into(), Instant::now(), Duration::from_secs(30));
        let setback = |error| attribute::<()>(&mut |_, _| Ok(Vec::new()), |_| Err(error)).unwrap_err();
        let mut failover = Failover::new(wait);
        let [early, late] = [start, start + wait].map(|now| {
            assert!(failover.skipped().is_empty());
            failover.on_setback(now, setback(Error::Refused(member, Refusal::Damaged))).unwrap();
            assert_eq!(failover.skipped(), [member]);
            failover.on_setback(now, setback(Error::NoCompleteCopy(0)))
        });
        assert!(matches!((early, late), (Ok(HEAL_PAUSE), Err(Error::Refused(_, Refusal::Damaged)))));
    }
}
