//! Live diagnostics: hot keys (Space-Saving), a slow log, and a request trace for one key.
//!
//! Each watcher has its own buffers and a lease, which it renews every second. It needs the cluster key, because keys may contain
//! personal data.
//!
//! Invariant: all buffers are bounded, and without a watcher a request costs one comparison.

use crate::requests::op::{Action, ReplyTo};
use crossbeam_utils::CachePadded;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::metrics::Metric;
use violet_base::sorted::VecMap;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_stats::watch::{Collected, HotKey, Question, Reply, SlowRequest, Step};
use violet_wire::Key;
use xxhash_rust::xxh3::xxh3_64;

/// The duration of the lease.
const LEASE_DURATION: Duration = Duration::from_secs(20);
/// Limit on concurrent watchers.
const WATCHERS_MAX: usize = 16;
/// At the limit, a new watcher replaces one that has not polled for this long, and was probably killed.
const IDLE: Duration = Duration::from_secs(5);
/// One in this many requests is sampled for hot keys.
const SAMPLE_ONE_IN: u64 = 8;
/// Keys counted at a time. Any key with more than `1 / KEYS_MAX` of the samples is among them.
const KEYS_MAX: usize = 256;
/// Limits on each watcher's buffered slow requests and trace steps. The oldest are dropped.
const SLOW_MAX: usize = 128;
const STEPS_MAX: usize = 1_024;

/// The watchers and their collected data.
#[derive(Debug, Default)]
pub struct Watch {
    /// The end of the last lease, in nanoseconds. It is written under the lock.
    until: AtomicU64,
    /// Summaries of the subscriptions, which spare most requests the lock: a [bit](bit_of) for each traced key, and the lowest
    /// threshold of a slow log in milliseconds.
    traced: AtomicU64,
    slow_from_ms: AtomicU64,
    requests: CachePadded<AtomicU64>,
    /// A leaf lock. Text is formatted and serialized outside it, to keep critical sections short.
    watchers: Mutex<VecMap<Subscription, Watcher>>,
}

/// Identifies a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subscription {
    id: u64,
    /// The key to trace.
    key: Option<Key>,
    /// The threshold of the slow log.
    over: Option<Duration>,
}

#[derive(Debug, Default)]
struct Watcher {
    polled_at: Instant,
    hot: HotKeys,
    slow: VecDeque<Slow>,
    steps: VecDeque<(Instant, String)>,
    /// Slow requests and steps dropped since the last poll.
    dropped: u64,
}

#[derive(Clone, Debug, Default)]
struct HotKeys {
    /// Read and write samples per key. A new key evicts the rarest and inherits its count (Metwally et al., 2005).
    keys: Vec<(Key, [u64; 2])>,
    sampled: u64,
}

#[derive(Clone, Debug)]
struct Slow {
    at: Instant,
    key: Key,
    name: &'static str,
    took: Duration,
    how: String,
}

fn bit_of(key: &Key) -> u64 {
    1 << (xxh3_64(key.as_bytes()) % 64)
}

impl Watch {
    #[inline]
    pub(crate) fn is_on(&self, now: Instant) -> bool {
        now.as_nanos() < self.until.load(Ordering::Relaxed)
    }

    /// Whether a watcher wants every step of this key's requests, which only the path of single requests reports.
    #[inline]
    pub(crate) fn traces(&self, now: Instant, key: &Key) -> bool {
        self.is_on(now) && self.is_traced(key)
    }

    #[cold]
    #[inline(never)]
    fn is_traced(&self, key: &Key) -> bool {
        self.slow_from_ms.load(Ordering::Relaxed) == 0
            || (self.may_be_traced(key) && self.watchers.lock().keys().any(|to| to.key == Some(*key)))
    }

    fn may_be_traced(&self, key: &Key) -> bool {
        let traced = self.traced.load(Ordering::Relaxed);
        traced != 0 && traced & bit_of(key) != 0
    }

