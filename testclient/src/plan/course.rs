//! Executes a plan, and holds its servers, its load generator and the result so far.
//!
//! Steps run in order, once their preconditions hold. A step that cannot run is recorded as an undecided check
//! with the reason, and the plan continues. An interrupted run stops at the next safe point, and its partial result is
//! marked as incomplete.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail};
use violet_client::{Format, Key};

use super::canary_keys::CanaryKeys;
use super::cost::Meter;
use super::event_log::EventLog;
use super::repetitions::Repetitions;
use super::rounds::{self, Suspended};
use super::step::{Kind, Plan, Step};
use super::targets::TargetServers;
use super::{conformance, estimate, faults, load_start, loads, preconditions, scaling, search};
use crate::check::still_there;
use crate::plan::live::{Live, Scene, Wish};
use crate::plan::orders::settings::Settings;
use crate::plan::orders::{Loader, Order, Work};
use crate::servers::own::{Home, OwnCluster};
use crate::session::alive;
use violet_measure::batch;
use violet_measure::interrupt::Stop;
use violet_measure::load::PhaseProgress;
use violet_measure::names::Mark;
use violet_measure::report::Progress;
use violet_measure::values::Random;
use violet_measure::wiping::Wiping;
use violet_results::findings;
use violet_results::reports::digest::wrong_answers;
use violet_results::result::{Check, Event, Loop, Phase, RunResult, Span};
use violet_results::spread::Spread;
use violet_results::words;
use violet_results::words::milliseconds;

/// The live view appears once a phase has run for this long.
const SHOWN_FROM_SECONDS: f64 = 1.0;
/// A phase that lasted less than this share of its time was cut short.
const CUT_SHARE: f64 = 0.99;

/// A run of a plan.
pub struct Course<'a> {
    /// The plan.
    pub plan: &'a Plan,
    /// The servers under test; `None` while a plan that starts its own nodes has none running.
    pub targets: Option<TargetServers>,
    /// Whether steps may wipe external servers.
    pub wiping: Wiping,
    /// The servers of `--may-stop`.
    pub may_stop: &'a [SocketAddr],
    /// `--load-start-file`, until it is written.
    pub load_start_file: Option<&'a Path>,
    /// How to start local nodes; `None` without `--violet`.
    pub home: Option<Home>,
    /// The load generator: this process or an agent pool.
    pub loader: &'a mut dyn Loader,
    /// The result so far.
    pub result: RunResult,
    /// Ends the run early.
    pub stop: Stop,
    /// Whether wrong replies are reported without failing the check, as when a fault may take down all replicas of a key.
    pub tolerates_wrong_replies: bool,
    /// Whether a second load is running, so that [`Self::load`] cannot attribute the servers' resource usage to its phase.
    pub is_crowded: bool,
    /// The progress output.
    pub progress: Progress,
    /// The run's random generator, which also seeds the phases.
    pub random: Random,
    /// Makes this run's keys distinct from those of any other run.
    pub mark: Mark,
    /// The fault events of the current step, for the live view.
    pub event_log: EventLog,
    /// Detects a wipe by another run. Reset to `None` whenever this run may have deleted the data itself.
    pub canaries: Option<CanaryKeys>,
    /// For each server in the list, whether it passed the liveness check before this step.
    pub alive: Vec<bool>,
    /// The servers that the rounds of `faults` steps have left suspended.
    pub suspended: Suspended,
    /// Keys to remove at the end, in addition to those that the loader tracks.
    written: Vec<(Format, Key)>,
    started: Instant,
    keys_seed: u64,
    losses_noted: usize,
    /// The step that is being done, from 1.
    step_number: usize,
    /// When the current step began, in seconds since the start of the run.
    step_began: f64,
    /// Whether starting the local nodes failed, which ends the plan.
    has_start_failed: bool,
}

impl<'a> Course<'a> {
    /// Prepares a run without executing any step.
    pub fn new(
        plan: &'a Plan,
        home: Option<Home>,
        targets: Option<TargetServers>,
        loader: &'a mut dyn Loader,
        result: RunResult,
        stop: Stop,
    ) -> Self {
        let mut random = Random::new(result.seed);
        Self {
            plan,
            targets,
            wiping: Wiping::Allowed,
            may_stop: &[],
            load_start_file: None,
            home,
            loader,
            stop,
            tolerates_wrong_replies: false,
            is_crowded: false,
            progress: Progress::begin(),
            event_log: EventLog::default(),
            canaries: None,
            alive: Vec::new(),
            suspended: Suspended::new(),
            written: Vec::new(),
            started: Instant::now(),
            keys_seed: random.next(),
            losses_noted: 0,
            step_number: 0,
            step_began: 0.0,
            has_start_failed: false,
            random,
            mark: Mark::fresh(),
            result,
        }
    }

