//! Merges the results that several agents return for one phase.
//!
//! The agents start together, so their per-second rows line up. Counts and histograms are summed. The rows by send time have
//! histograms too. A row by completion time has only three percentiles, which cannot be summed: the merged median is the mean
//! weighted by replies, and p99 and maximum are the largest of any agent. Its merged p99 is therefore an upper bound.

use violet_results::packed::Packed;
use violet_results::result::{InWindow, Loop, Phase, Second, ServerShare};

/// Merges pairs of agent name and phase result; `None` if `parts` is empty.
pub fn merge(parts: Vec<(String, Phase)>) -> Option<Phase> {
    let mut parts = parts.into_iter();
    let (name, mut sum) = parts.next()?;
    if let Some(why) = &mut sum.generator.limited {
        *why = format!("agent {name}: {why}");
    }
    for (name, part) in parts {
        add(&mut sum, &name, part);
    }
    Some(sum)
}

fn add(sum: &mut Phase, name: &str, part: Phase) {
    sum.window_seconds = sum.window_seconds.max(part.window_seconds);
    match (&mut sum.timing, part.timing) {
        (Loop::Open { rate, .. }, Loop::Open { rate: more, .. }) => *rate += more,
        (Loop::Closed { clients }, Loop::Closed { clients: more }) => *clients += more,
        (Loop::Open { .. } | Loop::Closed { .. }, _) => {}
    }
    sum.counts.add(&part.counts);
    sum.batch = sum.batch.max(part.batch);
    sum.datagrams_sent = sum.datagrams_sent.zip(part.datagrams_sent).map(|(own, more)| own + more);
    sum.in_window = sum
        .in_window
        .zip(part.in_window)
        .map(|(own, more)| InWindow { answered: own.answered + more.answered, good: own.good + more.good });
    for (word, operation) in part.operations {
        match sum.operations.get_mut(&word) {
            None => drop(sum.operations.insert(word, operation)),
            Some(own) => {
                own.counts.add(&operation.counts);
                for (code, count) in operation.codes {
                    *own.codes.entry(code).or_default() += count;
                }
                own.corrected.add(&operation.corrected);
                own.raw.add(&operation.raw);
                own.last_try.add(&operation.last_try);
                own.unanswered.add(&operation.unanswered);
            }
        }
    }
    add_seconds(&mut sum.seconds, part.seconds);
    add_seconds(&mut sum.seconds_by_start, part.seconds_by_start);
    add_histograms(sum, part.histograms_by_start);
    add_shares(&mut sum.by_server, part.by_server);
    sum.odd.add(&part.odd);
    let (own, more) = (&mut sum.generator, part.generator);
    own.processor_share = own.processor_share.zip(more.processor_share).map(|(own, more)| own + more);
    own.threads += more.threads;
    own.lateness_p50_ms = own.lateness_p50_ms.max(more.lateness_p50_ms);
    own.lateness_p99_ms = own.lateness_p99_ms.max(more.lateness_p99_ms);
    own.lateness_max_ms = own.lateness_max_ms.max(more.lateness_max_ms);
    own.skipped_late += more.skipped_late;
    own.receive_buffer_bytes = own.receive_buffer_bytes.min(more.receive_buffer_bytes);
    if let Some(why) = more.limited {
        let why = format!("agent {name}: {why}");
        own.limited = Some(own.limited.take().map_or(why.clone(), |other| format!("{other}; {why}")));
    }
}

