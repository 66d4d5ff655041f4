//! The `second-round` scenario: several nodes die permanently and at once, in each of two rounds.
//!
//! Three replicas cannot survive five simultaneous failures: a key whose holders are all victims is lost. Just before
//! the kill, the nodes report each key's holders (private command 0x27), and only the keys predicted from that may be
//! missing afterwards. If such a key survives on another node, it is counted but is not an error.
//!
//! The holders are queried once repair has finished, and writes pause from before the query until after the kill,
//! because they might land on other members than the reported ones. No key is thus exempt from verification. The load
//! resumes right after the kill, before any node has noticed it. Other scenarios cover writes in flight at a kill.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::trial::{Tolerance, Trial};
use crate::servers::health::Holders;
use crate::session::cluster::{Finding, StageResult};
use crate::session::judge::sweep::Swept;
use crate::session::judge::{Judge, OperationKind};

/// The number of nodes that are killed at once in each round.
pub const KILLED_PER_ROUND: usize = 5;
/// The most nodes through which all keys are read after a fault.
pub const READERS_MAX: usize = 15;
/// How long the load runs before each kill.
const LOAD_BEFORE: Duration = Duration::from_secs(2);
/// How long healed nodes may take to agree that each key has its replicas and no other holder.
const SETTLED_MAX: Duration = Duration::from_secs(15);
/// The pause between queries for the keys' holders.
const SETTLED_POLL: Duration = Duration::from_millis(500);
/// The fraction of keys that the course's graders allow to be lost. Random replica placement loses less.
const LOST_SHARE_MAX: f64 = 0.05;

/// Five of twenty die at once, and five more of the rest 20 s later. What had a holder outside of the
/// five survives, and has enough holders again when the next five die.
pub fn second_round(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    if everyone.len() < 2 * KILLED_PER_ROUND + 1 {
        return Err(Finding::Skip(format!("needs more than {} nodes", 2 * KILLED_PER_ROUND)));
    }
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    let order = trial.shuffled(&everyone);
    let (first, rest) = order.split_at(KILLED_PER_ROUND);
    let (second, last) = rest.split_at(KILLED_PER_ROUND);
    // In the first round, read repair must not help re-replication.
    trial.judge.allow_reads(false);
    let since = round(trial, "round one", first, rest)?;
    std::thread::sleep(trial.seconds_or(20).saturating_sub(since.elapsed()));
    trial.judge.allow_reads(true);
    round(trial, "round two", second, last)?;
    report_stores(trial, "after round two", last);
    trial.check_processes();
    Ok(())
}

/// Kills `victims` and verifies all keys through the survivors. Returns the time of the kill.
pub fn round(
    trial: &mut Trial,
    when: &str,
    victims: &[usize],
    survivors: &[usize],
) -> Result<Instant, Finding> {
    let alive = [victims, survivors].concat();
    let traffic = trial.load(&alive)?;
    std::thread::sleep(LOAD_BEFORE);
    trial.end_load(traffic)?;
    let before = format!("before {when}");
    trial.await_healed(&before, &alive);
    report_stores(trial, &before, &alive);
    let holders = settled_holders(trial, &alive)?;
    let forecast = Forecast::new(&trial.judge, &holders, &trial.addresses(victims));
    trial.nodes.kill(victims);
    let (since, killed_at) = (Instant::now(), trial.judge.now());
    // From now on, keys without a surviving replica may be missing.
    trial.judge.excuse_loss(forecast.lost.iter().chain(&forecast.doubtful).copied());
    let traffic = trial.load(survivors)?;
    trial.say(&format!("{when}: killed nodes {victims:?} at once"));
    trial.await_healed(when, survivors);
    trial.end_load(traffic)?;
    trial.judge_load(when);
    let swept = trial.sweep(when, &survivors[..survivors.len().min(READERS_MAX)], since, Tolerance::None)?;
    trial.claim(swept.disagreed == 0, || format!("{when}: {} keys differ between nodes", swept.disagreed));
    let outcome = forecast.compare(&trial.judge, killed_at, &swept);
    report(trial, when, &forecast, &outcome, alive.len());
    // Rewrite the lost keys, so that the next round has as many to lose.
    trial.write_until_acknowledged(survivors, OperationKind::Put, outcome.missing)?;
    Ok(since)
}

