//! The step `faults`: runs an open-loop load while servers fail, and then verifies a set of keys.
//!
//! Two loads run concurrently. The open loop sends at a fixed rate to the surviving servers, so its goodput over time
//! shows what the fault costs their clients. A light verification load writes, removes and reads separate keys, whose
//! history the [`Judge`] tracks. Afterwards, each of these keys is read through every live server until it is correct
//! or the settle time expires. The remaining errors are classified as lost, stale, resurrected or wrong.
//! A step with `rounds` runs in [`super::rounds`] instead.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use violet_client::Format;

use super::course::Course;
use super::event_log::EventLog;
use super::fault_injector::FaultInjector;
use super::step::{self, Fault, Step};
use crate::plan::orders::settings::Settings;
use crate::servers::health::HealthPoller;
use crate::session::judge::sweep::{self, Swept, Task};
use crate::session::judge::traffic::{Kind, Traffic};
use crate::session::judge::writes::{self, Via};
use crate::session::judge::{Fault as KeyFault, Judge, KeySet, Observations, OperationKind};
use violet_measure::interrupt::Stop;
use violet_measure::load::Plan;
use violet_measure::load::course_policy;
use violet_measure::values::Random;
use violet_results::reports::digest::{LOST, RECOVERS};
use violet_results::result::{Event, Loop, Phase, Second};
use violet_results::words;

/// The clients of the verification load, and their pause between requests, which keeps that load light.
const WITNESSES: usize = 8;
const WITNESS_REST: Duration = Duration::from_millis(40);
/// The key limit of the verification load, because each key is read through every server.
const LEDGER_KEYS_MAX: u64 = 2_000;
/// The attempts that the initial fill makes to get each key acknowledged.
const FILL_ROUNDS_MAX: usize = 5;
/// How often a verified request is reissued after "overloaded".
pub const OVERLOAD_RESTARTS_MAX: u32 = 10;
/// How long members may take to agree which of them are alive.
const AGREE_MAX: Duration = Duration::from_secs(15);
/// Goodput counts as recovered at this fraction of its median before the fault.
const RECOVERED_SHARE: f64 = 0.9;

/// The p99 latency counts as recovered within this multiple of its baseline.
const RECOVERED_P99_FACTOR: f64 = 2.0;
/// The minimum number of final seconds over which p99 recovery is judged.
const RECOVERY_SECONDS_MIN: usize = 3;

/// The parameters of one fault, for the injection thread.
struct Script<'a> {
    kind: &'a step::Faults,
    format: Format,
    servers: &'a [SocketAddr],
    victims: &'a [usize],
    survivors: &'a [usize],
    stop: &'a Stop,
    /// Receives each action as it happens, for the live view.
    event_log: &'a EventLog,
    /// The start of the run, to which event times are relative.
    epoch: Instant,
}

/// Runs the step.
pub fn run(course: &mut Course<'_>, step: &Step, kind: &step::Faults) -> Result<()> {
    let format = step.settings.format.format();
    let servers = course.all_servers();
    let victims = draw_victims(course, kind.nodes)?;
    let survivors: Vec<usize> =
        (0..servers.len()).filter(|server| course.alive[*server] && !victims.contains(server)).collect();
    let by_signal = kind.fault != Fault::Shutdown;
    // The injection thread borrows the servers. The load needs only their addresses.
    let mut targets = course.targets.take().context("there are no servers")?;
    course.event_log = EventLog::default();
    let outcome = FaultInjector::over(&mut targets, &victims, format, by_signal).and_then(|mut injector| {
        let script = Script {
            kind,
            format,
            servers: &servers,
            victims: &victims,
            survivors: &survivors,
            stop: &course.stop.clone(),
            event_log: &course.event_log.clone(),
            epoch: course.started(),
        };
        drill(course, step, &script, &mut injector)
    });
    course.targets = Some(targets);
    course.event_log = EventLog::default();
    let stay_away = matches!(kind.fault, Fault::Kill | Fault::Shutdown) && !kind.restart;
    for &victim in victims.iter().filter(|_| stay_away) {
        course.alive[victim] = false;
    }
    // The load's keys may have lost values by what was done to the servers. If nodes persist their data and the step
    // allows no loss, later steps keep verifying those keys.
    let is_lossless = course.plan.cluster.data && kind.strict && kind.lost_percent_max == 0.0;
    if !is_lossless {
        course.forget();
    }
    outcome
}

