//! Script commands whose results the [oracle](crate::sim::oracle) checks. They print nothing unless a check fails.

use super::{Output, PATIENCE, Script, key_named, time_of};
use crate::sim::oracle::Verb;
use crate::sim::world::{Stream, World};
use crate::time::Duration;

/// The interval at which replies are awaited. It is shorter than most fsyncs, so the next fault can precede one.
const STEP: Duration = Duration::from_micros(250);

impl Script {
    /// `VERB KEY via NODE, …`, all at once.
    pub(super) fn write_checked(&mut self, rest: &str, waits: bool) -> Output {
        const USAGE: &str = "expected 'set|expire|delete KEY via NODE', separated by commas";
        let mut sessions = Vec::new();
        for write in rest.split(',') {
            let [verb, key, "via", node] = write.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(USAGE.into());
            };
            let verb = Verb::ALL.into_iter().find(|it| it.name() == verb).ok_or(USAGE)?;
            let node = key_named(key).and(self.node(node))?;
            sessions.push(self.world()?.send_checked_write(node, verb, key));
        }
        if waits {
            await_sessions(self.world()?, &sessions);
        }
        Ok(Vec::new())
    }

    /// `via NODE`: starts a read of each key that was written.
    pub(super) fn read_checked(&mut self, rest: &str) -> Output {
        let node = self.node(rest.strip_prefix("via ").ok_or("expected 'send-reads via NODE'")?)?;
        let world = self.world()?;
        world.send_checked_read(node, world.checked.writes.keys().cloned().collect(), false);
        Ok(Vec::new())
    }

    /// Waits for convergence, and reads every key through every node.
    pub(super) fn verify(&mut self) -> Output {
        let (restless, world) = (self.rest()?, self.world()?);
        if let Some(reason) = restless.into_iter().next() {
            world.fail("the cluster converges after faults end", reason);
            return Ok(Vec::new());
        }
        let keys: Vec<_> = world.checked.writes.keys().cloned().collect();
        let sessions: Vec<_> = world
            .living()
            .into_iter()
            .map(|node| world.send_checked_read(node, keys.clone(), true))
            .collect();
        if !await_sessions(world, &sessions) {
            world.fail("at rest, every key is readable", format!("no answer within {PATIENCE:?}"));
        }
        Ok(Vec::new())
    }

    /// `BYTES/s for TIME`: short-lived items, in the background.
    pub(super) fn churn(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'churn BYTES/s for TIME', with 1 to 100000000 bytes";
        let (rate, time) = rest.split_once("/s for ").ok_or(USAGE)?;
        let bytes_per_second =
            rate.parse().ok().filter(|rate| (1..=100_000_000).contains(rate)).ok_or(USAGE)?;
        let (time, world) = (time_of(time)?, self.world()?);
        world.write_stream(Stream { until: world.now + time, bytes_per_second, ttls_s: &[2, 4] });
        Ok(Vec::new())
    }
}

/// Returns whether all have ended in time.
fn await_sessions(world: &mut World, sessions: &[usize]) -> bool {
    let deadline = world.now + PATIENCE;
    let have_ended = |world: &World| sessions.iter().all(|session| world.sessions[*session].is_closed);
    while !have_ended(world) && world.now < deadline {
        world.run_for(STEP);
    }
    have_ended(world)
}
