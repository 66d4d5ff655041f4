//! Script commands whose results the [oracle](crate::checks::oracle) checks. Reads and writes print nothing unless a check fails.

use super::{Output, PATIENCE, Script, key_named, time_of};
use crate::checks::oracle::Verb;
use crate::world::{LoadMode, Stream, World};
use violet_base::time::Duration;

/// The interval at which replies are awaited. It is shorter than most fsyncs, so the next fault can precede one.
const STEP: Duration = Duration::from_micros(250);

impl Script {
    /// `VERB KEY via NODE, …`, all at once. `k*3` stands for the keys `k0`, `k1` and `k2`.
    pub(super) fn write_checked(&mut self, rest: &str, waits: bool) -> Output {
        const USAGE: &str = "expected 'set|expire|delete KEY via NODE', separated by commas";
        let mut sessions = Vec::new();
        for write in rest.split(',') {
            let [verb, key, "via", node] = write.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(USAGE.into());
            };
            let verb = Verb::ALL.into_iter().find(|it| it.name() == verb).ok_or(USAGE)?;
            let keys = match key.split_once('*') {
                Some((prefix, count)) => {
                    let count: u16 = count.parse().map_err(|_| "expected a count after *")?;
                    (0..count).map(|number| format!("{prefix}{number}")).collect()
                }
                None => vec![key.to_owned()],
            };
            for key in keys {
                let node = key_named(&key).and(self.node(node))?;
                sessions.push(self.world()?.send_checked_write(node, verb, &key));
            }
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

    /// Waits for convergence, and reads every key through every node. Like an operator, it first empties the nodes that stay out.
    pub(super) fn verify(&mut self) -> Output {
        let (mut restless, mut emptied) = (self.rest()?, Vec::new());
        for node in 0..self.world()?.hosts.len() {
            let world = self.world()?;
            if world.hosts[node].has_exited_outdated && !world.hosts[node].has_process() {
                world.lose_disk(node, true);
                world.start(node);
                emptied.push(format!("n{node} stayed out, and was emptied"));
                restless = self.rest()?;
            }
        }
        let world = self.world()?;
        if let Some(reason) = restless.into_iter().next() {
            world.fail("the cluster converges after faults end", reason);
            return Ok(emptied);
        }
        let keys: Vec<_> = world.checked.writes.keys().cloned().collect();
        let sessions: Vec<_> = world
            .living()
            .into_iter()
            .map(|node| world.send_checked_read(node, keys.clone(), true))
            .collect();
        if !await_sessions(world, &sessions) && !world.exceptions().may_refuse() {
            world.fail("at rest, every key is readable", format!("no answer within {PATIENCE:?}"));
        }
        Ok(emptied)
    }

    /// `BYTES/s for TIME`: short-lived items, in the background.
    pub(super) fn churn(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'churn BYTES/s for TIME', with 1 to 100000000 bytes";
        let (rate, time) = rest.split_once("/s for ").ok_or(USAGE)?;
        let bytes_per_second =
            rate.parse().ok().filter(|rate| (1..=100_000_000).contains(rate)).ok_or(USAGE)?;
        let (time, world) = (time_of(time)?, self.world()?);
        world.write_stream(Stream {
            until: world.now + time,
            bytes_per_second,
            value_bytes_max: Stream::LARGE_BYTES,
            ttls_s: &[2, 4],
        });
        Ok(Vec::new())
    }

    /// `RATE/s for TIME`: lasting items of one byte, in the background.
    pub(super) fn write_steadily(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'steady-writes RATE/s for TIME', with a rate of 1 to 10000";
        let (rate, time) = rest.split_once("/s for ").ok_or(USAGE)?;
        let bytes_per_second = rate.parse().ok().filter(|rate| (1..=10_000).contains(rate)).ok_or(USAGE)?;
        let (time, world) = (time_of(time)?, self.world()?);
        world.write_stream(Stream {
            until: world.now + time,
            bytes_per_second,
            value_bytes_max: 1,
            ttls_s: &[0],
        });
        Ok(Vec::new())
    }

    /// `via NODE`: replaces the dump, which is empty if the command fails.
    pub(super) fn dump(&mut self, rest: &str) -> Output {
        let node = self.node(rest.strip_prefix("via ").ok_or("expected 'dump via NODE'")?)?;
        let dump = self.world()?.dump(node);
        let output = dump.as_ref().map_or("failed".into(), |dump| format!("{} keys", dump.len()));
        self.dump = Some(dump.unwrap_or_default());
        Ok(vec![output])
    }

    /// `MODE via NODE`: loads the last dump.
    pub(super) fn load(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'load default|unrebased|missing|replace via NODE'";
        let (mode, node) = rest.split_once(" via ").ok_or(USAGE)?;
        let mode = LoadMode::ALL.into_iter().find(|it| it.name() == mode).ok_or(USAGE)?;
        let (node, dump) = (self.node(node)?, self.dump.clone().ok_or("'dump' comes first")?);
        let world = self.world()?;
        if world.history.is_strict {
            return Err("scripts can load only in the default mode".into());
        }
        Ok(vec![world.load(&dump, mode, node).map_or("failed".into(), |count| format!("{count} stored"))])
    }

    /// The exceptions that reads have needed so far.
    pub(super) fn list_exceptions(&mut self) -> Output {
        let names: Vec<_> = self.world()?.checked.usage.reads.keys().map(|it| it.name()).collect();
        Ok(vec![if names.is_empty() { "none".into() } else { names.join(", ") }])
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