/// Picks random live servers to fail, but never the first, which the course's graders also spare.
pub fn draw_victims(course: &mut Course<'_>, count: usize) -> Result<Vec<usize>> {
    let candidates: Vec<usize> = (1..course.alive.len()).filter(|&server| course.alive[server]).collect();
    if candidates.len() < count {
        bail!("the fault needs {count} live servers besides the first, but there are {}", candidates.len());
    }
    Ok(draw(candidates, count, &mut course.random))
}

/// Picks `count` of the candidates at random. There must be that many.
pub fn draw<T>(mut candidates: Vec<T>, count: usize, random: &mut Random) -> Vec<T> {
    for index in 0..count {
        let other = index + random.below(candidates.len() - index);
        candidates.swap(index, other);
    }
    candidates.truncate(count);
    candidates
}

fn drill(
    course: &mut Course<'_>,
    step: &Step,
    script: &Script<'_>,
    injector: &mut FaultInjector<'_>,
) -> Result<()> {
    let count = step.settings.keys.clamp(WITNESSES as u64, LEDGER_KEYS_MAX);
    let judge = Arc::new(new_judge(course, &step.settings, count)?);
    let everyone = [script.survivors, script.victims].concat();
    fill(course, script, &judge, &everyone)?;
    let traffic = start_witnesses(course, script, &judge)?;
    let settings = Settings { seconds: script.seconds(), warm_up: 0.0, ..step.settings.clone() };
    let timing = Loop::Open { rate: script.kind.rate, arrivals: settings.arrivals };
    let mut order = course.order(&step.name, &step.name, timing, &settings);
    // Victims get no requests, but may reply to those that other servers forward to them.
    [order.servers, order.others] = [script.survivors, script.victims]
        .map(|some| some.iter().map(|&server| script.servers[server]).collect());
    let (events, phase) = thread::scope(|scope| {
        let fault = scope.spawn(|| script.play(injector));
        (course.tolerates_wrong_replies, course.is_crowded) = (!script.kind.strict, true);
        let phase = course.load(&order);
        (course.tolerates_wrong_replies, course.is_crowded) = (false, false);
        let events = fault.join().unwrap_or_else(|_| Err(anyhow!("the fault injection thread panicked")));
        (events, phase)
    });
    let tally = traffic.stop()?;
    let faults = events.map(|events| events.into_iter().for_each(|event| course.event(event)));
    let phase = phase?;
    faults?;
    if course.stop.is_set() {
        bail!("the results were not verified");
    }
    course.say(&format!(
        "verification load: {} requests, {} unanswered",
        tally.counts().sent,
        tally.counts().timed_out
    ));
    judge_recovery(course, step, &phase);
    let stays_away = matches!(script.kind.fault, Fault::Kill | Fault::Shutdown) && !script.kind.restart;
    let via = if stays_away { script.survivors.to_vec() } else { everyone };
    let task = Task {
        servers: script.servers,
        format: script.format,
        via: &via,
        since: Instant::now(),
        limit: Duration::from_secs_f64(script.kind.settle_seconds),
    };
    let seen = std::mem::take(&mut *judge.seen());
    let swept = sweep::until_right(&task, &judge)?;
    judge_keys(course, step, script.kind, &judge, seen, &swept);
    for dead in injector.unexpected_exits() {
        course.check(&format!("{}: nobody died by itself", step.name), Some(false), dead);
    }
    Ok(())
}