    /// Seconds since the start of the run.
    pub fn now(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    /// The start time of the run.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Prints a line with the time.
    pub fn say(&mut self, text: &str) {
        let seconds = self.now();
        self.progress.line(&format!("{seconds:>7.1} s  {text}"));
    }

    /// Runs all steps, and then stops the nodes that the plan started. `wipe_notice` says why the servers are not
    /// wiped, and is printed once the preconditions hold.
    pub fn run(&mut self, wipe_notice: Option<&str>) {
        let count = self.plan.steps.len();
        // A plan may begin with a pause in which its servers start.
        let first_use = self.plan.steps.iter().position(|step| step.kind.uses_servers());
        let mut repetitions = Repetitions::default();
        for (index, step) in self.plan.steps.iter().enumerate() {
            if self.stop.is_set() {
                let why = format!("interrupted before step {} of {count}, {}", index + 1, step.name);
                self.mark_incomplete(why);
                break;
            }
            if first_use == Some(index) && !self.preconditions_hold(step) {
                let why = match self.stop.is_set() {
                    true => "interrupted",
                    false if self.alive.contains(&true) => "a precondition failed",
                    false => "no nodes available",
                };
                self.mark_incomplete(format!("{why}: the plan stopped in step {} of {count}", index + 1));
                break;
            }
            if let Some(notice) = wipe_notice.filter(|_| first_use == Some(index)) {
                self.progress.line(notice);
            }
            self.step_number = index + 1;
            self.step_began = self.now();
            let left = words::about(estimate::left_seconds(&self.plan.steps, index, 0.0));
            self.say(&format!("step {} of {count}: {} (about {left} left overall)", index + 1, step.name));
            let first = self.result.phases.len();
            let outcome = self.step(step);
            repetitions.separate(&self.plan.steps, step, &mut self.result.phases);
            if self.stop.is_set() {
                let cut = self.result.phases[first..].iter().filter_map(Phase::cut_text);
                let reasons: Vec<String> =
                    cut.chain(outcome.err().map(|error| format!("{error:#}"))).collect();
                // With no reasons, the step completed before the interrupt took effect.
                if !reasons.is_empty() {
                    let reasons = reasons.join("; ");
                    let place = format!("step {} of {count}, {}", index + 1, step.name);
                    self.mark_incomplete(format!("interrupted in {place}: {reasons}"));
                    break;
                }
            } else if let Err(reason) = outcome {
                self.check(&step.name, None, format!("{}: {reason:#}", step.place));
                if self.has_start_failed {
                    self.mark_incomplete(format!(
                        "no nodes available: the plan stopped in step {} of {count}",
                        index + 1
                    ));
                    break;
                }
            }
        }
        self.note_losses();
        if self.stop.is_set() && self.result.incomplete.is_none() {
            self.mark_incomplete("interrupted".to_owned());
        }
        let (seconds, now) = (self.now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        self.result.span = Some(Span { from_unix_seconds: now.as_secs_f64() - seconds, seconds });
        rounds::resume_all(self);
        self.remove_written();
        self.targets = None;
    }

    /// Checks that servers answer and that every fault can be injected. If not, records why.
    fn preconditions_hold(&mut self, first: &'a Step) -> bool {
        let unmet = self.prepare(self.plan.format()).err().map(|reason| (first, reason)).or_else(|| {
            let candidates = &self.servers()[usize::from(self.alive[0])..];
            let are_external = matches!(self.targets, Some(TargetServers::Given(_)));
            preconditions::first_unmet(self.plan, self.alive.len(), candidates, are_external)
        });
        let Some((step, reason)) = unmet else { return true };
        self.check(&step.name, None, format!("{}: {reason:#}", step.place));
        false
    }

    /// The kind of the current step; `None` before the first.
    fn current_kind(&self) -> Option<&'a Kind> {
        Some(&self.plan.steps[self.step_number.checked_sub(1)?].kind)
    }

    /// Whether the servers are external and must not be wiped, so that this run removes its keys one by one.
    pub fn must_not_wipe(&self) -> bool {
        !matches!(self.targets, Some(TargetServers::Own(_))) && !self.wiping.is_allowed()
    }

    /// Registers keys that the loader does not track, for removal at the end if the servers must not be wiped.
    pub fn will_write(&mut self, format: Format, keys: impl Iterator<Item = Key>) {
        if self.must_not_wipe() {
            self.written.extend(keys.map(|key| (format, key)));
        }
    }

    fn remove_written(&mut self) {
        // After a `scaling` step, it is unknown which servers are alive.
        let servers = if self.alive.is_empty() { self.all_servers() } else { self.servers() };
        let written = std::mem::take(&mut self.written).into_iter();
        let beside = batch::remove_written(&servers, written);
        let left = self.loader.remove_written().and_then(|left| Ok(left + beside?));
        match left.map(still_there) {
            Ok(None) => {}
            Ok(Some(text)) => self.say(&text),
            Err(why) => self.say(&format!("cannot remove the test keys: {why:#}")),
        }
    }

    /// Prints the reason and marks the result as incomplete.
    pub fn mark_incomplete(&mut self, why: String) {
        self.say(&format!("INCOMPLETE: {why}"));
        self.result.incomplete = Some(match self.result.incomplete.take() {
            None => why,
            Some(before) => format!("{before}; {why}"),
        });
    }

    /// Marks the result as incomplete for each agent that was lost since the last call.
    pub(super) fn note_losses(&mut self) {
        let losses = self.loader.losses();
        for loss in &losses[self.losses_noted.min(losses.len())..] {
            self.mark_incomplete(loss.clone());
        }
        self.losses_noted = losses.len();
    }

    fn step(&mut self, step: &Step) -> Result<()> {
        if step.kind.uses_servers() {
            self.prepare(step.settings.format.format())?;
        }
        match &step.kind {
            Kind::Conformance(kind) => conformance::run(self, step, kind),
            Kind::Load(kind) => loads::load(self, step, kind),
            Kind::Grid(kind) => loads::grid(self, step, kind),
            Kind::Search(kind) => search::run(self, step, kind),
            Kind::Bulk(kind) => loads::bulk(self, step, kind),
            Kind::Capacity(kind) => conformance::capacity(self, step, kind),
            Kind::Faults(kind) if kind.rounds.is_empty() => faults::run(self, step, kind),
            Kind::Faults(kind) => rounds::run(self, step, kind),
            Kind::Scaling(kind) => scaling::run(self, step, kind),
            Kind::Wipe(_) => self.wipe(step.settings.format.format()),
            Kind::Pause(kind) => {
                self.stop.sleep(Duration::from_secs_f64(kind.pause_seconds));
                Ok(())
            }
        }
    }

    /// Starts local nodes if there are no servers yet, and checks which servers are alive.
    fn prepare(&mut self, format: Format) -> Result<()> {
        if self.targets.is_none() {
            let home = self.home.clone().context("no servers: specify --servers or --violet")?;
            let nodes = self.plan.cluster.nodes;
            self.say(&format!("starting {nodes} nodes of {}", home.violet.display()));
            let started = OwnCluster::start(&home, nodes, &self.stop);
            self.has_start_failed = started.is_err();
            let cluster = started?;
            self.note_servers(&cluster.servers);
            self.targets = Some(TargetServers::Own(Box::new(cluster)));
        }
        let servers = self.all_servers();
        let alive = match self.alive.len() == servers.len() {
            true => alive::still_alive(&servers, &self.alive, format)?,
            false => alive::alive(&servers, format)?,
        };
        if alive != self.alive
            && let Some(text) = alive::silence_text(&servers, &alive, format)
        {
            let invalid = alive::invalid_reply_text(&servers, &alive, format)?;
            let text = invalid.clone().unwrap_or(text);
            self.say(&text);
            let name = if self.alive.is_empty() { "all listed servers answer" } else { Check::STILL_ANSWER };
            let was_alive = |index: usize| self.alive.get(index).is_none_or(|it| *it);
            let is_expected = (0..servers.len())
                .all(|index| alive[index] || !was_alive(index) || self.may_stop.contains(&servers[index]));
            if self.may_stop.is_empty() || !is_expected {
                self.check(name, Some(false), text.clone());
                let silent = servers.iter().zip(&alive).filter(|(_, is_alive)| !**is_alive);
                self.result.silent_servers.extend(silent.map(|(server, _)| server.to_string()));
            }
            if !alive.contains(&true) {
                self.alive = alive;
                bail!(
                    invalid
                        .unwrap_or_else(|| format!("{text}; start them, or correct the list or the format"))
                );
            }
            self.say("continuing with the remaining servers");
        }
        self.alive = alive;
        if self.alive.contains(&true) { Ok(()) } else { Err(anyhow!("all servers have stopped responding")) }
    }

    /// Whether a server has died, other than by a fault of the plan.
    pub fn has_seen_death(&self) -> bool {
        let mut checks = self.result.checks.iter().chain(&self.result.advice);
        checks.any(|check| check.dead_server().is_some() || check.name == Check::STILL_ANSWER)
    }

    /// Notes the servers in the result.
    pub fn note_servers(&mut self, servers: &[SocketAddr]) {
        self.result.servers = servers.iter().map(ToString::to_string).collect();
    }

    /// The addresses of all servers, alive or not.
    pub fn all_servers(&self) -> Vec<SocketAddr> {
        self.targets.as_ref().map_or(Vec::new(), |targets| targets.servers().to_vec())
    }

    /// The addresses of the live servers.
    pub fn servers(&self) -> Vec<SocketAddr> {
        let all = self.all_servers();
        all.into_iter().zip(&self.alive).filter(|(_, alive)| **alive).map(|(server, _)| server).collect()
    }

    /// Prints and records a check. `passed` is `None` if it is undecided.
    pub fn check(&mut self, name: &str, passed: Option<bool>, seen: String) {
        let is_advice = self.current_kind().is_some_and(Kind::is_advice);
        let word = match passed {
            Some(true) => "PASS",
            _ if is_advice => "ADVICE",
            Some(false) => "FAIL",
            None => "UNDECIDED",
        };
        self.say(&format!("{word} {name}: {seen}"));
        let checks = if is_advice { &mut self.result.advice } else { &mut self.result.checks };
        checks.push(Check { name: name.to_owned(), passed, seen });
    }

    /// Prints and records a fault event.
    pub fn event(&mut self, event: Event) {
        self.say(&format!("{} {}: {}", event.kind, event.servers.join(", "), event.outcome));
        self.result.events.push(event);
    }

    /// Wipes all live servers, unless wiping is forbidden.
    pub fn wipe(&mut self, format: Format) -> Result<()> {
        if self.must_not_wipe() {
            return Ok(());
        }
        let servers = self.servers();
        let everyone: Vec<usize> = (0..servers.len()).collect();
        let failed = batch::wipe_out(&servers, &everyone, format)?;
        self.forget();
        match failed.first() {
            None => Ok(()),
            Some((server, what)) => Err(anyhow!(
                "{} of {} servers were not wiped; {} {what}",
                failed.len(),
                servers.len(),
                servers[*server]
            )),
        }
    }

    /// Discards the expected values and the canary keys, because the servers may no longer have them.
    pub fn forget(&mut self) {
        self.loader.forget();
        self.canaries = None;
    }

    /// Builds the specification of a mixed-workload phase on the live servers.
    pub fn order(&mut self, name: &str, group: &str, timing: Loop, settings: &Settings) -> Order {
        Order {
            name: name.to_owned(),
            group: group.to_owned(),
            timing,
            work: Work::Mixed,
            settings: settings.clone(),
            servers: self.servers(),
            others: Vec::new(),
            keys_seed: self.keys_seed,
            mark: self.mark,
            seed: self.random.next(),
            removes_keys: self.must_not_wipe(),
        }
    }

    /// Runs a phase and records its result, with the servers' resource usage if that can be measured.
    ///
    /// # Errors
    /// The phase could not be run.
    pub fn load(&mut self, order: &Order) -> Result<Phase> {
        let pids = self.targets.as_ref().and_then(TargetServers::own_pids);
        let format = order.settings.format.format();
        if self.canaries.is_none() {
            let canaries = CanaryKeys::leave(&order.servers, format, self.mark, self.random.next())?;
            self.will_write(format, canaries.keys().iter().copied());
            self.canaries = Some(canaries);
        }
        self.warm_up(order)?;
        if self.stop.is_set() {
            bail!("before {}", order.name);
        }
        let order = &Order { settings: Settings { warm_up: 0.0, ..order.settings.clone() }, ..order.clone() };
        let mut meter = Meter::new(&order.servers, format, pids)?;
        let before = meter.read();
        let steps = &self.plan.steps[self.step_number.saturating_sub(1)..];
        let is_measured = order.work != Work::Fill || !load_start::is_preload(steps);
        self.load_start_file.take_if(|_| is_measured).map(load_start::write).transpose()?;
        let at_seconds = self.now();
        let loaded = self.make(order);
        self.note_losses();
        let mut phase = loaded?;
        phase.at_seconds = at_seconds;
        phase.cost = meter.read().cost_since(&before).filter(|_| !self.is_crowded);
        phase.cut_short = if self.stop.is_set() { cut_short(order, &phase) } else { None };
        self.note_phase(phase.clone());
        let faults = self.loader.faults();
        if 0 < phase.counts.wrong || !faults.is_empty() {
            let mut seen = format!("{}: {}", wrong_answers(&phase.counts), faults.join("; "));
            if let Some(loss) =
                self.canaries.as_ref().and_then(|canaries| canaries.loss(&order.servers, format))
            {
                seen.push_str(&format!("; {loss}"));
            }
            let tolerated_by = self.tolerating_key(&phase);
            seen.extend(tolerated_by.map(|key| format!("; tolerated because {key}")));
            self.check(&format!("{}: every answer is right", phase.name), Some(tolerated_by.is_some()), seen);
        }
        Ok(phase)
    }

    /// The key of the current step that lets a phase pass despite its wrong replies.
    fn tolerating_key(&self, phase: &Phase) -> Option<&'static str> {
        let has_only_misses = 0 < phase.counts.misses && phase.counts.misses == phase.counts.wrong;
        match self.current_kind() {
            Some(Kind::Grid(grid)) if grid.may_miss && has_only_misses => Some("may-miss = true"),
            _ => self.tolerates_wrong_replies.then_some("strict = false"),
        }
    }