    /// Counts a request for the hot keys.
    #[cold]
    #[inline(never)]
    pub(crate) fn sample(&self, key: &Key, kind: Metric) {
        if self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLE_ONE_IN) {
            let mut watchers = self.watchers.lock();
            for (_, watcher) in watchers.iter_mut().filter(|(to, _)| to.key.is_none() && to.over.is_none()) {
                watcher.hot.sample(*key, usize::from(kind != Metric::RequestsGet));
            }
        }
    }

    /// Renews a watcher's lease and returns its data, draining its slow log and trace.
    #[must_use]
    pub fn ask(&self, now: Instant, question: &Question) -> Reply {
        let subscription = Subscription {
            id: question.watcher,
            key: question.key.as_deref().and_then(from_hex).and_then(|key| Key::parse(&key).ok()),
            over: question.over_ms.map(Duration::from_millis),
        };
        let mut watchers = self.watchers.lock();
        watchers.retain(|_, watcher| now < watcher.polled_at + LEASE_DURATION);
        let is_new = !watchers.contains_key(&subscription);
        if is_new && !make_room(&mut watchers, now) {
            let error = format!("too many watchers (limit {WATCHERS_MAX}); end another hot, slow or follow");
            return Reply::Refused { error };
        }
        let mut collected = watchers.remove(&subscription).unwrap_or_default();
        if question.fresh {
            collected.hot = HotKeys::default();
        }
        if !question.stop {
            watchers.insert(
                subscription,
                Watcher { polled_at: now, hot: collected.hot.clone(), ..Watcher::default() },
            );
        }
        let traced = watchers.keys().filter_map(|to| to.key.as_ref()).fold(0, |bits, key| bits | bit_of(key));
        let slow_from = watchers.keys().filter_map(|to| to.over).min();
        self.traced.store(traced, Ordering::Relaxed);
        self.slow_from_ms.store(slow_from.map_or(u64::MAX, |it| it.as_millis() as u64), Ordering::Relaxed);
        let until = watchers.values().map(|watcher| (watcher.polled_at + LEASE_DURATION).as_nanos()).max();
        self.until.store(until.unwrap_or(0), Ordering::Relaxed);
        drop(watchers);
        Reply::Collected(collected.report(is_new))
    }

    /// Records the arrival of a client request.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_request(
        &self,
        now: Instant,
        waited: Duration,
        key: &Key,
        action: &Action<'_>,
        from: &ReplyTo,
    ) {
        self.sample(key, action.metric());
        let name = match action.metric() {
            Metric::RequestsGet => "get",
            Metric::RequestsRemove => "remove",
            _ if action.change().is_some() => "put",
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
        if !self.may_be_traced(key) {
            return;
        }
        let step = || (now, what());
        self.publish(|to| to.key == Some(*key), step, |watcher| &mut watcher.steps, STEPS_MAX);
    }

    fn note_slow(
        &self,
        at: Instant,
        key: &Key,
        name: &'static str,
        took: Duration,
        how: impl FnOnce() -> String,
    ) {
        if took.as_millis() < self.slow_from_ms.load(Ordering::Relaxed).into() {
            return;
        }
        let slow = || Slow { at, key: *key, name, took, how: how() };
        self.publish(
            |to| to.over.is_some_and(|over| over <= took),
            slow,
            |watcher| &mut watcher.slow,
            SLOW_MAX,
        );
    }

    /// Appends an event to a queue of each watcher that wants it. A full queue drops its oldest event.
    fn publish<T: Clone>(
        &self,
        wants: impl Fn(&Subscription) -> bool,
        event: impl FnOnce() -> T,
        queue_of: fn(&mut Watcher) -> &mut VecDeque<T>,
        len_max: usize,
    ) {
        if !self.watchers.lock().keys().any(&wants) {
            return;
        }
        let event = event();
        for (_, watcher) in self.watchers.lock().iter_mut().filter(|(to, _)| wants(to)) {
            let queue = queue_of(watcher);
            let is_full = queue.len() == len_max;
            if is_full {
                queue.pop_front();
            }
            queue.push_back(event.clone());
            watcher.dropped += u64::from(is_full);
        }
    }
}

/// Returns whether another watcher fits, after evicting an idle one if necessary.
fn make_room(watchers: &mut VecMap<Subscription, Watcher>, now: Instant) -> bool {
    if watchers.len() < WATCHERS_MAX {
        return true;
    }
    let oldest = watchers.iter().map(|(subscription, watcher)| (watcher.polled_at, *subscription)).min();
    oldest.is_some_and(|(polled_at, oldest)| polled_at + IDLE <= now && watchers.remove(&oldest).is_some())
}

impl Watcher {
    /// The answer to a poll. `is_new` tells a client that has polled before that its lease was lost.
    fn report(self, is_new: bool) -> Collected {
        let hot = |(key, [reads, writes]): &(Key, [u64; 2])| HotKey {
            key: to_hex(key.as_bytes()),
            reads: reads * SAMPLE_ONE_IN,
            writes: writes * SAMPLE_ONE_IN,
        };
        let step = |(at, what): (Instant, String)| Step { at_us: at.as_nanos() / 1_000, what };
        Collected {
            dropped: self.dropped,
            hot: self.hot.keys.iter().map(hot).collect(),
            new: is_new,
            requests: self.hot.sampled * SAMPLE_ONE_IN,
            slow: self.slow.into_iter().map(Slow::report).collect(),
            steps: self.steps.into_iter().map(step).collect(),
        }
    }
}