/// Creates a judge for `count` keys that no other step or run uses.
pub fn new_judge(course: &mut Course<'_>, settings: &Settings, count: u64) -> Result<Judge> {
    let sizes = settings.value_bytes.load()?;
    let tag = course.mark.random(course.random.next()).next() as u32;
    let keys = KeySet::tagged(tag, &mut course.random, count, sizes);
    course.will_write(settings.format.format(), keys.all());
    Ok(Judge::new(keys, settings.format.format()))
}

fn fill(course: &mut Course<'_>, script: &Script<'_>, judge: &Judge, nodes: &[usize]) -> Result<()> {
    let via = Via { servers: script.servers, format: script.format, nodes };
    let mut left: Vec<u64> = judge.readable().collect();
    for _ in 0..FILL_ROUNDS_MAX {
        let refused = writes::write_once(&via, judge, &mut course.random, OperationKind::Put, left)?;
        if refused.is_empty() {
            return Ok(());
        }
        left = refused.into_iter().map(|(number, _)| number).collect();
    }
    Err(anyhow!("{} keys were not acknowledged in {FILL_ROUNDS_MAX} rounds before the fault", left.len()))
}

fn start_witnesses(course: &mut Course<'_>, script: &Script<'_>, judge: &Arc<Judge>) -> Result<Traffic> {
    let plan = Plan {
        servers: script.servers.to_vec(),
        format: script.format,
        waits: course_policy(script.format).waits,
        clients: 0,
        rest: Duration::ZERO,
        window: None,
        overload_restarts_max: OVERLOAD_RESTARTS_MAX,
        redraw_server: false,
        seed: course.random.next(),
    };
    let kind = Kind {
        clients: WITNESSES,
        rest: WITNESS_REST,
        // The other keys are not rewritten, so no later write can hide their loss.
        numbers: 0..(judge.readable().end / 2).max(WITNESSES as u64),
        more: 0..0,
        removes: true,
        via: script.survivors.to_vec(),
        split: None,
        seed: course.random.next(),
    };
    Traffic::start(plan, judge, &kind)
}

