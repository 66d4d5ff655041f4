//! One pass of `many-keys`: fill, join, kill, restart after missed writes, restart of all nodes, leave, dump and load.
//!
//! A step ends when the cluster is settled and holds exactly the expected number of copies. A dump then verifies every
//! key and value, outside the measured time. A step that fails ends the scenario, because the later ones need its data.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use violet_cli_support::child;

use super::Setup;
use super::cost::{Costs, JoinBudget, MIB, Meter};
use crate::endure::kept::data_settings;
use crate::endure::trial::Trial;
use crate::servers::health::Account;
use crate::servers::scratch::Scratch;
use crate::session::cluster::{Finding, StageResult};
use violet_measure::workload::dataset::Dataset;

/// The interval between samples.
const POLL: Duration = Duration::from_millis(100);
/// How long the counts must stay exact: right after a change, nodes may not have noticed it yet.
const STABLE_FOR: Duration = Duration::from_secs(1);
/// A step's timeout is this, plus the time for its keys at the slowest acceptable rate.
const TIMEOUT_BASE_SECONDS: u64 = 120;
const KEYS_PER_SECOND_MIN: u64 = 10_000;
/// The scratch file with the generated records, and later with the latest dump.
const RECORDS: &str = "records.jsonl";

struct Pass<'a> {
    trial: &'a mut Trial,
    setup: &'a Setup,
    scratch: Scratch,
    /// The label of the current step.
    when: String,
    meter: Meter,
    client: Option<Child>,
    costs: Costs,
}

/// Runs all steps on a fresh cluster and returns their costs, and the bytes that the restart has moved.
/// No nodes or data remain afterwards.
pub fn run(trial: &mut Trial, setup: &Setup) -> Result<(Costs, u64), Finding> {
    let all: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    let (&joiner, founders) = all.split_last().expect("the scenario requires two nodes");
    let scratch = Scratch::create(trial.nodes.directory()).map_err(io_failure(trial.nodes.directory()))?;
    let records = scratch.join(RECORDS);
    File::create(&records)
        .and_then(|mut file| setup.dataset.write(&mut file))
        .map_err(io_failure(&records))?;
    let (when, meter) = (String::new(), Meter::default());
    let mut pass = Pass { trial, setup, scratch, when, meter, client: None, costs: Vec::new() };

    pass.start_empty(founders)?;
    pass.step("fill", Pass::load)?;
    let joined = pass.step("join", |pass| pass.trial.nodes.start(joiner, &all).map_err(Finding::from))?;
    pass.judge_join(&joined[joiner], founders.len());
    pass.step("kill", |pass| {
        pass.trial.nodes.kill(&[0]);
        Ok(())
    })?;
    let received_before = pass.overwrite_some()?;
    let returned = pass.step("restart", |pass| pass.restart(&[0]))?;
    let return_bytes = received_bytes(&returned).saturating_sub(received_before);
    pass.report(
        &format!("{} missed writes", setup.missed),
        &[("received", return_bytes as f64 / MIB, "MiB")],
    );
    pass.step("restart-all", |pass| pass.restart(&all))?;
    pass.step("leave", |pass| pass.leave(joiner))?;
    pass.measure("dump", Pass::dump)?;
    pass.verify_dump()?;
    pass.start_empty(founders)?;
    pass.step("load", Pass::load)?;
    Ok((std::mem::take(&mut pass.costs), return_bytes))
}