    /// Runs the warm-up as a separate, unrecorded phase, so that it does not count towards resource usage.
    fn warm_up(&mut self, order: &Order) -> Result<()> {
        if order.settings.warm_up == 0.0 || order.work != Work::Mixed {
            return Ok(());
        }
        let mut warm = order.clone();
        warm.name = format!("{} warm-up", order.name);
        warm.settings.seconds = order.settings.warm_up;
        warm.settings.warm_up = 0.0;
        warm.seed = self.random.next();
        self.make(&warm).map(drop)
    }

    /// Runs a phase on the loader and shows it in the live view.
    fn make(&mut self, order: &Order) -> Result<Phase> {
        self.progress.clear();
        let mut live = None;
        let (number, steps, stop) = (self.step_number, &self.plan.steps, &self.stop);
        let last_event = self.result.events.last();
        let event_log = self.event_log.clone();
        let gone = self.now() - self.step_began;
        let mut watch = |progress: &PhaseProgress| {
            // A very short phase gets no live view, only its summary line.
            if progress.at_seconds < SHOWN_FROM_SECONDS && live.is_none() {
                return;
            }
            let mut scene = scene(&order.name, progress, number, steps, last_event);
            scene.event_log = event_log.all();
            let gone = gone + progress.at_seconds;
            scene.plan_left_seconds = Some(estimate::left_seconds(steps, number, gone));
            if live.get_or_insert_with(Live::start).show(&scene) == Wish::End {
                stop.set();
            }
        };
        self.loader.load(order, stop, &mut watch)
    }