impl HotKeys {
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
    fn report(self) -> SlowRequest {
        let (key, at_ms, took_ms) = (to_hex(self.key.as_bytes()), self.at.as_millis(), millis(self.took));
        SlowRequest { at_ms, how: self.how, key, request: self.name.into(), took_ms }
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
    use serde_json::{Value as Json, json};

    /// Asks in JSON, as a client does. `None` if the question is malformed.
    fn ask(watch: &Watch, now: Instant, question: &Json) -> Option<Json> {
        Some(json!(watch.ask(now, &Question::parse(question.to_string().as_bytes())?)))
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    const CLIENT: ReplyTo = ReplyTo::Connection(1);

    fn key_of(name: &str) -> Key {
        Key::parse(name.as_bytes()).unwrap()
    }

    #[test]
    fn the_hottest_key_stands_out_among_thousands() {
        let watch = Watch::default();
        let _ = ask(&watch, at(1), &json!({ "watcher": 1, "fresh": true }));
        for round in 0..40_000 {
            let key = if round % 3 == 0 { "hot".to_owned() } else { format!("k{}", round % 9_973) };
            watch.on_request(at(2), Duration::ZERO, &key_of(&key), &Action::Get, &CLIENT);
        }
        let told = ask(&watch, at(3), &json!({ "watcher": 1 })).unwrap();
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
        let question = json!({ "watcher": 1, "over_ms": 5, "key": to_hex(b"k") });
        let _ = ask(&watch, at(1), &question);
        assert!(watch.is_on(at(10_000)) && !watch.is_on(at(30_000)));
        let key = Key::parse(b"k").expect("short enough");
        watch.on_answered(at(2), &key, "put", Duration::from_millis(7), || "by n1".to_owned());
        watch.on_answered(at(2), &key, "put", Duration::from_millis(1), || "by n1".to_owned());
        let told = ask(&watch, at(3), &question).unwrap();
        assert_eq!(told["slow"].as_array().map(Vec::len), Some(1), "{told}");
        assert_eq!(told["steps"][0]["what"], "put by n1 after 7.000 ms");
        assert_eq!(ask(&watch, at(3), &question).unwrap()["steps"], json!([]));
    }

    #[test]
    fn excess_slow_requests_and_steps_drop_the_oldest() {
        let (watch, key) = (Watch::default(), Key::parse(b"k").unwrap());
        let question = json!({ "watcher": 1, "over_ms": 0, "key": to_hex(b"k") });
        let _ = ask(&watch, at(0), &question);
        (0..2_000).for_each(|time| watch.on_answered(at(time), &key, "put", Duration::ZERO, String::new));
        let answer = ask(&watch, at(2_000), &question).unwrap();
        assert_eq!(
            ["slow", "steps"].map(|list| answer[list].as_array().unwrap().len()),
            [SLOW_MAX, STEPS_MAX]
        );
        assert_eq!(answer["slow"][0]["at_ms"], 2_000 - SLOW_MAX);
        assert_eq!(answer["steps"][0]["at_us"], (2_000 - STEPS_MAX) * 1_000);
        assert_eq!(answer["dropped"], 4_000 - SLOW_MAX - STEPS_MAX);
    }

    #[test]
    fn concurrent_watchers_each_get_all_of_their_events() {
        let watch = Watch::default();
        let questions = [
            json!({ "watcher": 1, "key": "61" }),
            json!({ "watcher": 2, "key": "61" }),
            json!({ "watcher": 6, "key": "61" }),
            json!({ "watcher": 7, "key": "62" }),
            json!({ "watcher": 3, "over_ms": 1 }),
            json!({ "watcher": 8, "over_ms": 9 }),
            json!({ "watcher": 4 }),
            json!({ "watcher": 9 }),
        ];
        let poll = |question: &Json| {
            let answer = ask(&watch, at(1), question).unwrap();
            ["steps", "slow", "hot"].map(|list| answer[list].as_array().unwrap().len())
        };
        questions.iter().for_each(|question| _ = poll(question));
        for (key, millis) in [("a", 0), ("a", 5), ("b", 10)] {
            watch.on_request(at(1), Duration::from_millis(millis), &key_of(key), &Action::Get, &CLIENT);
        }
        assert_eq!(poll(&json!({ "watcher": 5, "fresh": true })), [0; 3]);
        let (a, b, hot) = ([2, 0, 0], [1, 0, 0], [0, 0, 1]);
        assert_eq!(questions.each_ref().map(poll), [a, a, a, b, [0, 2, 0], [0, 1, 0], hot, hot]);
    }

    #[test]
    fn excess_watchers_are_refused_unless_one_is_idle() {
        let watch = Watch::default();
        let poll = |now, id: usize| ask(&watch, now, &json!({ "watcher": id })).unwrap();
        (0..WATCHERS_MAX).for_each(|id| assert_eq!(poll(at(0), id)["new"], true));
        assert!(poll(at(1), WATCHERS_MAX)["error"].is_string());
        assert_eq!(ask(&watch, at(1), &json!({})), None);
        let later = at(0) + IDLE;
        (1..WATCHERS_MAX).for_each(|id| assert_eq!(poll(later, id)["new"], false));
        assert_eq!(poll(later, WATCHERS_MAX)["new"], true);
        assert!(poll(later, 0)["error"].is_string());
    }

    #[test]
    fn collection_ends_when_the_last_watcher_stops() {
        let watch = Watch::default();
        for (id, stop, is_on) in [(1, false, true), (2, false, true), (1, true, true), (2, true, false)] {
            let _ = ask(&watch, at(1), &json!({ "watcher": id, "stop": stop }));
            assert_eq!(watch.is_on(at(1)), is_on);
        }
    }
}