impl Pass<'_> {
    /// Measures an action and verifies the data after it. Returns the stats of the running nodes.
    fn step(
        &mut self,
        name: &'static str,
        action: impl FnOnce(&mut Self) -> StageResult,
    ) -> Result<Vec<Account>, Finding> {
        let accounts = self.measure(name, action)?;
        self.dump()?;
        self.verify_dump()?;
        Ok(accounts)
    }

    fn measure(
        &mut self,
        name: &'static str,
        action: impl FnOnce(&mut Self) -> StageResult,
    ) -> Result<Vec<Account>, Finding> {
        self.when = format!("{}, {name}", self.setup.label);
        self.meter = Meter::start(&self.trial.nodes);
        let started = Instant::now();
        action(self)?;
        let (settled_at, accounts) = self.await_copies(self.setup.dataset.keys)?;
        let cost = self.meter.cost(self.setup.dataset.keys, (settled_at - started).as_secs_f64());
        let copies: u64 = accounts.iter().map(|account| account.keys).sum();
        self.trial.figure(format!("{}: copies", self.when), copies as f64, "copies");
        self.report(
            &format!("{copies} copies on {} nodes", accounts.len()),
            &[
                ("wall time", cost.wall_seconds, "s"),
                ("node CPU", cost.cpu_seconds, "s"),
                ("peak RSS", cost.peak_rss_mib, "MiB"),
            ],
        );
        self.costs.push((name, cost));
        Ok(accounts)
    }

    /// Replaces the cluster with one that has empty data directories.
    fn start_empty(&mut self, founders: &[usize]) -> StageResult {
        self.when = format!("{}, empty cluster", self.setup.label);
        let nodes = &mut self.trial.nodes;
        nodes.kill(&nodes.running());
        for node in 0..nodes.addresses().len() {
            let directory = self.scratch.join(&format!("data-{node}"));
            if directory.exists() {
                fs::remove_dir_all(&directory).map_err(io_failure(&directory))?;
            }
            let data = data_settings(nodes, &directory);
            let settings: Vec<&str> = self.setup.settings.iter().chain(&data).map(String::as_str).collect();
            nodes.set(node, &settings);
        }
        self.trial.start_cluster(founders)?;
        self.await_copies(0).map(drop)
    }

    /// Sends SIGKILL to those of the nodes that are running, and starts them all from their data directories.
    fn restart(&mut self, nodes: &[usize]) -> StageResult {
        self.trial.nodes.kill(nodes);
        nodes.iter().try_for_each(|&node| self.trial.nodes.start_again(node)).map_err(Finding::from)
    }

    fn leave(&mut self, node: usize) -> StageResult {
        let timeout = self.timeout();
        self.run_client(self.command(node).args([
            "leave",
            "--wait-seconds",
            &timeout.as_secs().to_string(),
        ]))?;
        match self.trial.nodes.await_end(node, timeout) {
            Ok((_, status)) if status.success() => Ok(()),
            Ok((_, status)) => Err(self.failure(&format!("node {node} exited with {status}"))),
            Err(why) => Err(self.failure(&format!("{why:#}"))),
        }
    }

    /// Gives the first keys new versions. Returns what the running nodes have received until then.
    fn overwrite_some(&mut self) -> Result<u64, Finding> {
        let (path, some) =
            (self.scratch.join(RECORDS), Dataset { keys: self.setup.missed, ..self.setup.dataset });
        File::create(&path).and_then(|mut file| some.write(&mut file)).map_err(io_failure(&path))?;
        self.load()?;
        Ok(received_bytes(&self.await_copies(self.setup.dataset.keys)?.1))
    }

    fn load(&mut self) -> StageResult {
        self.run_client(
            self.command(self.trial.nodes.running()[0]).arg("load").arg(self.scratch.join(RECORDS)),
        )
    }

    fn dump(&mut self) -> StageResult {
        let path = self.scratch.join(RECORDS);
        let file = File::create(&path).map_err(io_failure(&path))?;
        self.run_client(self.command(self.trial.nodes.running()[0]).arg("dump").stdout(file))
    }

    fn verify_dump(&self) -> StageResult {
        let path = self.scratch.join(RECORDS);
        let mut file = File::open(&path).map_err(io_failure(&path))?;
        self.setup.dataset.verify(&mut file).map_err(|why| self.failure(&format!("{why:#}")))
    }

    /// A `violet-client` command that contacts this node.
    fn command(&self, node: usize) -> Command {
        let mut command = child::command(&self.setup.client);
        command.arg("--servers").arg(self.trial.nodes.addresses()[node].to_string());
        command.env("VIOLET_CLUSTER_KEY_FILE", self.trial.nodes.key_file());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Runs the client to completion while sampling the nodes.
    fn run_client(&mut self, command: &mut Command) -> StageResult {
        let (log, timeout) = (self.scratch.join("client.log"), self.timeout());
        command.stderr(File::create(&log).map_err(io_failure(&log))?);
        let client = self.client.insert(command.spawn().map_err(io_failure(&self.setup.client))?);
        let started = Instant::now();
        let outcome = loop {
            self.meter.sample(&self.trial.nodes);
            match client.try_wait().map_err(io_failure(&self.setup.client))? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => break format!("failed ({status})"),
                None if timeout < started.elapsed() => break format!("timed out after {timeout:?}"),
                None => std::thread::sleep(POLL),
            }
        };
        let message = fs::read_to_string(&log).unwrap_or_default();
        Err(self.failure(&format!("{command:?} {outcome}: {}", message.trim())))
    }

    /// Waits until the running nodes are settled with all copies of `keys` keys. Returns when they settled, and their
    /// stats.
    fn await_copies(&mut self, keys: u64) -> Result<(Instant, Vec<Account>), Finding> {
        let running = self.trial.nodes.running();
        let expected = keys * self.setup.replicas.min(running.len()) as u64;
        let (started, mut exact_since) = (Instant::now(), None);
        loop {
            if let Some(dead) = self.trial.nodes.unexpected_exits().first() {
                return Err(self.failure(dead));
            }
            let accounts: Vec<Account> = self.trial.accounts(&running).into_iter().flatten().collect();
            self.meter.sample(&self.trial.nodes);
            match check_copies(&accounts, running.len(), expected) {
                Ok(()) => {
                    let since = *exact_since.get_or_insert_with(Instant::now);
                    if STABLE_FOR <= since.elapsed() {
                        return Ok((since, accounts));
                    }
                }
                Err(why) if self.timeout() < started.elapsed() => {
                    return Err(self.failure(&format!("after {:?}: {why}", self.timeout())));
                }
                Err(_) => exact_since = None,
            }
            std::thread::sleep(POLL);
        }
    }

    fn judge_join(&mut self, joiner: &Account, peers: usize) {
        let budget = JoinBudget::new(joiner.keys, joiner.owned_partitions, peers as u64);
        let (payload, limit, received) = (budget.payload, budget.limit(), joiner.bulk_bytes_in);
        let figures = [
            ("payload", payload),
            ("header allowance", budget.headers),
            ("limit", limit),
            ("received", received),
            ("sent", joiner.bulk_bytes_out),
        ];
        self.report(
            &format!("{} records moved", joiner.keys),
            &figures.map(|(name, bytes)| (name, bytes as f64 / MIB, "MiB")),
        );
        // Less than the payload would mean that the counter misses the transfer.
        self.trial.claim((payload..=limit).contains(&received), || {
            format!("{}: the new node received {received} bytes; expected {payload} to {limit}", self.when)
        });
    }

    /// Prints figures on one line and adds them to the result file.
    fn report(&mut self, summary: &str, figures: &[(&str, f64, &str)]) {
        let mut line = format!("{}: {summary}", self.when);
        for &(name, value, unit) in figures {
            self.trial.figure(format!("{}: {name}", self.when), value, unit);
            line += &format!(", {name} {value:.1} {unit}");
        }
        self.trial.say(&line);
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(TIMEOUT_BASE_SECONDS + self.setup.dataset.keys / KEYS_PER_SECOND_MIN)
    }

    fn failure(&self, why: &str) -> Finding {
        Finding::Fail(format!("{}: {why}", self.when))
    }
}