    /// Notes a phase and prints its line.
    pub fn note_phase(&mut self, phase: Phase) {
        let line = phase_line(&phase);
        self.say(&line);
        for remark in phase_remarks(&phase) {
            self.progress.line(&format!("           {remark}"));
        }
        self.result.phases.push(phase);
    }
}

/// What the live view shows of a phase in step `number`.
fn scene(
    name: &str,
    progress: &PhaseProgress,
    number: usize,
    steps: &[Step],
    last_event: Option<&Event>,
) -> Scene {
    Scene {
        phase: name.to_owned(),
        phase_number: number,
        phases: steps.len(),
        progress: *progress,
        event_log: Vec::new(),
        last_event: last_event
            .map(|event| format!("{} {}: {}", event.kind, event.servers.join(", "), event.outcome)),
        next: steps.get(number).map(|step| step.name.clone()),
        plan_left_seconds: None,
    }
}

/// Describes how far an interrupted phase got; `None` if it was practically complete.
fn cut_short(order: &Order, phase: &Phase) -> Option<String> {
    let (good, keys) = (phase.counts.good, order.settings.keys);
    let (gone, whole) = (phase.window_seconds, order.settings.seconds);
    match order.work {
        Work::Fill | Work::Scan => {
            (good < keys).then(|| format!("after {} of {} keys", words::count(good), words::count(keys)))
        }
        Work::Mixed | Work::PutGet { .. } => {
            (gone < CUT_SHARE * whole).then(|| format!("after {gone:.1} of {whole} s"))
        }
    }
}