/// Queries the holders of each key until all are settled. No writes may be running.
fn settled_holders(trial: &mut Trial, alive: &[usize]) -> Result<Vec<Holders>, Finding> {
    let since = Instant::now();
    loop {
        let holders = trial.holders(alive)?;
        let unsettled = holders.iter().filter(|holders| !holders.is_settled).count();
        if unsettled == 0 {
            trial.say(&format!("the replicas of all keys settled in {:.1} s", since.elapsed().as_secs_f64()));
            return Ok(holders);
        }
        if SETTLED_MAX < since.elapsed() {
            return Err(Finding::Undecided(format!(
                "{unsettled} keys still have temporary replicas although repair has finished"
            )));
        }
        std::thread::sleep(SETTLED_POLL);
    }
}

/// The predicted loss from a kill, based on the replicas that the nodes reported just before.
#[derive(Debug)]
struct Forecast {
    /// Keys that existed and whose replicas are all victims.
    lost: Vec<u64>,
    /// Other keys without a surviving holder: removed, or not surely written.
    doubtful: Vec<u64>,
    /// The number of keys that certainly existed before the kill.
    there: usize,
}

/// The actual loss, compared with the [`Forecast`].
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// Predicted to be lost, and missing.
    missing: Vec<u64>,
    /// Predicted to be lost, but present.
    still_there: Vec<u64>,
    /// Predicted to be lost, but written or removed by the load since.
    changed: Vec<u64>,
    /// Wrongly missing in some pass of the sweep.
    not_predicted: Vec<u64>,
}

impl Forecast {
    fn new(judge: &Judge, holders: &[Holders], victims: &[SocketAddr]) -> Self {
        let dies = |&number: &u64| {
            let replicas = &holders[number as usize].replicas;
            replicas.iter().all(|replica| victims.contains(replica))
        };
        let is_present = |&number: &u64| judge.is_surely_present(number);
        let (lost, doubtful) = (0..judge.keys.count).filter(dies).partition(is_present);
        Self { lost, doubtful, there: (0..judge.keys.count).filter(is_present).count() }
    }

    fn compare(&self, judge: &Judge, killed_at: Duration, swept: &Swept) -> Outcome {
        let is_changed = |number: &u64| judge.is_changed_since(*number, killed_at);
        let (changed, rest): (Vec<u64>, Vec<u64>) = self.lost.iter().copied().partition(is_changed);
        let (missing, still_there) = rest.into_iter().partition(|number| swept.absent.contains(number));
        let not_predicted = swept.missing_keys().into_iter().collect();
        Outcome { missing, still_there, changed, not_predicted }
    }
}

/// Reports predicted and actual loss, and checks [`LOST_SHARE_MAX`]. Unpredicted loss has already failed the sweep.
fn report(trial: &mut Trial, when: &str, forecast: &Forecast, outcome: &Outcome, nodes: usize) {
    let counts = [
        ("predicted lost", &forecast.lost),
        ("predicted, missing", &outcome.missing),
        ("predicted, still there", &outcome.still_there),
        ("predicted, changed by the load since", &outcome.changed),
        ("missing, not predicted", &outcome.not_predicted),
    ]
    .map(|(name, keys)| (name, keys.len()));
    counts.iter().for_each(|(name, count)| trial.figure(format!("{when}: {name}"), *count as f64, "keys"));
    let texts = counts.map(|(name, count)| format!("{name}: {count}"));
    let share = forecast.lost.len() as f64 / forecast.there.max(1) as f64;
    trial.remark(format!(
        "{when}: {} (predicted loss: {:.2} % of {} keys; {:.2} % expected when {KILLED_PER_ROUND} of \
         {nodes} nodes die with three randomly placed replicas)",
        texts.join("; "),
        100.0 * share,
        forecast.there,
        100.0 * key_loss_probability(KILLED_PER_ROUND, nodes),
    ));
    trial.remark(format!("{when}: the missing keys are {:?}", outcome.missing));
    trial.claim(share <= LOST_SHARE_MAX, || format!("{when} lost {:.1} % of the keys", 100.0 * share));
}