impl Script<'_> {
    /// How long the load goes on.
    fn seconds(&self) -> f64 {
        seconds(self.kind)
    }

    /// Injects the fault on schedule, and returns the events.
    fn play(&self, injector: &mut FaultInjector<'_>) -> Result<Vec<Event>> {
        let down = Duration::from_secs_f64(self.kind.seconds_down);
        if !self.stop.sleep(Duration::from_secs_f64(self.kind.seconds_before)) {
            return Ok(Vec::new());
        }
        let mut events = Vec::new();
        match self.kind.fault {
            Fault::Kill => {
                self.act(&mut events, "kill", self.victims, || injector.kill(self.victims))?;
                self.agree(&mut events, down);
            }
            Fault::Shutdown => {
                self.act(&mut events, "shutdown", self.victims, || {
                    injector.shut_down(self.victims, self.format)
                })?;
                self.agree(&mut events, down);
            }
            Fault::Suspend => {
                self.act(&mut events, "suspend", self.victims, || injector.stop(self.victims))?;
                self.agree(&mut events, down);
                self.act(&mut events, "resume", self.victims, || injector.resume(self.victims))?;
            }
            Fault::Rolling => return self.roll(injector, down),
            Fault::BadNode => {
                let at_seconds = self.now();
                self.tell("slow", self.victims, ": now paused half of the time");
                let half_stopped = injector.half_stop(self.victims[0])?;
                self.stop.sleep(down);
                drop(half_stopped);
                self.tell("slow", self.victims, " is over");
                events.push(self.event("slow", self.victims, at_seconds, "paused for 10 ms of every 20 ms"));
            }
        }
        if self.kind.restart && matches!(self.kind.fault, Fault::Kill | Fault::Shutdown) {
            self.act(&mut events, "start", self.victims, || injector.start_again(self.victims))?;
        }
        Ok(events)
    }

    /// A rolling restart: each victim in turn is killed, restarted after `down`, and given `down` again to recover.
    fn roll(&self, injector: &mut FaultInjector<'_>, down: Duration) -> Result<Vec<Event>> {
        let mut events = Vec::new();
        for victim in self.victims {
            let one = std::slice::from_ref(victim);
            self.act(&mut events, "kill", one, || injector.kill(one))?;
            self.stop.sleep(down);
            self.act(&mut events, "start", one, || injector.start_again(one))?;
            if let [.., kill, start] = events.as_mut_slice() {
                kill.for_seconds = start.at_seconds - kill.at_seconds;
            }
            let back = Instant::now();
            let healed = HealthPoller::new(self.servers, self.format)?.await_healed(&self.addresses(), down);
            if let Some(event) = events.last_mut() {
                event.outcome = match healed {
                    Ok(took) => format!("repair finished {:.1} s later", took.as_secs_f64()),
                    Err(why) => format!("{why:#}"),
                };
                self.event_log.tell(event.outcome.clone());
            }
            if !self.stop.sleep(down.saturating_sub(back.elapsed())) {
                break;
            }
        }
        Ok(events)
    }

    fn now(&self) -> f64 {
        self.epoch.elapsed().as_secs_f64()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.survivors.iter().chain(self.victims).map(|&server| self.servers[server]).collect()
    }

    fn event(&self, kind: &str, victims: &[usize], at_seconds: f64, outcome: &str) -> Event {
        Event {
            at_seconds,
            for_seconds: self.now() - at_seconds,
            kind: kind.to_owned(),
            servers: victims.iter().map(|&victim| self.servers[victim].to_string()).collect(),
            outcome: outcome.to_owned(),
        }
    }

    /// Adds the start or outcome of an action to the live view's event log.
    fn tell(&self, kind: &str, victims: &[usize], how: &str) {
        let names: Vec<String> = victims.iter().map(|&victim| self.servers[victim].to_string()).collect();
        self.event_log.tell(format!("{kind} {}{how}", names.join(", ")));
    }

    fn act(
        &self,
        events: &mut Vec<Event>,
        kind: &str,
        victims: &[usize],
        mut action: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let at_seconds = self.now();
        self.tell(kind, victims, "");
        let outcome = action();
        if let Err(why) = &outcome {
            self.tell(kind, victims, &format!(" failed: {why:#}"));
        }
        let text = outcome.as_ref().err().map_or("done".to_owned(), |error| format!("{error:#}"));
        let mut event = self.event(kind, victims, at_seconds, &text);
        event.for_seconds = 0.0;
        events.push(event);
        outcome
    }

    /// Waits for `down`, and records in the last event when the survivors reported the reduced member count.
    fn agree(&self, events: &mut [Event], down: Duration) {
        let since = Instant::now();
        let survivors: Vec<SocketAddr> = self.survivors.iter().map(|&server| self.servers[server]).collect();
        let agreed = HealthPoller::new(&survivors, self.format)
            .and_then(|mut poller| poller.await_counts(&survivors, AGREE_MAX.min(down)));
        if let Some(event) = events.last_mut() {
            event.outcome = match agreed {
                Ok(took) => format!(
                    "the other nodes reported {} members {:.1} s later",
                    survivors.len(),
                    took.as_secs_f64()
                ),
                Err(why) => format!("member counts: {why:#}"),
            };
            self.event_log.tell(event.outcome.clone());
        }
        self.stop.sleep(down.saturating_sub(since.elapsed()));
        // Less than was planned if the run is interrupted.
        if let Some(event) = events.last_mut() {
            event.for_seconds = self.now() - event.at_seconds;
        }
    }
}

/// How long the load of a fault step lasts.
pub fn seconds(kind: &step::Faults) -> f64 {
    let down = match kind.fault {
        Fault::Rolling => 2.0 * kind.nodes as f64 * kind.seconds_down,
        Fault::Kill | Fault::Shutdown | Fault::Suspend | Fault::BadNode => kind.seconds_down,
    };
    kind.seconds_before + down + kind.seconds_after
}