/// Merges the corrected latency histograms of all operations in a phase, including unanswered requests.
pub fn corrected(phase: &Phase) -> Spread {
    let mut all = Spread::default();
    let operations = phase.operations.values();
    operations.for_each(|operation| all.add(&operation.corrected.open(), &operation.unanswered.open()));
    all
}

/// A one-line summary of a phase. It includes any caveat on the percentiles, such as a missed rate.
pub fn phase_line(phase: &Phase) -> String {
    let counts = &phase.counts;
    let latency = corrected(phase);
    let (how, doubt) = match phase.timing {
        Loop::Open { rate, .. } => {
            let doubt = if phase.is_rate_reached() { "" } else { "; RATE NOT REACHED" };
            (format!("{rate:.0} req/s offered"), doubt)
        }
        Loop::Closed { .. } => (words::brief_timing(&phase.timing), "; closed loop: tails not comparable"),
    };
    format!(
        "{:<14} {how}: {:.0} answered/s, {:.0} good/s, p50 {} ms, p99 {} ms, {} timed out, {} refused, \
         {} wrong, {} missing{doubt}",
        phase.name,
        phase.answered_per_second(),
        phase.good_per_second(),
        latency.text(50.0, milliseconds),
        latency.text(99.0, milliseconds),
        counts.timed_out,
        counts.refused,
        counts.wrong.saturating_sub(counts.misses),
        counts.misses,
    )
}