/// The probability that all three randomly placed replicas of a key are among `killed` of `nodes` nodes.
fn key_loss_probability(killed: usize, nodes: usize) -> f64 {
    let triples = |count: usize| (count * (count - 1) * (count - 2)) as f64;
    triples(killed) / triples(nodes)
}

fn report_stores(trial: &mut Trial, when: &str, nodes: &[usize]) {
    let accounts = trial.accounts(nodes);
    let keys: Vec<u64> = accounts.iter().flatten().map(|account| account.keys).collect();
    let marks: u64 = accounts.iter().flatten().map(|account| account.tombstones).sum();
    let there = (0..trial.judge.keys.count).filter(|&number| trial.judge.is_surely_present(number)).count();
    let total: u64 = keys.iter().sum();
    trial.remark(format!(
        "{when}: {} nodes hold {total} copies of {there} keys ({:.2} per key; {} to {} per node) and \
         {marks} tombstones",
        keys.len(),
        total as f64 / there.max(1) as f64,
        keys.iter().min().unwrap_or(&0),
        keys.iter().max().unwrap_or(&0),
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::judge::{Fault, KeySet, Observations};
    use violet_client::{Format, MessageId, Response, Status};
    use violet_measure::load::End;
    use violet_measure::values::{Random, Sizes};

    #[test]
    fn lost_is_what_was_there_and_had_no_other_holder() {
        let judge = Judge::new(KeySet::drawn(&mut Random::new(1), 6, Sizes::Fixed(20)), Format::Protobuf);
        let write = |operation, number| {
            let (asked, _) = judge.ask(operation, number, &mut Vec::new());
            let done = End::Answered(Response::of_status(MessageId([0; 16]), Status::Success));
            judge.hear(asked, &done, &mut Observations::default(), String::new);
        };
        (0..6).for_each(|number| write(OperationKind::Put, number));
        write(OperationKind::Remove, 5);
        let node = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let held_by = |ports: [u16; 3]| Holders { replicas: ports.map(node).to_vec(), is_settled: true };
        // Key 1 has a holder that lives.
        let holders = [[1, 2, 3], [1, 2, 9], [2, 3, 4], [3, 1, 2], [4, 3, 1], [1, 2, 3]].map(held_by);
        let forecast = Forecast::new(&judge, &holders, &[1, 2, 3, 4].map(node));
        assert_eq!(
            (&forecast.lost[..], &forecast.doubtful[..], forecast.there),
            (&[0, 2, 3, 4][..], &[5][..], 5)
        );
        let killed_at = judge.now();
        write(OperationKind::Put, 3);
        write(OperationKind::Remove, 4);
        let mut swept = Swept { absent: [0, 1, 4, 5].into(), ..Swept::default() };
        swept.seen.faults.note(Fault::Missing, 1, String::new);
        let outcome = forecast.compare(&judge, killed_at, &swept);
        let expected =
            Outcome { missing: vec![0], still_there: vec![2], changed: vec![3, 4], not_predicted: vec![1] };
        assert_eq!(outcome, expected);
    }

    #[test]
    fn the_share_of_lost_triples_is_the_combinatorial_one() {
        let share = key_loss_probability(5, 20);
        assert!((share - 10.0 / 1_140.0).abs() < 1e-12);
        assert!(key_loss_probability(2, 20).abs() < 1e-12);
    }
}
