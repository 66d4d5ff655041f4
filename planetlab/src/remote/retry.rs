//! Repeats a login that sshd has dropped. By default it drops connections at random while ten others are logging in, which
//! happens at a jump host. No script has started then, so repeating it is safe.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use super::{HostError, interrupt};

/// The most attempts of one login.
const ATTEMPTS_MAX: u32 = 12;
/// The longest first pause. It doubles up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Whether an attempt may use or leave a master connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Master {
    Shared,
    /// Only without a master does ssh pass on what a jump host has said.
    None,
}

/// Calls `attempt` with the time that is left, until its login is not dropped.
pub fn logins<T>(
    deadline: Duration,
    mut attempt: impl FnMut(Master, Duration) -> Result<T, HostError>,
) -> Result<T, HostError> {
    let began = Instant::now();
    let mut outcome = attempt(Master::Shared, deadline);
    for number in 1..ATTEMPTS_MAX {
        let share = (RandomState::new().hash_one(number) % 1_000) as f64 / 1e3;
        let pause = PAUSE_MAX.min(PAUSE_FIRST * (1 << (number - 1))).mul_f64(share);
        let left = deadline.saturating_sub(began.elapsed() + pause);
        if !matches!(outcome, Err(HostError::Dropped(_)))
            || left < deadline / 4
            || interrupt::pending().is_some()
        {
            break;
        }
        std::thread::sleep(pause);
        outcome = attempt(if number % 2 == 1 { Master::None } else { Master::Shared }, left);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dropped_login_is_repeated_and_then_without_a_master() {
        let mut masters = Vec::new();
        let outcome: Result<(), _> = logins(Duration::from_secs(600), |master, _| {
            masters.push(master);
            Err(if master == Master::Shared { HostError::Dropped(String::new()) } else { HostError::Broken })
        });
        assert_eq!((outcome, masters), (Err(HostError::Broken), vec![Master::Shared, Master::None]));
    }
}
