//! Live diagnostics: hot keys (Space-Saving), a slow log, and a request trace for one key.
//!
//! A watcher holds a lease, which it renews every few seconds. It needs the cluster key, because keys may contain
//! personal data.
//!
//! Invariant: all buffers are bounded, and without a watcher a request costs one comparison.

use crate::time::{Duration, Instant};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_client::{Key, Operation};

/// The duration of the lease.
const KEEP: Duration = Duration::from_secs(20);
/// One in this many requests is sampled for hot keys.
const SAMPLED: u64 = 8;
/// Keys counted at a time. Any key with more than `1 / KEYS_MAX` of the samples is among them.
const KEYS_MAX: usize = 256;
/// Limits on buffered slow requests and trace steps. The oldest are dropped.
const SLOW_MAX: usize = 128;
const STEPS_MAX: usize = 1_024;

/// The watcher's lease and the collected data.
#[derive(Debug, Default)]
pub struct Watch {
    /// The end of the lease, in nanoseconds.
    until: AtomicU64,
    requests: AtomicU64,
    seen: Mutex<Seen>,
}

/// Text is formatted and serialized outside the lock, to keep critical sections short.
#[derive(Debug, Default)]
struct Seen {
    /// Read and write samples per key. A new key evicts the rarest and inherits its count (Metwally et al., 2005).
    keys: Vec<(Key, [u64; 2])>,
    sampled: u64,
    /// The threshold of the slow log.
    over: Option<Duration>,
    slow: VecDeque<Slow>,
    followed: Option<Key>,
    /// The trace of the followed key.
    steps: VecDeque<(Instant, String)>,
}

#[derive(Debug)]
struct Slow {
    at: Instant,
    key: Key,
    name: &'static str,
    took: Duration,
    how: String,
}

impl Watch {
    #[inline]
    pub(crate) fn is_on(&self, now: Instant) -> bool {
        now.as_nanos() < self.until.load(Ordering::Relaxed)
    }

    /// Renews the lease and returns the data, draining the slow log and trace. In the query, `fresh` resets the counts,
    /// `over_ms` enables the slow log and `key` (hex) selects the key to trace.
    #[must_use]
    pub fn ask(&self, now: Instant, question: &Json) -> Json {
        let followed = question["key"].as_str().and_then(from_hex).and_then(|key| Key::parse(&key).ok());
        let mut seen = self.seen.lock();
        if question["fresh"] == true {
            (seen.keys, seen.sampled) = (Vec::new(), 0);
        }
        seen.over = question["over_ms"].as_u64().map(Duration::from_millis);
        if followed != seen.followed {
            seen.steps.clear();
        }
        seen.followed = followed;
        let (keys, sampled) = (seen.keys.clone(), seen.sampled);
        let (slow, steps) = (std::mem::take(&mut seen.slow), std::mem::take(&mut seen.steps));
        drop(seen);
        self.until.store((now + KEEP).as_nanos(), Ordering::Relaxed);
        let hot = |(key, [reads, writes]): &(Key, [u64; 2])| {
            let (reads, writes) = (reads * SAMPLED, writes * SAMPLED);
            json!({ "key": to_hex(key.as_bytes()), "reads": reads, "writes": writes })
        };
        let step = |(at, what): &(Instant, String)| json!({ "at_us": at.as_nanos() / 1_000, "what": what });
        json!({
            "requests": sampled * SAMPLED,
            "hot": keys.iter().map(hot).collect::<Vec<_>>(),
            "slow": slow.iter().map(Slow::to_json).collect::<Vec<_>>(),
            "steps": steps.iter().map(step).collect::<Vec<_>>(),
        })
    }

    /// Records the arrival of a client request.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_request(
        &self,
        now: Instant,
        waited: Duration,
        operation: &Operation<'_>,
        from: SocketAddr,
    ) {
        let Some(key) = operation.key() else { return };
        if self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLED) {
            let place = usize::from(!matches!(operation, Operation::Get { .. }));
            self.seen.lock().sample(*key, place);
        }
        let name = match operation {
            Operation::Get { .. } => "get",
            Operation::Remove { .. } => "remove",
            Operation::Put { .. } | Operation::PutWithContext { .. } => "put",
            _ => "question",
        };
        self.note_slow(now, key, name, waited, || "queued on this node".to_owned());
        self.on_step(now, key, || format!("{name} asked by {from}, waited {:.3} ms", millis(waited)));
    }

    /// Records a reply; `how` describes its sender.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_answered(
        &self,
        now: Instant,
        key: &Key,
        name: &'static str,
        took: Duration,
        how: impl Fn() -> String,
    ) {
        self.note_slow(now, key, name, took, &how);
        self.on_step(now, key, || format!("{name} {} after {:.3} ms", how(), millis(took)));
    }

    /// Adds a trace step if the key is followed.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_step(&self, now: Instant, key: &Key, what: impl FnOnce() -> String) {
        if self.seen.lock().followed != Some(*key) {
            return;
        }
        let what = what();
        let mut seen = self.seen.lock();
        // Another key may be followed by now.
        if seen.followed == Some(*key) {
            push(&mut seen.steps, STEPS_MAX, (now, what));
        }
    }

    fn note_slow(
        &self,
        at: Instant,
        key: &Key,
        name: &'static str,
        took: Duration,
        how: impl FnOnce() -> String,
    ) {
        let is_slow = self.seen.lock().over.is_some_and(|over| over <= took);
        if is_slow {
            let slow = Slow { at, key: *key, name, took, how: how() };
            push(&mut self.seen.lock().slow, SLOW_MAX, slow);
        }
    }
}

