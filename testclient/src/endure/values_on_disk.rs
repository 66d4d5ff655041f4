//! `values-on-disk`: data several times memory through compaction, restarts, membership changes and a full log.
//!
//! A third of the keys is the working set. Two loads overwrite and remove them: one a few hot keys, the other the cold
//! ones, whose old records the cleaner copies meanwhile. A cleaner that appends a superseded record is exposed by a
//! read or by the next replay, so every restart ends in a sweep. The remaining keys fill the log to `disk-mib`.
//!
//! The directories must stay within `disk-mib`. With a full log, nodes must refuse writes and still start. After nine keys in
//! ten are removed, the largest directory must shrink by a quarter, and writes must succeed again.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use violet_client::Status;

use super::growth;
use super::kept::give_directories;
use super::trial::{Tolerance, Trial};
use crate::servers::health::Account;
use crate::servers::scratch::directory_bytes;
use crate::session::cluster::{Finding, StageResult, fail};
use crate::session::judge::OperationKind;
use crate::session::judge::traffic::{Kind, Traffic};
use violet_measure::values::Sizes;

/// The node settings of this scenario.
pub const SETTINGS: &[&str] = &["values=disk", "memory-mib=40", "disk-mib=320"];
/// The default key count. A third of the keys take 3.6 times `memory-mib`, and all of them exceed `disk-mib`.
pub const KEYS: u64 = 90_000;
/// The cluster size, except during the join and leave. At this size every node holds every key.
const MEMBERS: usize = 3;
const SIZES: Sizes = Sizes::Between(2_000, 8_000);
const MEAN_VALUE_BYTES: u64 = 5_000;
const HOT_KEYS: u64 = 64;
const CLIENTS: usize = 8;
const HOT_REST: Duration = Duration::from_millis(10);
const COLD_REST: Duration = Duration::from_millis(1);
/// How long the loads may take to write `disk-mib`.
const COMPACTION_MAX: Duration = Duration::from_secs(180);
/// How long nodes may take to return disk space.
const SHRINK_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(250);
const DOWN_SECONDS: u64 = 3;
/// Keys per step of the fill. The log is full once half of them are refused.
const FILL_STEP: u64 = 500;
/// The number of attempts for a write that is shed or times out.
const FILL_TRIES: usize = 10;
/// One key in this many survives the mass delete.
const KEPT_ONE_IN: u64 = 10;

struct Run<'a> {
    trial: &'a mut Trial,
    living: Vec<usize>,
    directories: Vec<PathBuf>,
    disk_bytes: u64,
}

/// The hot load stays on node 0, which is never killed alone and never leaves.
struct Loads {
    hot: Traffic,
    cold: Traffic,
}

/// Runs the scenario.
pub fn run(trial: &mut Trial) -> StageResult {
    if trial.nodes.addresses().len() != MEMBERS + 1 || trial.busy() < 2 * HOT_KEYS {
        return Err(Finding::Skip(format!("needs {} nodes and at least {} keys", MEMBERS + 1, 6 * HOT_KEYS)));
    }
    let disk_mib = trial.nodes.setting("disk-mib").and_then(|mib| mib.parse::<u64>().ok());
    let disk_mib = disk_mib.ok_or_else(|| Finding::Skip("disk-mib must be a number".to_owned()))?;
    trial.set_sizes(SIZES);
    let directories = give_directories(trial, &(0..=MEMBERS).collect::<Vec<_>>())?;
    let mut run = Run { trial, living: (0..MEMBERS).collect(), directories, disk_bytes: disk_mib << 20 };
    run.trial.judge.leave_unread(run.trial.busy());
    run.trial.start_cluster(&run.living)?;
    run.write_working_set()?;
    run.overwrite_and_crash()?;
    run.restart_all("after a restart of all")?;
    run.join_and_leave()?;
    run.fill_log()?;
    run.restart_all("after a restart with a full log")?;
    run.delete_most()?;
    run.restart_all("after a restart with few keys")?;
    run.write_working_set()?;
    run.trial.sweep("at the end", &run.living, Instant::now(), Tolerance::None).map(drop)
}