impl Drop for Pass<'_> {
    /// Stops every writer before the scratch directory is removed.
    fn drop(&mut self) {
        if let Some(client) = &mut self.client {
            // These fail only if the client has already exited.
            let _ = client.kill();
            let _ = client.wait();
        }
        self.trial.check_processes();
        self.trial.nodes.kill(&self.trial.nodes.running());
    }
}

fn received_bytes(accounts: &[Account]) -> u64 {
    accounts.iter().map(|account| account.bulk_bytes_in).sum()
}

fn check_copies(accounts: &[Account], nodes: usize, expected: u64) -> Result<(), String> {
    let is_settled = |account: &&Account| account.is_healed() && account.members_alive == nodes as u64;
    let settled = accounts.iter().filter(is_settled).count();
    let copies: u64 = accounts.iter().map(|account| account.keys).sum();
    if settled == nodes && copies == expected {
        return Ok(());
    }
    Err(format!("{copies} copies, expected {expected}; {settled} of {nodes} nodes are settled"))
}

fn io_failure(path: &Path) -> impl Fn(io::Error) -> Finding {
    move |error| Finding::Undecided(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_needs_exact_copies_on_settled_nodes() {
        let good = Account { keys: 5, members_alive: 2, ..Account::default() };
        assert_eq!(check_copies(&[good, good], 2, 10), Ok(()));
        assert!(check_copies(&[good], 2, 5).is_err());
        for bad in [
            Account { keys: 4, ..good },
            Account { keys: 6, ..good },
            Account { unsettled: 1, ..good },
            Account { members_alive: 3, ..good },
        ] {
            assert!(check_copies(&[good, bad], 2, 10).is_err(), "{bad:?}");
        }
    }
}