/// Appends, dropping the oldest item if the queue is full.
fn push<T>(queue: &mut VecDeque<T>, len_max: usize, new: T) {
    if queue.len() == len_max {
        queue.pop_front();
    }
    queue.push_back(new);
}

impl Seen {
    fn sample(&mut self, key: Key, place: usize) {
        self.sampled += 1;
        if let Some((_, counts)) = self.keys.iter_mut().find(|(known, _)| *known == key) {
            counts[place] += 1;
            return;
        }
        let mut counts = [0; 2];
        if self.keys.len() == KEYS_MAX {
            let total = |(_, counts): &(Key, [u64; 2])| counts[0] + counts[1];
            let least = (0..KEYS_MAX).min_by_key(|index| total(&self.keys[*index])).unwrap_or(0);
            counts[place] = total(&self.keys.swap_remove(least));
        }
        counts[place] += 1;
        self.keys.push((key, counts));
    }
}

impl Slow {
    fn to_json(&self) -> Json {
        let (key, at_ms, took_ms) = (to_hex(self.key.as_bytes()), self.at.as_millis(), millis(self.took));
        json!({ "at_ms": at_ms, "key": key, "request": self.name, "took_ms": took_ms, "how": self.how })
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |place: usize| text.get(place..place + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok());
    (0..text.len()).step_by(2).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn get(key: &str) -> Operation<'static> {
        Operation::Get { key: Key::parse(key.as_bytes()).expect("short enough") }
    }

    #[test]
    fn the_hottest_key_stands_out_among_thousands() {
        let watch = Watch::default();
        let _ = watch.ask(at(1), &json!({ "fresh": true }));
        for round in 0..40_000 {
            let key = if round % 3 == 0 { "hot".to_owned() } else { format!("k{}", round % 9_973) };
            watch.on_request(at(2), Duration::ZERO, &get(&key), SocketAddr::from(([127, 0, 0, 1], 9)));
        }
        let told = watch.ask(at(3), &json!({}));
        let reads = |key: &Json| key["reads"].as_u64().expect("a number");
        let hottest = told["hot"].as_array().expect("a list").iter().max_by_key(|key| reads(key));
        let hottest = hottest.expect("some");
        assert_eq!((&hottest["key"], &told["requests"]), (&to_hex(b"hot").into(), &40_000.into()));
        assert!((12_000..15_000).contains(&reads(hottest)), "{hottest}");
    }

    #[test]
    fn events_are_reported_once_and_the_lease_expires() {
        let watch = Watch::default();
        assert!(!watch.is_on(at(1)));
        let question = json!({ "over_ms": 5, "key": to_hex(b"k") });
        let _ = watch.ask(at(1), &question);
        assert!(watch.is_on(at(10_000)) && !watch.is_on(at(30_000)));
        let key = Key::parse(b"k").expect("short enough");
        watch.on_answered(at(2), &key, "put", Duration::from_millis(7), || "by n1".to_owned());
        watch.on_answered(at(2), &key, "put", Duration::from_millis(1), || "by n1".to_owned());
        let told = watch.ask(at(3), &question);
        assert_eq!(told["slow"].as_array().map(Vec::len), Some(1), "{told}");
        assert_eq!(told["steps"][0]["what"], "put by n1 after 7.000 ms");
        assert_eq!(watch.ask(at(3), &question)["steps"], json!([]));
    }

    #[test]
    fn excess_slow_requests_and_steps_drop_the_oldest() {
        let (watch, key) = (Watch::default(), Key::parse(b"k").unwrap());
        let question = json!({ "over_ms": 0, "key": to_hex(b"k") });
        let _ = watch.ask(at(0), &question);
        (0..2_000).for_each(|time| watch.on_answered(at(time), &key, "put", Duration::ZERO, String::new));
        let answer = watch.ask(at(2_000), &question);
        assert_eq!(
            ["slow", "steps"].map(|list| answer[list].as_array().unwrap().len()),
            [SLOW_MAX, STEPS_MAX]
        );
        assert_eq!(answer["slow"][0]["at_ms"], 2_000 - SLOW_MAX);
        assert_eq!(answer["steps"][0]["at_us"], (2_000 - STEPS_MAX) * 1_000);
    }
}
