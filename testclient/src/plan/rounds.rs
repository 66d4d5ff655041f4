//! A `faults` step with `rounds`: writes, suspensions and reads take turns, as in the course's grading.
//!
//! There is no background load. Each key has one request at a time, so the [`Judge`] needs no history checker to know
//! what a read must return. Servers stay suspended after the step, so that other steps can measure the smaller cluster.
//! They resume in a later round, or when the plan ends.

mod pass;
mod rule;
pub mod schedule;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Pid;
use violet_measure::load::phase::run_threads;
use violet_measure::load::{PhaseProgress, Plan};
use violet_results::result::{Counts, Event, Loop};

use self::pass::Pass;
use self::rule::ANSWERED_PERCENT_MIN;
use self::schedule::{Round, Totals};
use super::course::Course;
use super::fault_injector::FaultInjector;
use super::faults::{OVERLOAD_RESTARTS_MAX, draw, draw_victims, new_judge};
use super::step::{Faults, Step};
use crate::servers::health::HealthPoller;
use crate::session::judge::{Fault, Judge, Observations, OperationKind};
use violet_measure::machine::Stopped;
use violet_measure::values::Random;

/// The default of `clients`, as in a `bulk` step.
const CLIENTS: usize = 64;

/// The servers that rounds have suspended, by index, each with the index of its event in the result. Dropping an entry
/// resumes its server.
pub type Suspended = BTreeMap<usize, (Pid, Stopped, usize)>;

/// The state of a running step.
struct Rounds<'a, 'b> {
    course: &'a mut Course<'b>,
    step: &'a Step,
    kind: &'a Faults,
    judge: Judge,
    pids: BTreeMap<usize, Pid>,
    stored: Vec<Stored>,
    /// The current round, from 1.
    number: usize,
}

/// The keys that one round has stored.
#[derive(Clone)]
struct Stored {
    round: usize,
    numbers: Range<u64>,
    /// Which servers were alive at that time.
    alive: Vec<bool>,
}

/// Runs the step.
pub fn run(course: &mut Course<'_>, step: &Step, kind: &Faults) -> Result<()> {
    let pids = find_pids(course, step, kind)?;
    let judge = new_judge(course, &step.settings, Totals::of(&kind.rounds, step.settings.keys).keys)?;
    // The keys of earlier steps may become unavailable.
    course.forget();
    let mut rounds = Rounds { course, step, kind, judge, pids, stored: Vec::new(), number: 0 };
    kind.rounds.iter().try_for_each(|round| {
        rounds.number += 1;
        rounds.play(round).with_context(|| format!("round {} of {}", rounds.number, kind.rounds.len()))
    })
}

/// Resumes every server that is still suspended.
pub fn resume_all(course: &mut Course<'_>) {
    for (server, (_, _, event)) in std::mem::take(&mut course.suspended) {
        note_resumed(course, server, event);
    }
}

/// Marks a server as alive. The event that suspended it lasts until the last of its servers resumes.
fn note_resumed(course: &mut Course<'_>, server: usize, event: usize) {
    course.alive[server] = true;
    course.result.events[event].for_seconds = course.now() - course.result.events[event].at_seconds;
}

/// The processes of the live servers that the step may suspend.
fn find_pids(course: &mut Course<'_>, step: &Step, kind: &Faults) -> Result<BTreeMap<usize, Pid>> {
    let candidates = Vec::from_iter((1..course.alive.len()).filter(|&server| course.alive[server]));
    if candidates.is_empty() || kind.down_max(course.alive.len()) == 0 {
        return Ok(BTreeMap::new());
    }
    let targets = course.targets.as_mut().context("there are no servers")?;
    let injector = FaultInjector::over(targets, &candidates, step.settings.format.format(), true)?;
    candidates.into_iter().map(|server| Ok((server, injector.pid(server)?))).collect()
}