/// Seconds from the start of the fault until goodput recovered and stayed up; `None` if it did not, or has no baseline.
fn recovery(phase: &Phase, fault_at: f64) -> Option<f64> {
    let (before, after): (Vec<&Second>, Vec<&Second>) =
        phase.seconds.iter().partition(|second| (second.at + 1) as f64 <= fault_at);
    let mut usual: Vec<u64> = before.iter().map(|second| second.good).collect();
    usual.sort_unstable();
    let usual = *usual.get(usual.len() / 2)? as f64;
    let is_well = |good: u64, offered: u64| {
        // A partial last second offers fewer requests, which must not count as a drop in goodput.
        RECOVERED_SHARE * usual.min(offered as f64) <= good as f64
    };
    let last_bad = after.iter().rfind(|second| !is_well(second.good, second.offered));
    match last_bad {
        None => Some(0.0),
        Some(last) if after.last().is_some_and(|end| end.at == last.at) => None,
        Some(last) => Some(((last.at + 1) as f64 - fault_at).max(0.0)),
    }
}

/// Describes when the p99 latency returned to near its baseline; `None` if there are too few seconds.
///
/// The 99th percentile of one second is a matter of a few requests, so what counts is the median of all seconds from
/// some moment on.
fn latency_text(phase: &Phase, fault_at: f64) -> Option<String> {
    let (before, after): (Vec<&Second>, Vec<&Second>) =
        phase.seconds.iter().partition(|second| (second.at + 1) as f64 <= fault_at);
    let median = |seconds: &[&Second]| {
        let mut all: Vec<f64> = seconds.iter().map(|second| second.p99_ms).collect();
        all.sort_unstable_by(f64::total_cmp);
        all.get(all.len() / 2).copied()
    };
    let usual = median(&before)?;
    let inside: Vec<&Second> =
        after.into_iter().filter(|second| (second.at + 1) as f64 <= phase.window_seconds).collect();
    let is_near = |from: usize| {
        let limit = RECOVERED_P99_FACTOR * usual;
        inside[from].p99_ms <= limit && median(&inside[from..]).is_some_and(|ms| ms <= limit)
    };
    let last = inside.len().checked_sub(RECOVERY_SECONDS_MIN)?;
    let usual_text = words::latency(usual);
    Some(match (0..=last).find(|&from| is_near(from)) {
        Some(from) => {
            let seconds = (inside[from].at as f64 - fault_at).max(0.0);
            format!("p99 back near its baseline of {usual_text} after {seconds:.0} s")
        }
        None => {
            let now = words::latency(median(&inside[last..])?);
            format!("p99 NOT back at its baseline of {usual_text}: {now} at the end")
        }
    })
}

fn judge_recovery(course: &mut Course<'_>, step: &Step, phase: &Phase) {
    let first = course.result.events.iter().find(|event| phase.at_seconds <= event.at_seconds);
    let Some(fault_at) = first.map(|event| event.at_seconds - phase.at_seconds) else { return };
    let name = format!("{}{RECOVERS}", step.name);
    match recovery(phase, fault_at) {
        _ if phase.seconds.len() < 2 => course.check(&name, None, "no per-second data".to_owned()),
        Some(seconds) => {
            let latency = latency_text(phase, fault_at).map_or(String::new(), |text| format!("; {text}"));
            let text = format!(
                "{seconds:.0} s after the fault (sustained 90 % of the earlier median, at 1 s resolution){latency}"
            );
            course.check(&name, Some(true), text);
        }
        None => course.check(&name, Some(false), "did not recover before the load ended".to_owned()),
    }
}

fn keys_with(seen: &Observations, fault: KeyFault) -> usize {
    seen.faults.keys.get(&fault).map_or(0, |keys| keys.len())
}

/// Describes whether and when all reads became correct after the load.
fn settled_text(kind: &step::Faults, swept: &Swept) -> String {
    match swept.converged_after {
        Some(after) => format!("converged {:.1} s after the load", after.as_secs_f64()),
        None => {
            let silent = swept.lasting.without_value();
            format!("not converged {} s after the load, {silent} reads got no value", kind.settle_seconds)
        }
    }
}