/// The warnings to print below a phase's summary line.
fn phase_remarks(phase: &Phase) -> Vec<String> {
    let limited = phase.generator.limited.iter().map(|why| format!("generator-limited: {why}"));
    limited.chain(findings::of(&[phase])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_results::fake;

    #[test]
    fn a_percentile_never_stands_beside_a_rate_that_was_not_reached_without_a_word() {
        let reached = phase_line(&fake::phase(100.0, 99, 1));
        assert!(
            reached.contains("100 req/s offered: 99 answered/s") && !reached.contains("NOT REACHED"),
            "{reached}"
        );
        let missed = phase_line(&fake::phase(100.0, 60, 40));
        assert!(missed.contains("p99 1.00 ms") && missed.contains("RATE NOT REACHED"), "{missed}");
        let mut closed = fake::phase(100.0, 99, 1);
        closed.timing = Loop::Closed { clients: 3 };
        assert!(phase_line(&closed).ends_with("closed loop: tails not comparable"));
    }

    #[test]
    fn what_spoils_a_phase_is_remarked() {
        let mut phase = fake::phase(100.0, 99, 0);
        assert!(phase_remarks(&phase).is_empty());
        phase.generator.limited = Some("late".to_owned());
        phase.counts.skipped = 5;
        let share = |server: &str, sent, answered| violet_results::result::ServerShare {
            server: server.to_owned(),
            counts: violet_results::result::Counts {
                sent,
                answered,
                timed_out: sent - answered,
                ..violet_results::result::Counts::default()
            },
            latency: violet_results::packed::Packed::default(),
        };
        phase.by_server = vec![share("a:1", 50, 50), share("b:2", 50, 5), share("c:3", 2, 0)];
        let remarks = phase_remarks(&phase);
        assert_eq!(
            remarks,
            [
                "generator-limited: late",
                "5 slots were skipped because too many requests were in flight",
                "45 of 47 unanswered requests were sent to b:2, which answered 5 of 50"
            ]
        );
    }

    #[test]
    fn a_line_counts_misses_apart_from_wrong_values() {
        let mut phase = Phase { timing: Loop::Closed { clients: 1 }, ..fake::phase(100.0, 99, 0) };
        (phase.counts.wrong, phase.counts.misses) = (7, 5);
        let line = phase_line(&phase);
        assert!(line.contains("1 client: ") && line.contains("2 wrong, 5 missing"), "{line}");
    }
}