impl Run<'_> {
    fn write_working_set(&mut self) -> StageResult {
        let keys = self.trial.busy();
        self.trial.write_until_acknowledged(&self.living, OperationKind::Put, 0..keys)?;
        self.trial.say(&format!("{keys} keys written"));
        Ok(())
    }

    fn overwrite_and_crash(&mut self) -> StageResult {
        let loads = self.start_loads()?;
        self.await_compaction();
        let (victim, others) = (MEMBERS - 1, &self.living[..MEMBERS - 1]);
        loads.cold.ask_via(others);
        self.trial.nodes.kill(&[victim]);
        thread::sleep(self.trial.seconds_or(DOWN_SECONDS));
        let since = Instant::now();
        self.trial.nodes.start_again(victim)?;
        growth::step(self.trial, &loads.cold, &self.living, "after kill -9", since)?;
        let cold_reads = self.least(|account| account.cold_reads);
        self.trial.claim(0 < cold_reads, || "a node read no value from its log".to_owned());
        self.end_loads(loads, "after kill -9")
    }

    /// Waits until every node has applied more writes than `disk-mib` holds, which is impossible without compaction.
    fn await_compaction(&mut self) {
        let applied = |run: &mut Self| run.least(|account| account.writes_applied);
        let (since, target) = (Instant::now(), applied(self) + self.disk_bytes / MEAN_VALUE_BYTES);
        while applied(self) < target && since.elapsed() < COMPACTION_MAX {
            // Loads read uniformly, so they take turns between the hot keys and all keys.
            for readable in [HOT_KEYS, self.trial.busy()] {
                self.trial.judge.leave_unread(readable);
                thread::sleep(POLL);
            }
        }
        let is_done = since.elapsed() < COMPACTION_MAX;
        self.trial.claim(is_done, || format!("the log did not wrap in {} s", COMPACTION_MAX.as_secs()));
        self.check_size("under overwrites");
    }

    fn join_and_leave(&mut self) -> StageResult {
        let loads = self.start_loads()?;
        growth::join(self.trial, &loads.cold, &mut self.living, &[MEMBERS])?;
        growth::leave(self.trial, &loads.cold, &mut self.living, &[1])?;
        self.end_loads(loads, "after the leave")
    }

    fn restart_all(&mut self, when: &str) -> StageResult {
        for &node in &self.living {
            self.trial.nodes.terminate(node)?;
        }
        let since = Instant::now();
        for &node in &self.living {
            self.trial.nodes.start_again(node)?;
        }
        self.trial.await_healed(when, &self.living);
        self.trial.sweep(when, &self.living, since, Tolerance::None)?;
        self.trial.check_processes();
        Ok(())
    }

    fn fill_log(&mut self) -> StageResult {
        let count = self.trial.judge.keys.count;
        for from in (self.trial.busy()..count).step_by(FILL_STEP as usize) {
            let end = count.min(from + FILL_STEP);
            self.trial.judge.leave_unread(end);
            if FILL_STEP / 2 <= self.count_out_of_space(from..end)? {
                self.trial.say(&format!("out of space after {end} keys"));
                self.check_size("when full");
                return Ok(());
            }
        }
        self.check_size("after the fill");
        fail(format!("{count} keys did not fill disk-mib"))
    }

    /// Writes these keys until each is stored or refused as "out of space", and returns the number refused.
    fn count_out_of_space(&mut self, numbers: Range<u64>) -> Result<u64, Finding> {
        let (mut left, mut out_of_space): (Vec<_>, _) = (numbers.map(|number| (number, None)).collect(), 0);
        for _ in 0..FILL_TRIES {
            let numbers = left.iter().map(|&(number, _)| number);
            let refused = self.trial.refusals(&self.living, OperationKind::Put, numbers)?;
            let (full, others): (Vec<_>, _) =
                refused.into_iter().partition(|&(_, status)| status == Some(Status::OutOfSpace));
            (left, out_of_space) = (others, out_of_space + full.len() as u64);
            if left.is_empty() {
                return Ok(out_of_space);
            }
            if left.iter().any(|(_, status)| status.is_some_and(|status| status != Status::Overload)) {
                break;
            }
            thread::sleep(POLL);
        }
        let replies =
            left.iter().map(|(_, status)| status.map_or("no reply".to_owned(), |status| status.to_string()));
        let replies: BTreeSet<String> = replies.collect();
        fail(format!(
            "{} writes were neither stored nor refused as \"out of space\": {replies:?}",
            left.len()
        ))
    }

    fn delete_most(&mut self) -> StageResult {
        // A log keeps a minimum length and spare slots, which are about half of this small `disk-mib`.
        let target = self.largest_directory() / 4 * 3;
        let removed = self.trial.judge.readable().filter(|number| number % KEPT_ONE_IN != 0);
        self.trial.write_until_acknowledged(&self.living, OperationKind::Remove, removed)?;
        let since = Instant::now();
        while target < self.largest_directory() && since.elapsed() < SHRINK_MAX {
            thread::sleep(POLL);
        }
        let has_shrunk = self.largest_directory() <= target;
        self.trial.claim(has_shrunk, || {
            format!(
                "a data directory did not shrink by a quarter within {} s of the deletes",
                SHRINK_MAX.as_secs()
            )
        });
        self.check_size("after the deletes");
        Ok(())
    }

    fn start_loads(&mut self) -> Result<Loads, Finding> {
        let (seed, via) = (self.trial.random.next(), vec![0]);
        let hot = Kind {
            clients: CLIENTS,
            rest: HOT_REST,
            numbers: 0..HOT_KEYS,
            more: 0..0,
            removes: true,
            via,
            split: None,
            seed,
        };
        let (numbers, via) = (HOT_KEYS..self.trial.busy(), self.living.clone());
        let cold = Kind { rest: COLD_REST, numbers, via, seed: self.trial.random.next(), ..hot.clone() };
        Ok(Loads { hot: self.trial.load_of(&hot)?, cold: self.trial.load_of(&cold)? })
    }

    fn end_loads(&mut self, loads: Loads, when: &str) -> StageResult {
        self.trial.end_load(loads.hot)?;
        self.trial.end_load(loads.cold)?;
        self.trial.judge_load(&format!("{when}, until the load ended"));
        Ok(())
    }

    /// The lowest value of a counter among the nodes. A silent node counts as 0.
    fn least(&mut self, counter: fn(&Account) -> u64) -> u64 {
        let accounts = self.trial.accounts(&self.living);
        accounts.iter().map(|account| account.as_ref().map_or(0, counter)).min().unwrap_or(0)
    }

    fn largest_directory(&self) -> u64 {
        self.living.iter().map(|&node| directory_bytes(&self.directories[node])).max().unwrap_or(0)
    }

    fn check_size(&mut self, when: &str) {
        // Rounding down ignores the lock file.
        let (mib, limit) = (self.largest_directory() >> 20, self.disk_bytes >> 20);
        self.trial.figure(format!("{when}: largest data directory"), mib as f64, "MiB");
        self.trial.say(&format!("{when}: the largest data directory has {mib} MiB"));
        self.trial.claim(mib <= limit, || format!("{when}: {mib} MiB on disk exceed disk-mib={limit}"));
    }
}