fn judge_keys(
    course: &mut Course<'_>,
    step: &Step,
    kind: &step::Faults,
    judge: &Judge,
    mut seen: Observations,
    swept: &Swept,
) {
    let keys = judge.readable().end;
    let lasting = &swept.lasting;
    let [lost, stale, revived, wrong, invented] = KeyFault::ALL.map(|fault| keys_with(lasting, fault));
    let wrong = wrong + invented;
    // The examples appear only once: in the check for lost keys if any are lost, and otherwise in the next one.
    let examples = lasting.fault_text().map_or(String::new(), |text| format!(": {text}"));
    let (of_lost, of_others) = if 0 < lost { (examples.as_str(), "") } else { ("", examples.as_str()) };
    let lost_percent = 100.0 * lost as f64 / keys as f64;
    let settled = settled_text(kind, swept);
    course.check(
        &format!("{}{LOST}", step.name),
        Some(lost_percent <= kind.lost_percent_max),
        format!(
            "{lost} of {keys} ({lost_percent:.2} %, {} allowed); {settled}{of_lost}",
            kind.lost_percent_max
        ),
    );
    course.check(
        &format!("{}: keys stale, resurrected or wrong", step.name),
        Some(stale + revived + wrong == 0),
        format!("{stale} stale, {revived} resurrected, {wrong} wrong of {keys}{of_others}"),
    );
    seen.add(&swept.seen);
    let on_the_way = seen.fault_text().unwrap_or_else(|| "no wrong answer".to_owned());
    let passed = seen.faults.counts.is_empty() || !kind.strict;
    let text = format!("{} correct reads; {on_the_way}", seen.right);
    course.check(&format!("{}: answers on the way", step.name), Some(passed), text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_results::fake;

    fn recovered(good: &[u64], fault_at: f64) -> Option<f64> {
        let mut phase = fake::phase(100.0, 0, 0);
        let second =
            |(at, &good): (usize, &u64)| Second { at: at as u64, offered: 100, good, ..Second::default() };
        phase.seconds = good.iter().enumerate().map(second).collect();
        recovery(&phase, fault_at)
    }

    #[test]
    fn a_tail_that_stays_long_is_said_beside_goodput_that_recovers() {
        let said = |p99s: &[f64]| {
            let mut phase = fake::phase(100.0, 0, 0);
            phase.window_seconds = p99s.len() as f64;
            let second = |(at, &p99_ms): (usize, &f64)| Second { at: at as u64, p99_ms, ..Second::default() };
            phase.seconds = p99s.iter().enumerate().map(second).collect();
            latency_text(&phase, 2.0)
        };
        assert_eq!(
            said(&[1.0, 1.0, 50.0, 60.0, 1.5, 1.2, 9.0, 1.0]).unwrap(),
            "p99 back near its baseline of 1.00 ms after 2 s"
        );
        assert_eq!(
            said(&[1.0, 1.0, 50.0, 60.0, 105.0, 1.2, 90.0, 110.0]).unwrap(),
            "p99 NOT back at its baseline of 1.00 ms: 90.0 ms at the end"
        );
        assert_eq!(said(&[1.0, 1.0, 50.0]), None);
    }

    #[test]
    fn recovery_is_counted_to_the_last_bad_second() {
        assert_eq!(recovered(&[100, 100, 100, 100], 2.0), Some(0.0));
        assert_eq!(recovered(&[100, 100, 20, 95, 70, 99, 98], 2.0), Some(3.0));
        assert_eq!(recovered(&[100, 100, 20, 95, 70], 2.0), None, "it may be bad still");
        assert_eq!(
            recovered(&[50, 50, 48, 46], 1.5),
            Some(0.0),
            "what is usual decides, not what was offered"
        );
        assert_eq!(recovered(&[100], 0.0), None, "nothing is known of before");
    }
}