impl Rounds<'_, '_> {
    fn play(&mut self, round: &Round) -> Result<()> {
        self.store(round.store.of(self.step.settings.keys))?;
        self.overwrite(round.overwrite.of(self.step.settings.keys), round.times)?;
        if let Some(down) = round.down {
            self.set_down(down.of(self.kind, self.course.alive.len()))?;
        }
        if round.members {
            self.check_members()?;
        }
        if round.read {
            self.read()?;
        }
        Ok(())
    }

    fn name(&self, what: &str) -> String {
        format!("{} round {}: {what}", self.step.name, self.number)
    }

    fn key_count(&self) -> u64 {
        self.stored.last().map_or(0, |stored| stored.numbers.end)
    }

    fn store(&mut self, count: u64) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        let numbers = self.key_count()..self.key_count() + count;
        let keys = Vec::from_iter(numbers.clone());
        self.stored.push(Stored { round: self.number, numbers, alive: self.course.alive.clone() });
        self.check_pass("store", OperationKind::Put, &keys, ANSWERED_PERCENT_MIN)?;
        self.check_pass("read back", OperationKind::Get, &keys, ANSWERED_PERCENT_MIN)
    }

    fn overwrite(&mut self, count: u64, times: u8) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        let keys = draw(Vec::from_iter(0..self.key_count()), count as usize, &mut self.course.random);
        (1..=times).try_for_each(|time| {
            let what = if times == 1 { "overwrite".to_owned() } else { format!("overwrite {time}") };
            self.check_pass(&what, OperationKind::Put, &keys, ANSWERED_PERCENT_MIN)
        })
    }

    fn read(&mut self) -> Result<()> {
        self.stored.clone().into_iter().try_for_each(|Stored { round, numbers, alive }| {
            let percent_min = rule::surviving_percent_min(&alive, &self.course.alive);
            let what = format!("keys of round {round}");
            self.check_pass(&what, OperationKind::Get, &Vec::from_iter(numbers), percent_min)
        })
    }

    /// Suspends or resumes random servers until `down` are suspended, with the step's waits before and after.
    fn set_down(&mut self, down: usize) -> Result<()> {
        let before = self.course.suspended.len();
        if down == before {
            return Ok(());
        }
        self.wait(self.kind.seconds_before)?;
        let at_seconds = self.course.now();
        let (kind, chosen, wait_seconds) = match before < down {
            true => ("suspend", self.suspend(down - before)?, self.kind.seconds_down),
            false => ("resume", self.resume(before - down)?, self.kind.seconds_after),
        };
        let all = self.course.all_servers();
        self.course.event(Event {
            at_seconds,
            for_seconds: 0.0,
            kind: kind.to_owned(),
            servers: chosen.iter().map(|&server| all[server].to_string()).collect(),
            outcome: format!("{down} of {} servers are suspended", all.len()),
        });
        self.wait(wait_seconds)
    }

    /// Suspends `count` servers, or none after an error. The caller must record their event next.
    fn suspend(&mut self, count: usize) -> Result<Vec<usize>> {
        let (victims, all) = (draw_victims(self.course, count)?, self.course.all_servers());
        let stop =
            |victim: &usize| Stopped::stop(vec![(self.pids[victim].as_raw_nonzero().get(), all[*victim])]);
        let stopped = victims.iter().map(stop).collect::<Result<Vec<_>, _>>()?;
        let event = self.course.result.events.len();
        for (&victim, stopped) in victims.iter().zip(stopped) {
            self.course.suspended.insert(victim, (self.pids[&victim], stopped, event));
            self.course.alive[victim] = false;
        }
        Ok(victims)
    }

    fn resume(&mut self, count: usize) -> Result<Vec<usize>> {
        let chosen = draw(self.course.suspended.keys().copied().collect(), count, &mut self.course.random);
        for &server in &chosen {
            let (pid, stopped, event) =
                self.course.suspended.remove(&server).expect("it was drawn from this map");
            note_resumed(self.course, server, event);
            stopped.resume()?;
            self.pids.insert(server, pid);
        }
        Ok(chosen)
    }

    fn wait(&self, seconds: f64) -> Result<()> {
        ensure!(self.course.stop.sleep(Duration::from_secs_f64(seconds)), "the keys were not verified");
        Ok(())
    }

    fn check_members(&mut self) -> Result<()> {
        let (servers, limit) = (self.course.servers(), Duration::from_secs_f64(self.kind.settle_seconds));
        let mut poller = HealthPoller::new(&servers, self.step.settings.format.format())?;
        let (passed, text) = match poller.await_counts(&servers, limit) {
            Ok(took) => (true, format!("all report {} after {:.1} s", servers.len(), took.as_secs_f64())),
            Err(why) => (false, format!("{why:#}")),
        };
        self.course.check(&self.name("member counts"), Some(passed), text);
        Ok(())
    }

    /// Runs a pass, and checks that at least `percent_min` of its replies are correct. It does not read keys without an
    /// acknowledged PUT, because a miss would count as correct.
    fn check_pass(
        &mut self,
        what: &str,
        operation: OperationKind,
        keys: &[u64],
        percent_min: f64,
    ) -> Result<()> {
        let name = self.name(what);
        let (keys, unstored): (Vec<u64>, Vec<u64>) = keys
            .iter()
            .partition(|&&key| operation == OperationKind::Put || self.judge.is_surely_present(key));
        if keys.is_empty() {
            self.course.check(&name, None, "no PUT of these keys succeeded".to_owned());
            return Ok(());
        }
        let (counts, seen) = self.run_pass(&name, operation, &keys)?;
        let (mut passed, mut text) = rule::judge(keys.len() as u64, &counts, percent_min);
        if !unstored.is_empty() {
            text += &format!("; {} not read because no PUT succeeded", unstored.len());
        }
        if let Some(faults) = seen.fault_text() {
            text += &format!("; {faults}");
        }
        let lost = seen.faults.counts.get(&Fault::Missing).copied().unwrap_or(0);
        let lost_max = self.kind.lost_percent_max * keys.len() as f64 / 100.0;
        if self.kind.strict && (lost < counts.wrong || lost_max < lost as f64) {
            passed = false;
            text += "; not tolerated because strict = true";
        }
        self.course.check(&name, Some(passed), text);
        Ok(())
    }

    /// Runs a pass from this process, and records it as a phase. Its check is the only line that is printed.
    fn run_pass(
        &mut self,
        name: &str,
        operation: OperationKind,
        keys: &[u64],
    ) -> Result<(Counts, Observations)> {
        let (course, settings) = (&mut *self.course, &self.step.settings);
        let clients = self.kind.clients.unwrap_or(CLIENTS);
        let plan = Plan {
            servers: course.servers(),
            format: settings.format.format(),
            waits: settings.waits_ms.iter().map(|&ms| Duration::from_millis(ms)).collect(),
            clients,
            rest: Duration::ZERO,
            window: None,
            overload_restarts_max: OVERLOAD_RESTARTS_MAX,
            redraw_server: false,
            seed: course.random.next(),
        };
        let mut pass = Pass {
            judge: &self.judge,
            operation,
            numbers: keys.iter(),
            servers: &plan.servers,
            random: Random::new(course.random.next()),
            in_flight: vec![None; clients],
            seen: Observations::default(),
        };
        let at_seconds = course.now();
        let mut observer = |progress: &PhaseProgress| {
            course.progress.show(&format!("{name}: {} of {}", progress.offered, keys.len()));
            if course.stop.is_set() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let ran = run_threads(&[(&plan).into()], slice::from_mut(&mut pass), &mut observer)?;
        let group =
            format!("{} {}", self.step.name, if operation == OperationKind::Get { "GET" } else { "PUT" });
        let mut phase =
            ran.phase(name, &group, Loop::Closed { clients }, at_seconds, &plan.servers, plan.format);
        phase.ends_with_keys = true;
        course.result.phases.push(phase);
        let left = pass.numbers.len();
        ensure!(left == 0, "{left} of {} keys were not requested", keys.len());
        Ok((ran.tally.counts(), pass.seen))
    }
}