fn add_seconds(sum: &mut Vec<Second>, part: Vec<Second>) {
    for second in part {
        let Some(own) = sum.iter_mut().find(|own| own.at == second.at) else {
            sum.push(second);
            continue;
        };
        let (answers, more) = (own.answered as f64, second.answered as f64);
        if 0.0 < answers + more {
            // A median of zero stands for no requests.
            let mean = |own: f64, other: f64| match own.min(other) {
                0.0 => own.max(other),
                _ => (own * answers + other * more) / (answers + more),
            };
            own.p50_ms = mean(own.p50_ms, second.p50_ms);
            own.reads.p50_ms = mean(own.reads.p50_ms, second.reads.p50_ms);
            own.writes.p50_ms = mean(own.writes.p50_ms, second.writes.p50_ms);
        }
        own.reads.p99_ms = own.reads.p99_ms.max(second.reads.p99_ms);
        own.writes.p99_ms = own.writes.p99_ms.max(second.writes.p99_ms);
        own.offered += second.offered;
        own.answered += second.answered;
        own.good += second.good;
        own.timed_out += second.timed_out;
        own.wrong += second.wrong;
        own.p99_ms = own.p99_ms.max(second.p99_ms);
        own.max_ms = own.max_ms.max(second.max_ms);
    }
    sum.sort_by_key(|second| second.at);
}

/// Merges the histograms of each second, and corrects its percentiles. If an agent has none, the sum has none.
fn add_histograms(sum: &mut Phase, part: Vec<[Packed; 2]>) {
    if sum.histograms_by_start.is_empty() || part.is_empty() {
        return sum.histograms_by_start.clear();
    }
    sum.histograms_by_start.resize_with(sum.seconds_by_start.len(), Default::default);
    for ((second, own), more) in sum.seconds_by_start.iter_mut().zip(&mut sum.histograms_by_start).zip(part) {
        let mut both = own.each_ref().map(Packed::open);
        both.iter_mut().zip(more).for_each(|(own, more)| own.add(&more.open()));
        (*second, *own) = (second.with_latencies(&both), both.each_ref().map(Packed::coarse));
    }
}

fn add_shares(sum: &mut Vec<ServerShare>, part: Vec<ServerShare>) {
    for share in part {
        match sum.iter_mut().find(|own| own.server == share.server) {
            None => sum.push(share),
            Some(own) => {
                own.counts.add(&share.counts);
                own.latency.add(&share.latency);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_results::fake;

    fn part(rate: f64, good: u64, seconds: &[(u64, u64, f64)]) -> Phase {
        let mut phase = fake::phase(rate, good, 1);
        let second = |&(at, answered, ms): &(u64, u64, f64)| Second {
            at,
            answered,
            good: answered,
            p50_ms: ms,
            p99_ms: 2.0 * ms,
            max_ms: 3.0 * ms,
            ..Second::default()
        };
        phase.seconds = seconds.iter().map(second).collect();
        phase
    }

    #[test]
    fn counts_and_histograms_add_up_and_seconds_are_aligned() {
        let left = part(100.0, 100, &[(0, 30, 1.0), (1, 70, 1.0)]);
        let mut right = part(50.0, 50, &[(1, 30, 2.0), (2, 20, 4.0)]);
        right.generator.limited = Some("late".to_owned());
        let sum = merge(vec![("a".to_owned(), left), ("b".to_owned(), right)]).unwrap();
        assert!(matches!(sum.timing, Loop::Open { rate, .. } if rate == 150.0));
        assert_eq!((sum.counts.good, sum.counts.timed_out, sum.counts.is_balanced()), (150, 2, true));
        assert_eq!((sum.batch, sum.datagrams_sent), (1, Some(152)));
        let get = &sum.operations["get"];
        assert_eq!((get.counts.good, get.codes[&0], get.corrected.open().0.len()), (150, 150, 150));
        let seconds: Vec<(u64, u64)> =
            sum.seconds.iter().map(|second| (second.at, second.answered)).collect();
        assert_eq!(seconds, [(0, 30), (1, 100), (2, 20)]);
        assert!((sum.seconds[1].p50_ms - 1.3).abs() < 1e-9);
        assert_eq!((sum.seconds[1].p99_ms, sum.seconds[1].max_ms), (4.0, 6.0));
        assert_eq!((sum.generator.threads, sum.generator.limited.as_deref()), (2, Some("agent b: late")));
        assert!(merge(Vec::new()).is_none());
    }
}
